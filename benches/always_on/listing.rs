//! Lists a large bucket, first on an idle cluster and then under load. Nodes scan one page of one partition
//! at a time, so a listing should need little memory and barely slow other requests.

use std::time::Instant;

use bytes::Bytes;
use stator_client::KeysQuery;
use tokio::time::sleep;

use crate::dataset::{ALL_ERRORS, BUCKET, Dataset, Defaults, PUTS_AND_GETS, key_name};
use crate::harness::Node;
use crate::phases::start_steady;
use crate::{Cluster, Options, Report, Result};

pub(crate) async fn run(cluster: &Cluster, options: &Options, report: &mut Report) -> Result {
    let defaults = Defaults { objects: 1_000_000, value_bytes: 32, clients: 8, mix: PUTS_AND_GETS };
    let dataset = Dataset::fill(cluster, options, defaults, report).await?;
    let idle_keys = list(cluster, "alone", report).await?;
    let load = start_steady(&dataset, report).await?;
    sleep(options.duration(20)).await;
    let p99_before = report.phase("before", load.take_tally(), ALL_ERRORS);
    let busy_keys = list(cluster, "under_load", report).await?;
    let p99 = report.phase("listing", load.take_tally(), ALL_ERRORS);
    sleep(options.duration(20)).await;
    let p99_after = report.phase("after", load.stop().await?, ALL_ERRORS);
    // Use the lower baseline, since the store may still be compacting after the fill.
    report.require_at_most("listing_p99_over_baseline", p99 / p99_before.min(p99_after), 2.0);
    for mut keys in [idle_keys, busy_keys] {
        keys.sort_unstable();
        let is_exact = keys.into_iter().eq(dataset.keys().map(key_name));
        report.require(is_exact, "every key is listed exactly once");
    }
    Ok(())
}

/// Lists all keys through the first node, and records the rate and each node's additional memory.
async fn list(cluster: &Cluster, name: &str, report: &mut Report) -> Result<Vec<Bytes>> {
    let mut baselines = Vec::new();
    for node in &cluster.nodes {
        // Reset the peak to the current resident size.
        std::fs::write(format!("/proc/{}/clear_refs", node.pid()), "5")?;
        baselines.push(peak_memory_kib(node)?);
    }
    let (started_at, mut keys) = (Instant::now(), Vec::new());
    let mut listing = cluster.nodes[0].api().keys(BUCKET, KeysQuery::default());
    while let Some(entry) = listing.next().await? {
        keys.push(entry.key);
    }
    let rate = keys.len() as f64 / started_at.elapsed().as_secs_f64();
    report.record(&format!("{name}_keys_per_second"), rate.round());
    for (node, baseline) in cluster.nodes.iter().zip(baselines) {
        let growth = peak_memory_kib(node)?.saturating_sub(baseline);
        report.record(&format!("{name}_{}_additional_mib", node.name), growth / 1024);
    }
    Ok(keys)
}

fn peak_memory_kib(node: &Node) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.ok_or("the kernel reports no VmHWM")?.trim().parse()?)
}
