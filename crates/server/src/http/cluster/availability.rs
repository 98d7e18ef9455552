//! Works out which requests fail, from this node's view and each member's own report.

use std::collections::BTreeSet;

use stator_client::{AvailabilityDocument, BrokenLinkDocument, NodeDocument};
use stator_core::coordinator::availability::Availability;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ClusterStatus, MemberState, MemberStatus};
use stator_core::object::BucketName;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use crate::http::api_state::ApiState;
use crate::http::{node, path};

const MAX_NAMED_BUCKETS: usize = 10;
const MAX_NAMED_LINKS: usize = 10;

/// A member, with its own report and the ids of its silent peers if it could be queried.
type MemberReport<'a> = (&'a MemberStatus, Option<(&'a NodeDocument, &'a [String])>);

/// Queries the members. One that is up but can't be queried is assumed to be intact.
pub(super) async fn survey(
    api: &ApiState,
    cluster: &ClusterStatus,
) -> Option<AvailabilityDocument> {
    let reports = node::survey(api, cluster).await;
    let reports = reports
        .iter()
        .map(|report| report.as_ref().map(|report| (&report.node, &report.silent_peers[..])));
    document(&api.backend.view(), &cluster.members.iter().zip(reports).collect::<Vec<_>>())
}

/// For each running member, the other running members that it can't reach.
fn broken_links<'a>(
    members: &[MemberReport<'a>],
) -> Vec<(&'a MemberStatus, Vec<&'a MemberStatus>)> {
    let running = || {
        members
            .iter()
            .filter(|(member, _)| matches!(member.state, MemberState::Up | MemberState::Leaving))
    };
    let links = running().filter_map(|&(member, report)| {
        let (_, silent) = report.filter(|(_, silent)| !silent.is_empty())?;
        let peers = running().map(|(peer, _)| *peer);
        Some((
            member,
            peers.filter(|peer| silent.contains(&peer.id.to_string())).collect::<Vec<_>>(),
        ))
    });
    links.filter(|(_, peers)| !peers.is_empty()).collect()
}

/// Returns `None` if this node has no ring.
pub(in crate::http) fn document(
    view: &View,
    members: &[MemberReport<'_>],
) -> Option<AvailabilityDocument> {
    let ring = view.ring.as_deref()?;
    let (mut unreadable, mut full) = (BTreeSet::new(), BTreeSet::new());
    for (id, (report, _)) in
        members.iter().filter_map(|&(member, report)| Some((member.id, report?)))
    {
        full.extend(report.disk_reserved.then_some(id));
        let lost = report
            .under_replicated
            .iter()
            .flatten()
            .filter(|entry| report.not_counting > 0 && !entry.in_sync.contains(&report.name));
        unreadable.extend(lost.map(|entry| (id, Partition::new(entry.partition))));
    }
    // Any member may coordinate, so a partition fails if it fails at one of them.
    let links = broken_links(members);
    let unreachable_sets =
        links.iter().map(|(_, peers)| peers.iter().map(|peer| peer.id).collect());
    let unreachable_sets: BTreeSet<BTreeSet<NodeId>> =
        unreachable_sets.chain([BTreeSet::new()]).collect();
    let coordinators: Vec<_> = unreachable_sets
        .into_iter()
        .map(|unreachable| Availability {
            view,
            unreadable: unreadable.clone(),
            full: full.clone(),
            unreachable,
        })
        .collect();
    let count_failing = |works: &dyn Fn(&Availability<'_>, Partition) -> bool| {
        let fails =
            |&partition: &Partition| !coordinators.iter().all(|node| works(node, partition));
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
    let name_link = |(member, peers): &(&MemberStatus, Vec<&MemberStatus>)| {
        let mut link = BrokenLinkDocument::default();
        link.node.clone_from(&member.name);
        link.peers = peers.iter().map(|peer| peer.name.clone()).collect();
        link
    };
    document.broken_links = links.iter().take(MAX_NAMED_LINKS).map(name_link).collect();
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
    failing.take(MAX_NAMED_BUCKETS).map(|bucket| path::encode_bucket(bucket.as_bytes())).collect()
}

#[cfg(test)]
mod tests;
