//! Scenarios in which a node dies, loses its store, or misses writes.

use std::time::{Duration, Instant};

use stator_client::{Detail, NewObject, NodeDocument, RequestOptions, SinceStartDocument};
use stator_core::quorum::{Level, QuorumOptions};
use tokio::time::{sleep, sleep_until};

use crate::cluster::{CONVERGE_TIMEOUT, bytes_sent, status, wait_for_status};
use crate::dataset::{Dataset, Defaults, PUTS, PUTS_AND_GETS, REFUSED, object};
use crate::phases::{start, start_steady};
use crate::{Cluster, Options, Report, Result};

/// The cluster stays writable while two of five nodes are dead (sections 1 and 6 of the paper).
pub(crate) async fn two_of_five(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result {
    const VICTIMS: [usize; 2] = [1, 3];
    let defaults = Defaults { objects: 1024, value_bytes: 1024, clients: 64, mix: PUTS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;
    let load = start(&dataset, None).await?;
    let (started_at, duration) = (tokio::time::Instant::now(), options.duration(60));
    sleep(duration / 4).await;
    report.phase("all_up", load.take_tally(), &[REFUSED]);

    for victim in VICTIMS {
        cluster.nodes[victim].kill();
    }
    sleep(Duration::from_secs(1)).await;
    report.phase("first_second", load.take_tally(), &[]);
    sleep_until(started_at + duration * 7 / 12).await;
    report.phase("two_down", load.take_tally(), &[REFUSED]);

    let restarted_at = Instant::now();
    for victim in VICTIMS {
        cluster.nodes[victim].start(&[]);
    }
    wait_for_status(&cluster.nodes, "all hints are delivered", |nodes| {
        nodes.iter().all(|node| node.hints.is_empty() && !node.counting_hints)
    })
    .await?;
    report.record_elapsed("restart_to_hints_delivered", restarted_at);
    sleep_until(started_at + duration).await;
    report.phase("all_up_again", load.stop().await?, &[REFUSED]);

    let stopped_at = Instant::now();
    cluster.converge(CONVERGE_TIMEOUT)?;
    report.record_elapsed("last_put_to_in_sync", stopped_at);
    dataset.verify(cluster, report).await
}

/// The other owners refill a deleted store without starving requests (sections 4.7 and 6.5 of the paper;
/// safety rules 19 and 20).
pub(crate) async fn lost_store(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result {
    const VICTIM: usize = 4;
    let defaults = Defaults { objects: 200_000, value_bytes: 1024, clients: 8, mix: PUTS_AND_GETS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;
    let replicas = cluster.nodes[VICTIM].api().node(Detail::Partitions).await?.partitions;
    let needed =
        dataset.replica_bytes(cluster, replicas.iter().map(|replica| replica.partition)).await?;
    report.record("bytes_needed", needed);
    let load = start_steady(&dataset, report).await?;
    sleep(options.duration(20)).await;
    let baseline_p99 = report.phase("before", load.take_tally(), &[REFUSED]);

    cluster.nodes[VICTIM].kill();
    let sent_before = bytes_sent(&status(&cluster.nodes[..VICTIM]).await?);
    cluster.nodes[VICTIM].lose_store();
    let restarted_at = Instant::now();
    cluster.nodes[VICTIM].start(&[]);
    report.phase("dead", load.take_tally(), &[]);
    wait_for_status(&cluster.nodes[VICTIM..], "all replicas are readable", |nodes| {
        nodes[0].replicas > 0 && nodes[0].silent_shards == 0 && nodes[0].not_counting == 0
    })
    .await?;
    report.record_elapsed("restart_to_readable", restarted_at);
    let refill_p99 = report.phase("refill", load.take_tally(), &[REFUSED]);
    report.require_at_most("refill_p99_over_baseline", refill_p99 / baseline_p99, 2.0);
    let sent = bytes_sent(&status(&cluster.nodes).await?) - sent_before;
    report.require_at_most("bytes_sent_over_needed", sent as f64 / needed as f64, 1.2);

    sleep(options.duration(20)).await;
    report.phase("after", load.stop().await?, &[REFUSED]);
    cluster.converge(CONVERGE_TIMEOUT)?;
    dataset.verify(cluster, report).await
}

/// Anti-entropy traffic grows with the number of differences, not with the number of keys (section 4.7 of the
/// paper).
pub(crate) async fn million_keys(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result {
    const MISSED_PUTS: u64 = 10;
    let exchanges = |nodes: &[_]| total(nodes, |counts| counts.exchanges);
    let exchanged = |nodes: &[_]| total(nodes, |counts| counts.exchanged_objects);
    let other_repairs =
        |nodes: &[_]| total(nodes, |counts| counts.hints_delivered + counts.read_repairs);
    let defaults = Defaults { objects: 1_000_000, value_bytes: 32, clients: 1, mix: PUTS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;

    let before = status(&cluster.nodes).await?;
    let partitions = before[0].ring_partitions;
    let is_pass_complete = |nodes: &[_]| exchanges(nodes) >= exchanges(&before) + partitions;
    let after = wait_for_status(&cluster.nodes, "a pass is complete", is_pass_complete).await?;
    report.require(exchanged(&after) == exchanged(&before), "equal replicas exchange no objects");
    let sent = bytes_sent(&after) - bytes_sent(&before);
    report.record("partitions", partitions);
    report.record("bytes_per_pass", sent * partitions / (exchanges(&after) - exchanges(&before)));

    if options.kill {
        cluster.nodes[1].kill();
    } else {
        cluster.nodes[1].stop();
    }
    let quorum = QuorumOptions { w: Some(Level::Count(1)), ..QuorumOptions::default() };
    let (survivor, one_replica) =
        (cluster.nodes[0].api(), RequestOptions { quorum, timeout: None });
    let value =
        NewObject { value: vec![0; dataset.plan.value_size.max].into(), ..NewObject::default() };
    for number in 0..MISSED_PUTS {
        survivor
            .put(object(&format!("missed/{number}")), value.clone(), None, &one_replica)
            .await?;
    }
    let before = status(&cluster.nodes[..1]).await?;
    report.require(before[0].hints.is_empty(), "the missed puts leave no hints");

    let restarted_at = Instant::now();
    cluster.nodes[1].start(&[]);
    let is_repaired = |nodes: &[_]| exchanged(nodes) + other_repairs(nodes) >= MISSED_PUTS;
    let after = wait_for_status(&cluster.nodes, "all keys are repaired", is_repaired).await?;
    report.record_elapsed("restart_to_repaired", restarted_at);
    report.record("bytes_sent_until_repaired", bytes_sent(&after) - bytes_sent(&before));
    cluster.converge(CONVERGE_TIMEOUT)?;
    report.record_elapsed("restart_to_in_sync", restarted_at);
    let after = status(&cluster.nodes).await?;
    report.require(other_repairs(&after) == 0, "hints and read repair play no part");
    report.require(exchanged(&after) == MISSED_PUTS, "exactly the missed puts are exchanged");
    Ok(())
}

fn total(nodes: &[NodeDocument], counter: fn(&SinceStartDocument) -> u64) -> u64 {
    nodes.iter().map(|node| counter(&node.since_start)).sum()
}
