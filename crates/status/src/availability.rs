//! Works out which requests fail, from this node's view and each member's own report.

use std::collections::BTreeSet;

use stator_client::{AvailabilityDocument, NodeDocument, NodeReport};
use stator_core::coordinator::availability::Availability;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::object::BucketName;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use crate::{bucket, cluster, regions};

/// A member, with its own report if it could be queried.
pub type MemberReport<'a> = (&'a MemberStatus, Option<&'a NodeReport>);

fn silent_peers<'a>((_, report): &MemberReport<'a>) -> &'a [String] {
    report.map_or(&[], |report| &report.silent_peers)
}

/// The replicas that a node reports as being refilled.
pub fn unreadable_replicas(
    id: NodeId,
    report: &NodeDocument,
) -> impl Iterator<Item = (NodeId, Partition)> {
    let entries = report.under_replicated.iter().flatten();
    let lost =
        entries.filter(|entry| report.not_counting > 0 && !entry.in_sync.contains(&report.name));
    lost.map(move |entry| (id, Partition::new(entry.partition)))
}

/// Returns `None` if this node has no ring. A member that is up but has no report is assumed to be intact.
pub fn document(view: &View, members: &[MemberReport<'_>]) -> Option<AvailabilityDocument> {
    let ring = view.ring.as_deref()?;
    let (mut unreadable, mut full) = (BTreeSet::new(), BTreeSet::new());
    for (id, report) in
        members.iter().filter_map(|&(member, report)| Some((member.id, &report?.node)))
    {
        full.extend(report.disk_reserved.then_some(id));
        unreadable.extend(unreadable_replicas(id, report));
    }
    // Any member may coordinate, so a partition fails if it fails at one of them.
    let running = || {
        let is_running = |state| matches!(state, MemberState::Up | MemberState::Leaving);
        members.iter().filter(move |(member, _)| is_running(member.state))
    };
    let ids = |silent: &[String]| -> BTreeSet<NodeId> {
        running()
            .map(|(peer, _)| peer.id)
            .filter(|id| !silent.is_empty() && silent.contains(&id.to_string()))
            .collect()
    };
    let mut origins: BTreeSet<_> = running()
        .map(|report| {
            (ring.region_of(report.0.id).unwrap_or(view.region), ids(silent_peers(report)))
        })
        .chain([(view.region, BTreeSet::new())])
        .collect();
    origins.retain(|&(region, _)| view.is_in_service(region));
    let views: Vec<View> =
        origins.iter().map(|&(region, _)| View { region, ..view.clone() }).collect();
    let coordinators: Vec<_> = origins
        .into_iter()
        .zip(&views)
        .map(|((_, unreachable), view)| Availability {
            view,
            unreadable: unreadable.clone(),
            full: full.clone(),
            unreachable,
        })
        .collect();
    let count_failing = |works: &dyn Fn(&Availability<'_>, Partition) -> bool| {
        let fails = |&partition: &Partition| {
            coordinators.is_empty() || !coordinators.iter().all(|node| works(node, partition))
        };
        ring.partitions.all().filter(fails).count() as u32
    };
    let failures = |bucket: &BucketName| {
        (
            count_failing(&|node, partition| node.can_read(bucket, partition)),
            count_failing(&|node, partition| node.can_write(bucket, partition)),
        )
    };
    let unused_bucket =
        |name: &'static str| BucketName::new(name.into()).expect("the name is short");
    let mut document = AvailabilityDocument::default();
    document.partitions = ring.partitions.get();
    (document.unreadable, document.unwritable) = failures(&unused_bucket(".stator-status"));
    (document.without_majority, document.strong_unwritable) =
        failures(&unused_bucket("strong..stator-status"));
    document.buckets = failing_buckets(view, |bucket| {
        let (unreadable, unwritable) = failures(bucket);
        unreadable > document.unreadable || unwritable > document.unwritable
    });
    document.closed_databases =
        view.lifecycles.conversions.iter().map(|conversion| conversion.database).collect();
    document.needs_first_commit = ring.awaits_members;
    document.needs_recovery =
        ring.members.keys().filter(|node| !view.dead.contains(node)).count() < ring.majority();
    let is_short = |owners: &Vec<NodeId>| {
        owners.len() < ring.target_replicas() || owners.iter().any(|node| ring.dead.contains(node))
    };
    document.needs_rebalance = ring.table.iter().any(is_short);
    document.is_cancelling = view
        .transition
        .as_ref()
        .is_some_and(|change| change.halted_with().is_some() && !change.is_marked_settled());
    let documents: Vec<_> =
        members.iter().map(|(member, _)| cluster::member(member, None)).collect();
    document.find_broken_links(
        &documents.iter().zip(members.iter().map(silent_peers)).collect::<Vec<_>>(),
    );
    let unqueried =
        running().filter(|(_, report)| report.is_none()).take(AvailabilityDocument::MAX_NAMED);
    document.unqueried = unqueried.map(|(member, _)| member.name.clone()).collect();
    if ring.has_several_regions() {
        document.regions = regions::documents(view, members.iter().map(|(member, _)| *member));
    }
    Some(document)
}

/// Names the first buckets that fail. `fails` is called once for all buckets with the same quorums.
fn failing_buckets(view: &View, fails: impl Fn(&BucketName) -> bool) -> Vec<String> {
    let mut cache = Vec::new();
    let failing = view.buckets.keys().filter(|bucket| !bucket.is_strong()).filter(|bucket| {
        let properties = view.bucket(bucket);
        let quorums = (properties.fixed.n, properties.mutable.quorum);
        if !cache.iter().any(|(known, _)| *known == quorums) {
            cache.push((quorums, fails(bucket)));
        }
        cache.contains(&(quorums, true))
    });
    failing
        .take(AvailabilityDocument::MAX_NAMED)
        .map(|bucket| bucket::encode_name(bucket.as_bytes()))
        .collect()
}

#[cfg(test)]
mod tests;
