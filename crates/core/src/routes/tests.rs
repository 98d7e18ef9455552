use super::*;
use crate::identity::BootNumber;
use crate::protocol::probe::ProcessTime;
use crate::quorum::Level;
use crate::ring::tests::single_partition_ring;

const ME: NodeId = NodeId::new(1);

/// The first of three primaries, connected to the others.
struct Fixture {
    routes: Routes,
    view: View,
    peers: Peers,
    now: Instant,
    key: ObjectKey,
    quorum: QuorumSettings,
}

impl Fixture {
    fn new() -> Self {
        let mut peers = Peers::default();
        for peer in [2, 3].map(NodeId::new) {
            peers.link_up(peer);
            peers.probes.on_connected(peer);
            peers.record_latency(Instant::default(), peer, RequestKind::Read, millis(1));
        }
        Self {
            routes: Routes::default(),
            view: View { ring: Some(Arc::new(single_partition_ring(3, 3))), ..View::alone(ME) },
            peers,
            now: Instant::default(),
            key: ObjectKey::from_names("carts", "ann").expect("valid names"),
            quorum: QuorumSettings::default(),
        }
    }

    fn route(&mut self) -> Arc<Route> {
        let ring = self.view.ring.as_ref().expect("a ring");
        let lookup = Lookup::new(&self.key, &self.quorum, ring);
        self.routes.get(lookup, &self.view, &self.peers, self.now).expect("a quorum")
    }

    fn partner(&mut self) -> NodeId {
        self.route().partner.expect("two primaries")
    }
}

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[test]
fn route_is_kept_through_small_changes_of_speed_until_it_is_old() {
    let mut fixture = Fixture::new();
    let first = fixture.route();
    let partner = fixture.partner();
    for latency in [4, 1, 4] {
        for _ in 0..20 {
            fixture.peers.record_latency(fixture.now, partner, RequestKind::Read, millis(latency));
        }
    }
    assert!(Arc::ptr_eq(&first, &fixture.route()));
    fixture.now = fixture.now.after(MAX_AGE);
    assert!(!Arc::ptr_eq(&first, &fixture.route()));
}

#[test]
fn route_leaves_partner_that_fails_or_slows_down() {
    let events: [fn(&mut Peers, NodeId); 7] = [
        Peers::link_down,
        |peers, peer| assert!(peers.suspect(Instant::default(), peer)),
        |peers, peer| peers.probes.demote(peer),
        |peers, peer| peers.record_latency(Instant::default(), peer, RequestKind::Read, millis(60)),
        |peers, peer| peers.record_late_read(Instant::default(), &[peer], millis(20)),
        |peers, peer| {
            peers.probes.on_probe_sent(Instant::default(), peer);
            peers.probes.poll(Instant::default().after(millis(400)), peer, false);
        },
        |peers, peer| {
            let instant = Instant::default().after(millis(70));
            let number = peers.probes.on_probe_sent(Instant::default(), peer);
            peers.probes.on_probe_response(
                instant,
                peer,
                number,
                ProcessTime { boot: BootNumber(1), instant },
            );
        },
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        let partner = fixture.partner();
        event(&mut fixture.peers, partner);
        assert_ne!(fixture.partner(), partner, "event {number}");
    }
}

#[test]
fn route_returns_to_partner_when_suspicion_ends() {
    let mut fixture = Fixture::new();
    let partner = fixture.partner();
    fixture.peers.suspect(fixture.now, partner);
    let end = fixture.peers.next_suspicion_end(fixture.now).expect("a suspicion");
    fixture.now = Instant::from_micros(end.as_micros() - 1);
    assert_ne!(fixture.partner(), partner);
    fixture.now = end;
    assert_eq!(fixture.partner(), partner);
}

#[test]
fn keys_and_quorums_have_their_own_routes() {
    let mut fixture = Fixture::new();
    let mut partners: Vec<_> = (0..20)
        .map(|number| {
            fixture.key = ObjectKey::from_names("carts", number.to_string()).expect("valid names");
            fixture.partner()
        })
        .collect();
    partners.sort();
    partners.dedup();
    assert_eq!(partners.len(), 2, "the keys are spread over both peers");
    fixture.quorum.r = Some(Level::All);
    assert_eq!(fixture.route().targets.initial.len(), 3);
}

#[test]
#[should_panic = "a kept route is stale"]
fn check_finds_route_of_old_view() {
    let mut fixture = Fixture::new();
    fixture.route();
    fixture.view.ring = Some(Arc::new(single_partition_ring(3, 2)));
    fixture.routes.check_invariants(&fixture.view, &fixture.peers, fixture.now);
}
