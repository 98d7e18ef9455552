use super::*;
use crate::identity::{BootNonce, BootNumber};
use crate::membership::facts::Addresses;
use crate::ring::Weight;

const THRESHOLD: f64 = 8.0;

fn config() -> MembershipConfig {
    MembershipConfig {
        me: NodeId::new(0),
        name: "n0".to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        seeds: Vec::new(),
        bootstrap: None,
        boot: BootNumber(1),
        nonce: BootNonce(1),
        shards: 1,
        heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
        phi_threshold: THRESHOLD,
        region: None,
    }
}

fn watch_peers(count: u64) -> Peers {
    let mut peers = Peers::new(&config());
    peers.watch(&(1..=count).map(NodeId::new).collect(), Instant::default());
    peers.next_heartbeat = Instant::default();
    peers
}

/// Runs the round at `second`. Returns the recipients, and whether each heartbeat requests a response.
fn round(peers: &mut Peers, second: u64) -> BTreeMap<NodeId, bool> {
    let now = Instant::default().after(Duration::from_secs(second));
    let sent = peers.poll_heartbeats(now).expect("a round is due");
    let requests_response = |message| match message {
        MembershipMessage::Heartbeat { wants_response, .. } => wants_response,
        other => panic!("not a heartbeat: {other:?}"),
    };
    sent.into_iter().map(|(node, message)| (node, requests_response(message))).collect()
}

#[test]
fn small_cluster_heartbeats_all_peers_every_interval() {
    let mut peers = watch_peers(32);
    peers.suspect(NodeId::new(7));
    for second in 0..5 {
        let sent = round(&mut peers, second);
        assert_eq!(sent.len(), 32);
        assert!(sent.values().all(|wants_response| !wants_response), "its next one is due anyway");
    }
}

#[test]
fn large_cluster_heartbeats_are_bounded_and_fair() {
    for count in [33, 99, 200, 999] {
        let mut peers = watch_peers(count);
        let cycle = count.div_ceil(32);
        let mut counts: BTreeMap<NodeId, u64> = BTreeMap::new();
        for second in 0..3 * cycle {
            let sent = round(&mut peers, second);
            assert!(sent.len() <= 32, "{} of {count} at once", sent.len());
            for node in sent.into_keys() {
                *counts.entry(node).or_default() += 1;
            }
        }
        assert_eq!(counts.len() as u64, count);
        assert!(counts.values().all(|&times| times == 3), "{counts:?}");
    }
}

#[test]
fn doubted_peer_is_probed_every_interval_until_echo() {
    let mut peers = watch_peers(200);
    let suspect = NodeId::new(77);
    peers.suspect(suspect);
    for second in 0..10 {
        assert_eq!(round(&mut peers, second).get(&suspect), Some(&true));
    }
    let now = Instant::default().after(Duration::from_secs(10));
    peers.on_heartbeat(now, suspect, 1, peers.sequence);
    peers.update_suspicions(now);
    assert!(!peers.suspected.contains_key(&suspect), "the peer has echoed the heartbeat");
    let rounds = (10..17).filter(|&second| round(&mut peers, second).contains_key(&suspect));
    assert_eq!(rounds.count(), 1, "200 peers take seven rounds");
}

#[test]
fn cluster_growth_extends_expected_interval() {
    let down_after = |peers: &mut Peers, second: u64| {
        peers.update_suspicions(Instant::default().after(Duration::from_secs(second)));
        peers.suspected.values().any(|&suspicion| suspicion == Suspicion::Down)
    };
    // In a cluster of two, a heartbeat arrives every second.
    let mut peers = watch_peers(1);
    for second in 1..=100 {
        let now = Instant::default().after(Duration::from_secs(second));
        peers.on_heartbeat(now, NodeId::new(1), second, second);
    }
    assert!(down_after(&mut peers, 120));
    let now = Instant::default().after(Duration::from_secs(100));
    peers.watch(&(1..=64).map(NodeId::new).collect(), now);
    assert!(!down_after(&mut peers, 130), "heartbeats are now two seconds apart");
    assert!(down_after(&mut peers, 140));
}
