use std::time::Duration;

use stator_wire::secret::{ClientKey, Secret};

use super::*;
use crate::native::topology::tests::{node, object, topology};

struct Fixture {
    topology: Topology,
    pool: Pool,
    latencies: Latencies,
}

impl Fixture {
    fn new() -> Self {
        let pool = Pool::new(ClientKey::derive(&Secret::new(*b"")), None);
        Self { topology: topology(), pool, latencies: Latencies::default() }
    }

    fn order(&self, first: Option<NodeId>) -> Vec<NodeId> {
        let Self { topology, pool, latencies } = self;
        let ranker = Ranker { topology, pool, latencies };
        ranker.order(topology.preference(&object("carts", "k")), first)
    }

    fn set_latency(&self, node: NodeId, latency: Duration) {
        self.latencies.record_sample(node, latency);
    }
}

#[test]
fn primaries_come_first_sorted_by_latency() {
    let fixture = Fixture::new();
    for (number, millis) in [(3, 900), (1, 90), (5, 9), (2, 0), (4, 0)] {
        fixture.set_latency(node(number), Duration::from_millis(millis));
    }
    let order = fixture.order(None);
    assert_eq!(order[..3], [node(5), node(1), node(3)]);
    assert_eq!(order.len(), 5);
}

#[test]
fn unmeasured_node_comes_first() {
    let fixture = Fixture::new();
    fixture.set_latency(node(3), Duration::from_millis(1));
    fixture.set_latency(node(5), Duration::from_millis(1));
    assert_eq!(fixture.order(None)[0], node(1));
}

#[test]
fn write_prefers_last_reader() {
    let fixture = Fixture::new();
    fixture.set_latency(node(5), Duration::from_millis(20));
    assert_ne!(fixture.order(None)[0], node(5));
    let order = fixture.order(Some(node(5)));
    assert_eq!(order[0], node(5));
    assert_eq!(order.len(), 5);
    let order = fixture.order(Some(node(2)));
    assert_ne!(order[0], node(2), "it is no longer a replica");
}

#[test]
fn suspected_reader_is_last_primary() {
    let mut fixture = Fixture::new();
    for number in [1, 3] {
        fixture.set_latency(node(number), Duration::from_millis(5));
    }
    fixture.topology = topology().with_suspect(node(5));
    assert_eq!(fixture.order(Some(node(5)))[2], node(5));
}

#[test]
fn readers_are_remembered_by_key() {
    let readers = Readers::default();
    let (first, second) = (object("b", "one").token(), object("b", "other").token());
    readers.record(first, node(1));
    readers.record(second, node(2));
    assert_eq!((readers.get(first), readers.get(second)), (Some(node(1)), Some(node(2))));
    // A key that maps to the same slot is not mistaken for the cached one.
    let colliding = Token::new(first.get() ^ (1 << 100));
    assert_eq!(readers.get(colliding), None);
    readers.record(colliding, node(3));
    assert_eq!(readers.get(first), None);
}

#[test]
fn shuffle_permutes_all_nodes() {
    let Fixture { topology, pool, latencies } = &Fixture::new();
    let ranker = Ranker { topology, pool, latencies };
    let mut firsts = std::collections::BTreeSet::new();
    for _ in 0..500 {
        let order = ranker.shuffled();
        assert_eq!(order.iter().collect::<std::collections::BTreeSet<_>>().len(), 5);
        firsts.insert(order[0]);
    }
    assert_eq!(firsts.len(), 5);
}
