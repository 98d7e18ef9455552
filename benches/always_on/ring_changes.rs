//! Scenarios that change the ring. Requests continue while data moves, and no acknowledged write is lost
//! (sections 2.1, 4.9 and 6.2 of the paper; safety rule 17).

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use stator_client::{PlanDocument, StageRequest};
use tokio::time::sleep;

use crate::cluster::{
    Balancer, CONVERGE_TIMEOUT, add_nodes, bytes_sent, status, wait_for_status, wait_until,
};
use crate::dataset::{ALL_ERRORS, Dataset, Defaults, INDETERMINATE, PUTS, REFUSED, Route, UPDATES};
use crate::phases::start_steady;
use crate::report::round;
use crate::{Cluster, Options, Report, Result};

/// Grows the cluster from three nodes to six, then shrinks it to four, under a steady load. One new node is
/// killed halfway through its join.
pub(crate) async fn elastic(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result {
    const VICTIM: usize = 4;
    const DOWNTIME: Duration = Duration::from_secs(5);
    /// One original node and one new node.
    const LEAVING: [usize; 2] = [1, 5];
    let defaults = Defaults { objects: 20_000, value_bytes: 1024, clients: 32, mix: UPDATES };
    let mut dataset = Dataset::fill(cluster, options, defaults, report).await?;
    add_nodes(cluster, 3, &[]);
    dataset.route = Route::Balanced(Balancer::start(&cluster.nodes));
    let (load, duration) = (start_steady(&dataset, report).await?, options.duration(30));
    sleep(duration).await;
    cluster.start_joining(3, &cluster.nodes[0].peer.clone());
    let plan = stage(cluster, &[], 3).await?;
    let inbound = plan.moves.iter().filter(|entry| entry.to == cluster.nodes[VICTIM].name);
    let inbound_bytes =
        dataset.replica_bytes(cluster, inbound.map(|entry| entry.partition)).await?;
    report.phase("three", load.take_tally(), ALL_ERRORS);

    let mut change = RingChange::commit(cluster, plan, &dataset).await?;
    let victim = wait_for_status(&cluster.nodes[VICTIM..=VICTIM], "half is copied", |nodes| {
        nodes[0].since_start.exchanged_bytes * 2 >= inbound_bytes
    })
    .await?;
    change.sent_by_killed = bytes_sent(&victim);
    let is_moving = cluster.nodes[0].api().cluster().await?.transition.is_some();
    report.require(is_moving, "the node is killed during the change");
    report.phase("growing", load.take_tally(), ALL_ERRORS);
    cluster.nodes[VICTIM].kill();
    sleep(DOWNTIME).await;
    cluster.nodes[VICTIM].start(&[]);
    cluster.nodes[VICTIM].wait_ready();
    report.phase("growing_one_dead", load.take_tally(), &[REFUSED, INDETERMINATE]);
    change.wait_settled("growing", cluster, report).await?;
    report.phase("growing_node_back", load.take_tally(), ALL_ERRORS);
    sleep(duration / 3).await;
    let leaves =
        LEAVING.map(|index| StageRequest::Leave { node: cluster.nodes[index].name.clone() });
    let plan = stage(cluster, &leaves, LEAVING.len()).await?;
    report.phase("six", load.take_tally(), ALL_ERRORS);

    let change = RingChange::commit(cluster, plan, &dataset).await?;
    change.wait_settled("shrinking", cluster, report).await?;
    report.phase("shrinking", load.take_tally(), ALL_ERRORS);
    sleep(duration / 3).await;
    report.phase("four", load.stop().await?, ALL_ERRORS);
    for node in LEAVING.map(|index| &cluster.nodes[index]) {
        let files = walkdir::WalkDir::new(node.data.join("store")).into_iter().flatten();
        let blocks: u64 = files.flat_map(|file| file.metadata()).map(|file| file.blocks()).sum();
        report.record(&format!("{}_disk_bytes_after_leaving", node.name), blocks * 512);
        let mut is_serving = true;
        for key in dataset.keys().take(10) {
            is_serving &= dataset.check(&node.api(), key, 2).await.is_ok();
        }
        report.require(is_serving, &format!("{} still serves requests after leaving", node.name));
    }
    cluster.converge(CONVERGE_TIMEOUT)?;
    dataset.verify(cluster, report).await
}

/// A new node takes over a dead node's partitions, and copies them from the other owners.
pub(crate) async fn replace(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result {
    let defaults = Defaults { objects: 200_000, value_bytes: 128, clients: 1, mix: PUTS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;
    add_nodes(cluster, 1, &[]);
    let mut dead = cluster.nodes.remove(2);
    dead.kill();
    std::fs::remove_dir_all(&dead.data)?;
    let last = cluster.nodes.len() - 1;
    cluster.start_joining(last, &cluster.nodes[0].peer.clone());
    stage(cluster, &[], 1).await?;
    let successor = &cluster.nodes[last].name;
    let replacement = StageRequest::Replace { node: dead.name.clone(), by: successor.clone() };
    let plan = stage(cluster, &[replacement], 2).await?;
    let is_minimal = plan.moves.iter().all(|entry| entry.to == *successor);
    report.require(is_minimal, "only the new node gains replicas");

    let change = RingChange::commit(cluster, plan, &dataset).await?;
    // Declare the node dead, or the change would wait for its handover.
    cluster.nodes[0].api().stage(&StageRequest::Remove { node: dead.name.clone() }).await?;
    change.wait_settled("replacing", cluster, report).await?;
    cluster.converge(CONVERGE_TIMEOUT)?;
    report.record_elapsed("commit_to_in_sync", change.committed_at);
    dataset.verify(cluster, report).await
}

/// Stages `changes`, and returns the plan once it has `total` changes and the ring is settled.
async fn stage(cluster: &Cluster, changes: &[StageRequest], total: usize) -> Result<PlanDocument> {
    let client = cluster.nodes[0].api();
    for change in changes {
        client.stage(change).await?;
    }
    wait_until("all changes are staged", async || {
        let is_settled = client.cluster().await.ok()?.transition.is_none();
        client.plan().await.ok().filter(|plan| is_settled && plan.changes.len() == total)
    })
    .await
}

struct RingChange {
    plan: PlanDocument,
    bytes_needed: u64,
    sent_before: u64,
    /// The bytes that a node had sent before it was killed, saved here because a restart resets its counters.
    sent_by_killed: u64,
    committed_at: Instant,
}

impl RingChange {
    async fn commit(cluster: &Cluster, plan: PlanDocument, dataset: &Dataset) -> Result<Self> {
        let partitions = plan.moves.iter().map(|entry| entry.partition);
        let bytes_needed = dataset.replica_bytes(cluster, partitions).await?;
        let sent_before = bytes_sent(&status(&cluster.nodes).await?);
        let committed_at = Instant::now();
        cluster.nodes[0].api().commit(plan.version).await?;
        Ok(Self { plan, bytes_needed, sent_before, sent_by_killed: 0, committed_at })
    }

    /// Waits until all remaining members see the new ring as settled, and records the cost of the change.
    async fn wait_settled(&self, name: &str, cluster: &Cluster, report: &mut Report) -> Result {
        for member in self.plan.members.iter().filter(|member| member.share_after > 0.0) {
            let node = cluster.nodes.iter().find(|node| node.name == member.name);
            let client = node.ok_or("the plan has an unknown member")?.api();
            wait_until("the ring is settled", async || {
                let view = client.cluster().await.ok()?;
                (view.ring_version >= self.plan.version && view.transition.is_none()).then_some(())
            })
            .await?;
        }
        report.record_elapsed(&format!("{name}_commit_to_settled"), self.committed_at);
        report.record(&format!("{name}_replicas_moved"), self.plan.moves.len());
        report.record(&format!("{name}_bytes_needed"), self.bytes_needed);
        let sent =
            bytes_sent(&status(&cluster.nodes).await?) + self.sent_by_killed - self.sent_before;
        let ratio = round(sent as f64 / self.bytes_needed as f64);
        report.record(&format!("{name}_bytes_sent_over_needed"), ratio);
        Ok(())
    }
}
