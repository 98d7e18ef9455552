//! A dead node's places are given to a new one, which gets everything from the other owners.
//!
//! The paper, 4.9; rule 17 (moving partitions). The dead one is declared dead while the change is under
//! way, so that nobody waits for it to hand over.

use std::time::Instant;

use stator_client::StageRequest;

use crate::BoxError;
use crate::change::{Change, plan};
use crate::cluster::{AGREES_WITHIN, add, clients, told};
use crate::filling::{fill, filled, key, read_back};
use crate::harness::Cluster;
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;
use crate::way::Way;
use crate::weighing::by_partition;

/// Who dies.
const STRUCK: usize = 2;

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let (objects, values) =
        (options.objects.unwrap_or(200_000), Values::new(options.value_bytes(128)));
    fill(cluster, objects, values, report).await?;
    let partitions = told(cluster).await?[0].ring_partitions;
    let weights = by_partition(partitions, (0..objects).map(key), values)?;

    add(cluster, 1, &[]);
    let mut dead = cluster.nodes.remove(STRUCK);
    dead.kill();
    std::fs::remove_dir_all(&dead.data)?;
    report.progress("one is dead for ever, and a new one starts");
    let (new, seed) = (cluster.nodes.len() - 1, cluster.nodes[0].peer.clone());
    cluster.start_joining(new, &seed);
    plan(cluster, &[], 1).await?;
    let by = cluster.nodes[new].name.clone();
    let replaced = StageRequest::Replace { node: dead.name.clone(), by: by.clone() };
    let plan = plan(cluster, &[replaced], 2).await?;
    report.must(plan.moves.iter().all(|moved| moved.to == by), "only the new node gets replicas");
    let begun = Instant::now();
    let change = Change::commit(("replacing", plan), &weights, cluster, report).await?;
    cluster.nodes[0].api().stage(&StageRequest::Remove { node: dead.name.clone() }).await?;
    change.settled(0, cluster, report).await?;
    cluster.converge(AGREES_WITHIN)?;
    report.seconds("commit_to_in_sync", begun.elapsed());
    read_back(&Way::balanced(clients(cluster)), filled(objects), values, report).await
}
