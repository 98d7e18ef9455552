use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn endpoint(port: u16) -> Endpoint {
    format!("127.0.0.1:{port}").parse().expect("an endpoint")
}

fn port(client: &Client) -> u16 {
    client.endpoint().as_authority().port_u16().expect("a port")
}

fn seeded(ports: &[u16], balancing: Balancing) -> Nodes {
    let seeds: Vec<Client> = ports.iter().map(|&port| Client::new(endpoint(port))).collect();
    Nodes::new(&seeds, balancing, usize::MAX - 20)
}

/// The nodes that get the next six requests, sorted.
fn load(nodes: &mut Nodes) -> [u16; 6] {
    let mut ports = [(); 6].map(|()| {
        nodes.next_turn();
        port(nodes.best(&[]).expect("a node"))
    });
    ports.sort_unstable();
    ports
}

fn pass_probes(nodes: &mut Nodes, now: Instant) -> Vec<u16> {
    let due = nodes.claim_probes(now);
    for client in &due {
        nodes.record_probe_success(client.endpoint());
    }
    due.iter().map(port).collect()
}

#[test]
fn load_follows_membership() {
    let (mut nodes, now) = (seeded(&[1], Balancing::Spread), Instant::now());
    nodes.set_members(&[1, 2].map(endpoint), now);
    assert!(nodes.best(&[endpoint(1)]).is_none(), "an unverified member is no last resort");
    assert_eq!(pass_probes(&mut nodes, now), [2]);
    assert_eq!(load(&mut nodes), [1, 1, 1, 2, 2, 2]);
    nodes.set_members(&[1, 2, 3].map(endpoint), now);
    assert_eq!(pass_probes(&mut nodes, now), [3]);
    assert_eq!(load(&mut nodes), [1, 1, 2, 2, 3, 3]);
    nodes.set_members(&[endpoint(3)], now);
    assert_eq!(load(&mut nodes), [3; 6]);
    assert_eq!(nodes.best(&[endpoint(3)]).map(port), Some(1), "the seed remains");
}

#[test]
fn only_discovered_nodes_are_told_the_cluster() {
    let mut nodes = seeded(&[1], Balancing::Spread);
    nodes.set_members(&[1, 2].map(endpoint), Instant::now());
    nodes.expect_cluster(Some("ab"));
    let named = nodes.nodes.iter().filter(|node| node.client.cluster.is_some());
    assert_eq!(named.map(|node| port(&node.client)).collect::<Vec<_>>(), [2]);
}

#[test]
fn failed_node_is_avoided_for_longer_until_request_succeeds() {
    let (mut nodes, mut now) = (seeded(&[1, 2], Balancing::Spread), Instant::now());
    nodes.set_members(&[1, 2].map(endpoint), now);
    for seconds in [1, 4, 16, 30] {
        nodes.record_failure(&endpoint(1), now);
        nodes.record_failure(&endpoint(1), now);
        assert_eq!(load(&mut nodes), [2; 6]);
        now += seconds * SECOND;
        assert!(nodes.claim_probes(now.checked_sub(SECOND / 2).expect("later")).is_empty());
        assert_eq!(pass_probes(&mut nodes, now), [1]);
    }
    nodes.record_success(&endpoint(1));
    nodes.record_failure(&endpoint(1), now);
    assert_eq!(pass_probes(&mut nodes, now + SECOND), [1]);
}

#[test]
fn discovery_returns_to_first_seed() {
    let (mut nodes, now) = (seeded(&[1, 2], Balancing::Spread), Instant::now());
    nodes.record_failure(&endpoint(1), now);
    assert_eq!(port(nodes.discovery_source()), 2);
    pass_probes(&mut nodes, now + SECOND);
    assert_eq!(port(nodes.discovery_source()), 1);
}

#[test]
fn pinned_client_moves_only_after_failure() {
    let (mut nodes, now) = (seeded(&[1], Balancing::Pinned), Instant::now());
    nodes.set_members(&[2, 1].map(endpoint), now);
    for port in [1, 2, 1, 2] {
        assert_eq!(load(&mut nodes), [port; 6]);
        nodes.record_failure(&endpoint(port), now);
    }
}
