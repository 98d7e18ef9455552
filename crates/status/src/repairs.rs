//! The members that may hold acknowledged writes which an owner lacks.

use stator_client::{NodeReport, RepairsDocument};
use stator_core::membership::admin::ClusterStatus;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use crate::cluster;

/// `reports` are in the order of the members.
pub fn document(
    view: &View,
    cluster: &ClusterStatus,
    mut reports: Vec<Option<NodeReport>>,
) -> RepairsDocument {
    // A partition may have fewer owners than `replicas`, as after a cancelled raise. No repair changes that.
    let entries = reports.iter_mut().flatten().flat_map(|report| &mut report.node.under_replicated);
    for entry in entries.flatten() {
        let partition = Partition::new(entry.partition);
        if let Some(ring) = view.ring.as_deref().filter(|ring| partition.index() < ring.table.len())
        {
            let owners = &view.placement(ring, partition, None).read_ring.table[partition.index()];
            entry.wanted = entry.wanted.min(owners.len() as u64);
        }
    }
    let has_lost_partitions =
        reports.iter().flatten().any(|report| !report.lost_partitions.is_empty());
    let last_rollback =
        reports.iter().flatten().filter_map(|report| report.last_rollback_unix_ms).max();
    // A node whose disk hangs can't count its hints.
    let reports = reports.iter().map(|report| {
        report.as_ref().filter(|report| !report.disk_stalled).map(|report| &report.node)
    });
    let members: Vec<_> =
        cluster.members.iter().map(|member| cluster::member(member, None)).collect();
    let mut document = RepairsDocument::new(&members, reports);
    document.has_lost_partitions = has_lost_partitions;
    document.last_rollback_unix_ms = last_rollback;
    document
}
