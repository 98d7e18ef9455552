//! A change of the ring: what must move, what is sent for it, and how long it takes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stator_client::{PlanDocument, StageRequest};

use crate::BoxError;
use crate::cluster::{bytes_sent, told, until, until_within};
use crate::harness::Cluster;
use crate::report::Report;
use crate::weighing::{Weight, mebibytes, sum};

/// How long data may take to move.
const SETTLES_WITHIN: Duration = Duration::from_mins(15);

/// A change that was committed.
pub(crate) struct Change {
    name: &'static str,
    plan: PlanDocument,
    needed: Weight,
    /// Bytes that all nodes had sent before it.
    sent: u64,
    begun: Instant,
}

/// Stages changes, and waits for the plan of so many once the one before is settled.
pub(crate) async fn plan(
    cluster: &Cluster,
    changes: &[StageRequest],
    staged: usize,
) -> Result<PlanDocument, BoxError> {
    let first = cluster.nodes[0].api();
    for change in changes {
        first.stage(change).await?;
    }
    until("all changes are staged, and the one before is settled", async || {
        let plan = first.plan().await.ok()?;
        let is_settled = first.cluster().await.ok()?.transition.is_none();
        (plan.changes.len() == staged && is_settled).then_some(plan)
    })
    .await
}

impl Change {
    /// Commits a plan for a ring whose partitions weigh so much.
    pub(crate) async fn commit(
        (name, plan): (&'static str, PlanDocument),
        weights: &BTreeMap<u32, Weight>,
        cluster: &Cluster,
        report: &mut Report,
    ) -> Result<Self, BoxError> {
        let needed = sum(weights, plan.moves.iter().map(|moved| moved.partition));
        report.count(&format!("{name}_replicas_that_move"), plan.moves.len() as u64);
        report.count(&format!("{name}_objects_that_move"), needed.objects);
        report.say(&format!("{name}_bytes_needed"), needed.bytes, mebibytes(needed.bytes));
        let (sent, begun) = (bytes_sent(&told(cluster).await?), Instant::now());
        cluster.nodes[0].api().commit(plan.version).await?;
        report.progress(&format!("{name}: committed"));
        Ok(Self { name, plan, needed, sent, begun })
    }

    /// Waits until all members use the new ring and nothing moves any more. `lost` are bytes that were
    /// sent meanwhile by a process that has ended.
    pub(crate) async fn settled(
        self,
        lost: u64,
        cluster: &Cluster,
        report: &mut Report,
    ) -> Result<(), BoxError> {
        let Self { name, plan, needed, sent, begun } = self;
        // Who has left takes part in nothing.
        let is_member = |name: &str| {
            plan.members.iter().any(|member| member.name == name && member.share_after > 0.0)
        };
        for node in cluster.nodes.iter().filter(|node| is_member(&node.name)) {
            let client = node.api();
            until_within(SETTLES_WITHIN, "the change of the ring is settled", async || {
                let seen = client.cluster().await.ok()?;
                (seen.ring_version >= plan.version && seen.transition.is_none()).then_some(())
            })
            .await?;
        }
        report.seconds(&format!("{name}_commit_to_settled"), begun.elapsed());
        let sent = bytes_sent(&told(cluster).await?) + lost - sent;
        let ratio = sent as f64 / needed.bytes.max(1) as f64;
        report.ratio(&format!("{name}_bytes_sent_over_needed"), ratio);
        Ok(())
    }
}
