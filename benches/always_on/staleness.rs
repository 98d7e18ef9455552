//! Compares observed stale reads with the estimates of `stator_core::staleness` (section 4.5 of the paper).
//!
//! Each probe writes a new key, waits, and reads it through another node. The read is stale if it finds nothing.
//! This runs first on plain loopback, and then through relays that delay peer traffic.
//!
//! On loopback, delays come from CPU scheduling, which slows the read as much as the write. So estimates may be
//! too high there, but must not be too low.

mod relay;

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde_json::json;
use stator_client::{Client, EstimateDocument, Fetched, NewObject, RequestOptions, StalenessQuery};
use stator_core::quorum::{Level, QuorumOptions};
use tokio::time::sleep;

use crate::cluster::{add_nodes, clients, wait_until};
use crate::dataset::{object, read_options};
use crate::report::round;
use crate::{Cluster, Options, Report, Result};

/// Every node is a replica of every key.
const NODES: u8 = 3;
/// The delays between a write's acknowledgement and the read that follows.
const DELAYS_MS: [u64; 5] = [0, 1, 5, 10, 50];
/// Time for all shards to connect and for the nodes to sample their first puts.
const WARM_UP: Duration = Duration::from_secs(3);
/// Each estimate averages over this many quantiles of the actual delays.
const QUANTILES: usize = 5;
const QUORUMS: [Quorum; 5] = [
    Quorum { r: 1, w: 1, dw: 0 },
    Quorum { r: 1, w: 1, dw: 1 },
    Quorum { r: 1, w: 2, dw: 2 },
    Quorum { r: 2, w: 1, dw: 1 },
    Quorum { r: 2, w: 2, dw: 2 },
];

#[derive(Clone, Copy)]
struct Quorum {
    r: u8,
    w: u8,
    dw: u8,
}

struct Probe {
    nominal_delay_ms: u64,
    /// The time from acknowledgement to read, as measured by the client. The nodes see a delay that is about
    /// one round trip longer.
    delay: Duration,
    round_trip: Duration,
    is_stale: bool,
}

