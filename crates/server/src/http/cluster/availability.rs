//! Works out which requests fail, from this node's view and each member's own report.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use stator_client::{AvailabilityDocument, Detail, NodeDocument};
use stator_core::coordinator::availability::Availability;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ClusterStatus, MemberStatus};
use stator_core::object::BucketName;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use crate::access::PeerScope;
use crate::http::api_state::ApiState;
use crate::http::{node, path, peer};

const MAX_NAMED_BUCKETS: usize = 10;

/// Queries the members. One that is up but can't be queried is assumed to be intact.
pub(super) async fn survey(
    api: &ApiState,
    cluster: &ClusterStatus,
) -> Option<AvailabilityDocument> {
    let query = async |member: MemberStatus| {
        if member.id == api.backend.me() {
            return Some((member.id, node::report(api, node::ListPartitions::No).await));
        }
        let report = peer::call(api, &member, PeerScope::Status, async |client| {
            client.node(Detail::Sums).await.map(|node| (node.id.clone(), node))
        });
        Some((member.id, report.await.ok()?))
    };
    let reports: Vec<_> = stream::iter(cluster.members.clone())
        .map(query)
        .buffered(peer::MAX_CONCURRENCY)
        .collect()
        .await;
    document(&api.backend.view(), reports.iter().flatten().map(|(id, report)| (*id, report)))
}

/// Returns `None` if this node has no ring.
pub(in crate::http) fn document<'a>(
    view: &View,
    reports: impl Iterator<Item = (NodeId, &'a NodeDocument)>,
) -> Option<AvailabilityDocument> {
    let ring = view.ring.as_deref()?;
    let mut status = Availability { view, unreadable: BTreeSet::new(), full: BTreeSet::new() };
    for (id, report) in reports {
        status.full.extend(report.disk_reserved.then_some(id));
        let lost = report
            .under_replicated
            .iter()
            .flatten()
            .filter(|entry| report.not_counting > 0 && !entry.in_sync.contains(&report.name));
        status.unreadable.extend(lost.map(|entry| (id, Partition::new(entry.partition))));
    }
    let failures = |bucket: &BucketName| {
        let unreadable =
            ring.partitions.all().filter(|&partition| !status.can_read(bucket, partition));
        let unwritable =
            ring.partitions.all().filter(|&partition| !status.can_write(bucket, partition));
        (unreadable.count() as u32, unwritable.count() as u32)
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
