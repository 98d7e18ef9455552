//! All keys of a large bucket are listed while others go on reading and writing.
//!
//! A listing is a scan: each node reads all of its keys in token order, one page of one partition at a
//! time. It must hold no more than that in memory, and must not be felt by anybody else.

use std::time::Instant;

use stator_client::KeysQuery;
use tokio::time::sleep;

use crate::BoxError;
use crate::filling::{BUCKET, fill, key};
use crate::harness::{Cluster, Node};
use crate::load::{Load, Mix, Work};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let values = Values::new(options.value_bytes(32));
    let (objects, length) = (options.objects.unwrap_or(1_000_000), options.duration(20));
    let way = fill(cluster, objects, values, report).await?;
    list(cluster, objects, report, "alone").await?;

    let mix =
        Mix { work: Work::PutsAndGets, clients: options.clients.unwrap_or(8), objects, values };
    let load = Load::new(mix, way);
    load.steadily(options, "before", report).await;
    sleep(length).await;
    load.phase("during");
    list(cluster, objects, report, "under_load").await?;
    load.phase("after");
    sleep(length).await;
    let seen = load.stop(report).await?;
    let [before, during, after] =
        ["before", "during", "after"].map(|phase| seen.phase(phase).millis(99.0));
    // Before it, the store may still be putting away what was loaded.
    let slower = during / before.min(after);
    report.ratio("p99_during_the_listing_over_p99_before_or_after", slower);
    report.must(slower <= 2.0, "p99 while keys are listed is at most twice that before or after");
    seen.none_refused(None, report);
    seen.none_in_doubt(report);
    Ok(())
}

/// Lists all keys through the first node.
async fn list(
    cluster: &Cluster,
    objects: u64,
    report: &mut Report,
    how: &str,
) -> Result<(), BoxError> {
    report.progress(&format!("listing all keys, {how}"));
    for node in &cluster.nodes {
        // The most that is in memory is counted anew from now on.
        std::fs::write(format!("/proc/{}/clear_refs", node.pid()), "5")?;
    }
    let before = memory(cluster, "VmRSS")?;
    let begun = Instant::now();
    let mut keys = cluster.nodes[0].api().keys(BUCKET, KeysQuery::default());
    let mut times_seen = vec![0_u8; objects as usize];
    let mut all = 0_u64;
    while let Some(entry) = keys.next().await? {
        all += 1;
        // Others are those of the load.
        let Some(times) = number(&entry.key).and_then(|n| times_seen.get_mut(n)) else { continue };
        *times = times.saturating_add(1);
    }
    let rate = (all as f64 / begun.elapsed().as_secs_f64()).round();
    report.say(&format!("keys_a_second_{how}"), rate, rate);
    let peaks = memory(cluster, "VmHWM")?;
    let grown: Vec<u64> =
        peaks.iter().zip(before).map(|(peak, before)| (peak - before) / 1024).collect();
    report.say(&format!("additional_mebibytes_{how}"), grown.clone(), format!("{grown:?}"));
    let is_once = times_seen.iter().all(|&times| times == 1);
    report.must(is_once, &format!("every stored key is listed once, {how}"));
    Ok(())
}

/// The number of the stored object that has this key.
fn number(listed: &[u8]) -> Option<usize> {
    let number = std::str::from_utf8(listed.strip_prefix(b"object/")?).ok()?.parse().ok()?;
    (key(number).as_bytes() == listed).then_some(number as usize)
}

/// A line of what the system tells of each node's memory, in KiB.
fn memory(cluster: &Cluster, line: &str) -> Result<Vec<u64>, BoxError> {
    let of = |node: &Node| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()))?;
        let found = status.lines().find_map(|it| it.strip_prefix(line)?.strip_prefix(':'));
        let kilobytes = found.and_then(|it| it.trim().strip_suffix(" kB")).ok_or("no such line")?;
        Ok(kilobytes.parse()?)
    };
    cluster.nodes.iter().map(of).collect()
}