pub(crate) async fn run(cluster: &mut Cluster, options: &Options, report: &mut Report) -> Result {
    compare(cluster, Network::Loopback, options, report).await?;
    if report.has_violations() {
        cluster.keep_data();
    }
    *cluster = Cluster::unstarted(0, &[]);
    add_nodes(cluster, NODES.into(), &["--advertise", relay::HOST]);
    for node in &cluster.nodes {
        relay::start(node.peer.parse()?).await?;
    }
    cluster.form(&["--init"]);
    compare(cluster, Network::Delayed, options, report).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Network {
    Loopback,
    Delayed,
}

async fn compare(
    cluster: &Cluster,
    network: Network,
    options: &Options,
    report: &mut Report,
) -> Result {
    let name = if network == Network::Delayed { "delayed" } else { "loopback" };
    let nodes = &clients(&cluster.nodes);
    let probe_all = |quorum, duration| {
        let clients = 0..options.clients.unwrap_or(4);
        try_join_all(clients.map(move |client| run_probes(nodes, client, quorum, duration)))
    };
    let all = Quorum { r: NODES, w: NODES, dw: NODES };
    wait_until("all shards are connected", async || probe_all(all, WARM_UP).await.ok()).await?;

    let (mut total_stale, mut is_too_stale, mut is_too_fresh) = (0, false, false);
    for quorum @ Quorum { r, w, dw } in QUORUMS {
        let probes = probe_all(quorum, options.duration(15)).await?;
        for delay_ms in DELAYS_MS {
            let mut probes: Vec<_> = probes
                .iter()
                .flatten()
                .filter(|probe| probe.nominal_delay_ms == delay_ms)
                .collect();
            probes.sort_unstable_by_key(|probe| probe.delay + probe.round_trip);
            let [max, likely, min] = estimate(nodes, quorum, &probes).await?;
            let stale = probes.iter().filter(|probe| probe.is_stale).count();
            let observed = stale as f64 / probes.len() as f64;
            // Tolerate a quarter of the estimate, plus half a percentage point, plus three standard errors.
            let margin =
                |p: f64| p / 4.0 + 0.005 + 3.0 * (p * (1.0 - p) / probes.len() as f64).sqrt();
            total_stale += stale;
            is_too_stale |= observed > max + margin(max);
            is_too_fresh |= observed < min - margin(min);
            if r + w > NODES {
                let requirement = format!("{name}: overlapping quorums rule out stale reads");
                report.require(stale == 0 && max == 0.0, &requirement);
            }
            let [observed, likely, min, max] =
                [observed, likely, min, max].map(|p| round(p * 100.0));
            let figures = json!({
                "reads": probes.len(), "observed_percent": observed, "estimated_percent": likely,
                "range_percent": [min, max],
            });
            report.record(&format!("{name}_r{r}_w{w}_dw{dw}_after_{delay_ms}_ms"), figures);
        }
    }
    report.require(!is_too_stale, &format!("{name}: reads are no staler than estimated"));
    if network == Network::Delayed {
        report.require(!is_too_fresh, "delayed: reads are no fresher than estimated");
        report.require(total_stale >= 20, "delayed: at least 20 reads are stale");
    }
    Ok(())
}

/// Estimates the fraction of stale reads among `probes`, which must be sorted by delay. The three results add
/// zero, one and two round trips to the client's delay to approximate the delay at the nodes.
async fn estimate(nodes: &[Client], quorum: Quorum, probes: &[&Probe]) -> Result<[f64; 3]> {
    let mut after_ms = Vec::new();
    for quantile in 0..QUANTILES {
        let index = (2 * quantile + 1) * probes.len() / (2 * QUANTILES);
        let probe = probes.get(index).ok_or("too few probes: raise --seconds")?;
        let delays = [0, 1, 2].map(|trips| probe.delay + probe.round_trip * trips);
        after_ms.extend(delays.map(|delay| delay.as_micros() as f64 / 1e3));
    }
    let Quorum { r, w, dw } = quorum;
    let query = StalenessQuery { n: Some(NODES), r: Some(r), w: Some(w), dw: Some(dw), after_ms };
    let reports = try_join_all(nodes.iter().map(|node| node.staleness(&query))).await?;
    let combined = EstimateDocument::together(&reports);
    let points = &combined.first().ok_or("no node has an estimate")?.stale;
    Ok([0, 1, 2].map(|trips| {
        let sum: f64 = points.iter().skip(trips).step_by(3).map(|point| point.probability).sum();
        sum / QUANTILES as f64
    }))
}

/// Runs one client's probes, cycling through all delays and all pairs of nodes.
async fn run_probes(
    nodes: &[Client],
    client: usize,
    quorum: Quorum,
    duration: Duration,
) -> Result<Vec<Probe>> {
    let (w, dw) = (Some(Level::Count(quorum.w)), Some(Level::Count(quorum.dw)));
    let write_quorum = QuorumOptions { w, dw, node_confirms: w, ..QuorumOptions::default() };
    let write_options = RequestOptions { quorum: write_quorum, timeout: None };
    let (started_at, mut probes) = (Instant::now(), Vec::new());
    while started_at.elapsed() < duration {
        let index = client + probes.len();
        let offset = 1 + index / nodes.len() % (nodes.len() - 1);
        let (writer, reader) =
            (&nodes[index % nodes.len()], &nodes[(index + offset) % nodes.len()]);
        let key = rand::random::<u128>().to_string();
        let value = NewObject { value: vec![7; 64].into(), ..NewObject::default() };
        writer.put(object(&key), value, None, &write_options).await?;
        let acknowledged_at = Instant::now();
        let nominal_delay_ms = DELAYS_MS[probes.len() % DELAYS_MS.len()];
        if nominal_delay_ms > 0 {
            sleep(Duration::from_millis(nominal_delay_ms)).await;
        }
        let delay = acknowledged_at.elapsed();
        let response = reader.get(object(&key), &read_options(quorum.r)).await?;
        let is_stale = matches!(response, Fetched::NotFound { .. });
        // A read that the node serves locally takes about one round trip.
        let sent_at = Instant::now();
        reader.get(object("absent"), &read_options(1)).await?;
        probes.push(Probe { nominal_delay_ms, delay, round_trip: sent_at.elapsed(), is_stale });
    }
    Ok(probes)
}
