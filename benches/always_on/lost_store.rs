//! A node's store is deleted; the other owners refill it while requests go on.
//!
//! The paper, 4.7 and 6.5; rules 19 and 20: until a replica is refilled it does not count in reads,
//! and refilling must leave the requests their part of the machine.

use std::time::{Duration, Instant};

use stator_client::Detail;

use crate::BoxError;
use crate::cluster::{AGREES_WITHIN, bytes_sent, clients, survey, told, until_within};
use crate::filling::{fill, filled, key, read_back};
use crate::harness::Cluster;
use crate::load::{Load, Mix, Work, own_keys};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;
use crate::weighing::{by_partition, mebibytes, sum};

/// Whose store is lost.
const STRUCK: usize = 2;
/// How long the refill may take.
const HEALS_WITHIN: Duration = Duration::from_mins(15);

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let values = Values::new(options.value_bytes(1024));
    let (objects, length) = (options.objects.unwrap_or(200_000), options.duration(20));
    let way = fill(cluster, objects, values, report).await?;
    let mix =
        Mix { work: Work::PutsAndGets, clients: options.clients.unwrap_or(8), objects, values };
    let struck = cluster.nodes[STRUCK].api();
    let said = struck.node(Detail::Partitions).await?;
    let keys = (0..objects).map(key).chain(own_keys(mix.clients));
    let weights = by_partition(said.ring_partitions, keys, values)?;
    let needed = sum(&weights, said.partitions.iter().map(|each| each.partition)).bytes;
    report.say("bytes_needed", needed, mebibytes(needed));

    let load = Load::new(mix, way.clone());
    load.steadily(options, "before", report).await;
    report.progress("the load goes on");
    tokio::time::sleep(length).await;

    load.disruption("dead");
    cluster.nodes[STRUCK].kill();
    let mut others = clients(cluster);
    others.remove(STRUCK);
    let before = survey(&others).await.ok_or("a node does not say how it is")?;
    cluster.nodes[STRUCK].lose_store();
    let began = Instant::now();
    cluster.nodes[STRUCK].start(&[]);
    load.phase("refill");
    report.progress("one store is deleted, and its node started again");
    until_within(HEALS_WITHIN, "all replicas count in reads", async || {
        let said = struck.node(Detail::Sums).await.ok()?;
        (said.replicas > 0 && said.silent_shards == 0 && said.not_counting == 0).then_some(())
    })
    .await?;
    report.seconds("start_to_all_replicas_count_in_reads", began.elapsed());
    let sent = bytes_sent(&told(cluster).await?) - bytes_sent(&before);
    let ratio = sent as f64 / needed as f64;
    report.ratio("bytes_sent_over_bytes_needed", ratio);
    report.must(ratio <= 1.2, "a refill sends at most 1.2 times what is needed");

    load.phase("after");
    report.progress("refilled; the same load goes on");
    tokio::time::sleep(length).await;
    let seen = load.stop(report).await?;
    let slower = seen.phase("refill").millis(99.0) / seen.phase("before").millis(99.0);
    report.ratio("p99_during_refill_over_p99_before", slower);
    report.must(slower <= 2.0, "p99 during the refill is at most twice that before");
    seen.none_refused(Some("dead"), report);
    cluster.converge(AGREES_WITHIN)?;
    read_back(&way, filled(objects).chain(seen.stored), values, report).await
}
