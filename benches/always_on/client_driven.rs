//! Compares a ring-aware client with one behind a load balancer (section 6.4 and table 2 of the paper).
//!
//! The routes alternate every second, in rotating order, so that noise on the machine affects them equally.

use std::net::SocketAddr;
use std::time::Duration;

use stator_bench::Tally;
use stator_client::{ClientKey, Coordinators, RingClient, RingOptions};
use stator_wire::secret::Secret;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::dataset::{ALL_ERRORS, Dataset, Defaults, PUTS_AND_GETS, Route};
use crate::phases::{peak_rate, start};
use crate::{Cluster, Options, Report, Result};

pub(crate) async fn run(cluster: &Cluster, options: &Options, report: &mut Report) -> Result {
    let defaults = Defaults { objects: 20_000, value_bytes: 1024, clients: 16, mix: PUTS_AND_GETS };
    let mut dataset = Dataset::fill(cluster, options, defaults, report).await?;
    let key = ClientKey::derive(&Secret::new(*b""));
    let native = RingOptions::new(cluster.nodes[0].http.parse()?).with_key(Some(key));
    let mut routes = [
        ("client_driven", native.clone().with_coordinators(Coordinators::Replicas)),
        ("any_node_native", native.with_coordinators(Coordinators::Anyone)),
        ("server_driven", RingOptions::new(start_proxy(cluster).await?.to_string().parse()?)),
    ]
    .map(|(name, options)| (name, Route::Ring(RingClient::pinned(options)), Tally::default()));

    let mut min_peak = u32::MAX;
    for (name, route, _) in &routes {
        dataset.route = route.clone();
        let peak = peak_rate(&dataset).await?;
        report.record(&format!("{name}_peak_rate"), peak);
        min_peak = min_peak.min(peak);
    }
    let rate = options.rate.unwrap_or((min_peak / 4).try_into()?);
    report.record("rate", rate.get());
    // Let the nodes work off the backlog from the calibration.
    sleep(Duration::from_secs(1)).await;
    for _ in 0..options.duration(60).as_secs().div_ceil(routes.len() as u64) {
        for (_, route, tally) in &mut routes {
            dataset.route = route.clone();
            let load = start(&dataset, Some(rate)).await?;
            sleep(Duration::from_secs(1)).await;
            tally.merge(&load.stop().await?);
        }
        routes.rotate_left(1);
    }
    for (name, _, tally) in routes {
        report.phase(name, tally, ALL_ERRORS);
    }
    Ok(())
}

/// Starts a round-robin TCP proxy, which adds a real load balancer's network hop.
async fn start_proxy(cluster: &Cluster) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    tokio::spawn(async move {
        for node in nodes.into_iter().cycle() {
            let Ok((mut client, _)) = listener.accept().await else { return };
            tokio::spawn(async move {
                let mut server = TcpStream::connect(node).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok(address)
}
