use bytes::Bytes;
use stator_core::object::Key;

use super::*;
use crate::fake;

pub(crate) fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

pub(crate) fn object(bucket: &str, key: &str) -> ObjectKey {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let bucket = BucketName::new(bytes(bucket)).expect("a name");
    ObjectKey::new(bucket, Key::new(bytes(key)).expect("a name"))
}

/// A five-node topology whose only partition is owned by nodes 3, 1 and 5.
pub(crate) fn topology() -> Topology {
    let ring = fake::ring(4, &[1, 2, 3, 4, 5].map(node), vec![node(3), node(1), node(5)]);
    let addresses =
        |number: u64| NodeAddresses { native: format!("n{number}:1"), http: String::new() };
    Topology {
        ring: Some(ring),
        nodes: (1..=5).map(|number| (node(number), addresses(number))).collect(),
        suspected: BTreeSet::new(),
        replicas: BTreeMap::from([(object("two", "k").bucket().clone(), 2)]),
    }
}

#[test]
fn preference_lists_primaries_first_without_duplicates() {
    let Preference { primaries, others } = topology().preference(&object("carts", "k"));
    assert_eq!(primaries, [node(3), node(1), node(5)]);
    let mut sorted = others.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, [node(2), node(4)]);
}

#[test]
fn bucket_may_have_fewer_replicas() {
    let Preference { primaries, others } = topology().preference(&object("two", "k"));
    assert_eq!(primaries, [node(3), node(1)]);
    assert_eq!(others.len(), 3);
}

#[test]
fn nodes_without_address_are_skipped() {
    let mut topology = topology();
    topology.nodes.remove(&node(1));
    topology.nodes.remove(&node(2));
    let Preference { primaries, others } = topology.preference(&object("carts", "k"));
    assert_eq!((primaries, others), (vec![node(3), node(5)], vec![node(4)]));
}

#[test]
fn all_nodes_are_candidates_without_ring() {
    let topology = Topology { ring: None, ..topology() };
    let Preference { primaries, others } = topology.preference(&object("carts", "k"));
    assert_eq!((primaries.len(), others.len()), (0, 5));
    assert_eq!(topology.version(), RingVersion(0));
}
