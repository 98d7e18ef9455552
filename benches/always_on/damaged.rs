//! Corrupts values in a stopped node's files. The damaged values must never be served, and the other owners
//! must heal them (safety rule 19; "damaged objects" in `docs/internals/traps.md`).

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use stator_client::{Client, Detail};

use crate::cluster::{CONVERGE_TIMEOUT, clients, wait_until};
use crate::dataset::{Dataset, Defaults, PUTS, ReadOutcome, WriteId, require_intact};
use crate::report::round;
use crate::{Cluster, Options, Report, Result};

/// How long the node must stay healthy, since the scrub may still find more damage.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const CONCURRENT_READS: usize = 16;

pub(crate) async fn run(cluster: &mut Cluster, options: &Options, report: &mut Report) -> Result {
    let defaults = Defaults { objects: 60_000, value_bytes: 1024, clients: 1, mix: PUTS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;
    let victim = &mut cluster.nodes[0];
    victim.stop();
    let damaged = corrupt(&victim.data.join("store"), dataset.plan.value_size.max, options.flips)?;
    report.require(damaged == options.flips, "the requested number of objects is corrupted");
    let started_at = Instant::now();
    let flags = ["--scrub-interval", &options.scrub_interval.to_string()];
    victim.start(&flags);
    cluster.wait_up();
    let reads = tokio::spawn(read_all(dataset.clone(), clients(&cluster.nodes)));

    let victim = &mut cluster.nodes[0];
    let (client, mut healthy_since, mut restarts) = (victim.api(), None, 0);
    let healed_at = wait_until("all damage is healed", async || {
        // The node exits if it must salvage its store. Restart it, as a supervisor would.
        if victim.exit_status().is_some() {
            restarts += 1;
            healthy_since = None;
            victim.start(&flags);
        }
        let node = client.node(Detail::Sums).await.ok()?;
        // A restart resets the counters, and salvaging drops the unreadable objects.
        let is_healthy = (node.since_start.damaged >= damaged as u64 || restarts > 0)
            && node.since_start.healed >= node.since_start.damaged
            && node.set_aside + node.not_counting + node.trees_building + node.silent_shards == 0
            && node.replicas > 0;
        healthy_since = is_healthy.then(|| healthy_since.unwrap_or_else(Instant::now));
        healthy_since.filter(|since| since.elapsed() >= QUIET_PERIOD)
    })
    .await?;
    report.record("start_to_healed_seconds", round((healed_at - started_at).as_secs_f64()));
    report.record("restarts", restarts);
    cluster.converge(CONVERGE_TIMEOUT)?;
    report.record_elapsed("start_to_in_sync", started_at);
    let reads = reads.await?;
    let outcomes: Vec<_> = reads.iter().flatten().copied().collect();
    report.record("concurrent_reads_failed", reads.len() - outcomes.len());
    require_intact(&outcomes, "concurrent", report);
    dataset.verify(cluster, report).await
}

/// Reads every object through every node, with `r=1` and `r=2`. A failed read yields `None`.
async fn read_all(dataset: Dataset, nodes: Vec<Client>) -> Vec<Option<ReadOutcome>> {
    let mut outcomes = Vec::new();
    for node in &nodes {
        for r in [1, 2] {
            let reads = stream::iter(dataset.keys()).map(|key| dataset.check(node, key, r));
            let results = reads.buffer_unordered(CONCURRENT_READS).map(Result::ok);
            outcomes.extend(results.collect::<Vec<_>>().await);
        }
    }
    outcomes
}

/// Flips a bit in every stored copy of up to `count` evenly spaced objects. Returns the number of objects
/// corrupted.
fn corrupt(store: &Path, value_bytes: usize, count: usize) -> Result<usize> {
    let mut flips_by_key = BTreeMap::<_, Vec<_>>::new();
    for entry in walkdir::WalkDir::new(store) {
        let path = entry?.into_path();
        if !path.is_file() {
            continue;
        }
        for (offset, value) in std::fs::read(&path)?.windows(value_bytes).enumerate() {
            let Some(WriteId { key, .. }) = WriteId::decode(value) else { continue };
            let index = key as usize * 7 % value_bytes;
            let flip = (path.clone(), (offset + index) as u64, value[index] ^ 0x40);
            flips_by_key.entry(key).or_default().push(flip);
        }
    }
    let step = (flips_by_key.len() / count.max(1)).max(1);
    for (path, offset, byte) in flips_by_key.values().step_by(step).take(count).flatten() {
        File::options().write(true).open(path)?.write_all_at(&[*byte], *offset)?;
    }
    Ok(count.min(flips_by_key.len()))
}
