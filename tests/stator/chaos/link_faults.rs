//! Checks that fault injection works: all peer traffic goes through the proxies, and the nodes notice each
//! kind of link fault.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::cluster::{ChaosCluster, NODES};
use super::network::{LinkState, Route};
use crate::harness::{Cluster, Request, wait_until};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and the address 127.0.0.2")]
fn every_link_fault_affects_peer_traffic() {
    let runtime = Runtime::new().expect("threads");
    let cluster = ChaosCluster::new(&runtime);
    let last = NODES - 1;
    for link in [LinkState::Cut, LinkState::Silent] {
        set_links(&cluster, link, |route| route.from == last || route.to == last);
        for observer in 0..last {
            wait_state(&cluster, observer, last, "down");
            wait_state(&cluster, last, observer, "down");
        }
        set_links(&cluster, LinkState::Open, |_| true);
        cluster.wait_up();
    }

    let delay = Duration::from_millis(300);
    set_links(&cluster, LinkState::Slow(delay), |_| true);
    let elapsed = wait_until("a put of three copies is acknowledged", || {
        let started_at = Instant::now();
        let put =
            Request::put("/v1/kv/b/k?w=3&timeout=10000", "x").try_send(&cluster.nodes()[0].http);
        (put?.status == 204).then(|| started_at.elapsed())
    });
    assert!(elapsed >= 2 * delay, "the round trip took only {elapsed:?}");
}

pub(super) fn set_links(cluster: &ChaosCluster, link: LinkState, filter: impl Fn(Route) -> bool) {
    let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| Route { from, to }));
    let routes = pairs.filter(|route| route.from != route.to && filter(*route));
    routes.for_each(|route| cluster.network.set(route, link));
}

pub(super) fn wait_state(cluster: &ChaosCluster, observer: usize, peer: usize, expected: &str) {
    let (node, peer) = (&cluster.nodes()[observer], &cluster.nodes()[peer].name);
    wait_until(&format!("{} sees {peer} {expected}", node.name), || {
        let states = Cluster::states(node)?;
        states.iter().any(|(name, state)| name == peer && state == expected).then_some(())
    });
}
