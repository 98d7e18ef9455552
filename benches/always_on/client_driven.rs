//! Who coordinates: a client that knows the ring and goes straight to a replica, against a node that
//! a load balancer picks.
//!
//! The paper, 6.4 and table 2. All ways are measured in one run, in turns of a second that begin with
//! another one each time, so that what else the machine does meets them alike.

use std::net::SocketAddr;
use std::time::Duration;

use stator_client::{ClientKey, Coordinators, RingClient, RingOptions};
use stator_wire::secret::Secret;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::BoxError;
use crate::filling::fill;
use crate::harness::Cluster;
use crate::load::{Load, Mix, Work};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;
use crate::way::Way;

/// How long one way is measured before it is another's turn.
const TURN: Duration = Duration::from_secs(1);
/// How long each way is asked for all that it can do.
const CALIBRATION: Duration = Duration::from_secs(2);

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let values = Values::new(options.value_bytes(1024));
    let (objects, clients_at_once) =
        (options.objects.unwrap_or(20_000), options.clients.unwrap_or(16));
    fill(cluster, objects, values, report).await?;

    let key = ClientKey::derive(&Secret::new(*b""));
    let natively = |coordinators| {
        let ring = RingOptions::new(cluster.nodes[0].http.parse()?).with_key(Some(key.clone()));
        Ok::<_, BoxError>(Way::Ring(RingClient::new(ring.with_coordinators(coordinators))))
    };
    let balancer = RingOptions::new(balancer(cluster).await?.to_string().parse()?);
    let ways = [
        ("client_driven", natively(Coordinators::Replicas)?),
        ("any_node_native", natively(Coordinators::Anyone)?),
        ("server_driven", Way::Ring(RingClient::new(balancer))),
    ];
    let mix = Mix { work: Work::PutsAndGets, clients: clients_at_once, objects, values };
    let load = Load::new(mix, ways[0].1.clone());
    let mut least = f64::INFINITY;
    for (name, way) in &ways {
        report.progress(&format!("{name}: as much as it does"));
        load.take(way);
        let most = load.most(CALIBRATION).await;
        report.say(&format!("{name}_most_requests_a_second"), most.round(), format!("{most:.0}"));
        least = least.min(most);
    }
    let rate = options.rate.map_or(least / 4.0, |rate| rate as f64);
    report.say("load_a_second", rate.round(), format!("{rate:.0}"));

    load.pace(rate);
    sleep(TURN).await;
    let turns = options.duration(60).as_secs() as usize / ways.len();
    report.progress(&format!("{turns} turns of each"));
    for turn in 0..turns {
        for step in 0..ways.len() {
            let (name, way) = &ways[(turn + step) % ways.len()];
            load.phase(name);
            load.take(way);
            sleep(TURN).await;
        }
    }
    let seen = load.stop(report).await?;
    seen.none_refused(None, report);
    seen.none_in_doubt(report);
    Ok(())
}

/// A load balancer that knows nothing of what it carries: each connection goes to the next node.
async fn balancer(cluster: &Cluster) -> Result<SocketAddr, BoxError> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    tokio::spawn(async move {
        for node in nodes.iter().cycle() {
            let Ok((mut client, _)) = listener.accept().await else { return };
            let node = node.clone();
            tokio::spawn(async move {
                let Ok(mut server) = TcpStream::connect(node).await else { return };
                let _ = (client.set_nodelay(true), server.set_nodelay(true));
                let _ = copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });
    Ok(address)
}
