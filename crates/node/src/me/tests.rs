use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::ring::transfer::Transition;
use stator_core::ring::view::Suspicion;
use stator_core::ring::{Member, RegionId, Ring, Weight};
use stator_core::token::PartitionCount;
use stator_wire::secret::Secret;

use super::*;

const ME: NodeId = NodeId::new(1);
const PEER: NodeId = NodeId::new(2);

pub(crate) fn me(node: NodeId, secret: &[u8]) -> Me {
    Me {
        node,
        name: format!("n{}", node.get()),
        boot: BootNumber(1),
        nonce: BootNonce(node.get()),
        shards: 2,
        keyring: Keyring::new(&Secret::new(secret), &[]),
        clock: Clock::start(),
        resolver: Resolver::default(),
        cluster: OnceLock::new(),
        view: ArcSwap::from_pointee(View::alone(node)),
        is_restricted: false.into(),
        has_left: false.into(),
        join_status: JoinStatus::default(),
        failure: Failure::new(),
        watchdog: Watchdog::new(2),
        peer_contact: PeerContact::default(),
        reader_slots: crate::reader_slots::ReaderSlots::default(),
        shutdown: Shutdown::new(),
        clients: ClientListener::default(),
        traces: Traces::default(),
        known_peers: Mutex::default(),
        refused_since: Mutex::default(),
        secret_mismatch: SecretMismatch::default(),
        turns: crate::turns::Turns::default(),
    }
}

pub(crate) fn member(name: &str) -> Member {
    Member {
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    }
}

pub(crate) fn key(name: &str) -> ObjectKey {
    let bucket = BucketName::new(Bytes::from_static(b"b")).expect("a name");
    ObjectKey::new(bucket, Key::new(Bytes::copy_from_slice(name.as_bytes())).expect("a name"))
}

/// The ring of a new cluster with one partition, whose only member is `n1`.
pub(crate) fn ring(node: NodeId) -> Ring {
    let partitions = PartitionCount::new(1).expect("a power of two");
    Ring::bootstrap(ClusterId::new(7), partitions, 3, node, member("n1"))
}

fn peer_hello() -> Hello {
    me(PEER, b"").hello(Lane::Membership)
}

#[test]
fn per_shard_limit_divides_with_minimum() {
    let share = |shards| Me { shards, ..me(ME, b"") }.per_shard_limit(4 * MIN_SHARE_BYTES);
    assert_eq!(share(1), 4 * MIN_SHARE_BYTES);
    assert_eq!(share(2), 2 * MIN_SHARE_BYTES);
    assert_eq!(share(64), MIN_SHARE_BYTES);
}

#[test]
fn accepts_peer_of_same_or_no_cluster() {
    let me = me(ME, b"");
    assert_eq!(me.check_peer(&peer_hello()), Ok(()));
    me.cluster.set(ClusterId::new(7)).expect("unset");
    assert_eq!(me.check_peer(&peer_hello()), Ok(()));
    assert_eq!(me.check_peer(&Hello { cluster: Some(ClusterId::new(7)), ..peer_hello() }), Ok(()));
}

#[test]
fn foreign_cluster_refusal_has_both_ids_and_remedy() {
    let me = me(ME, b"");
    me.cluster.set(ClusterId::new(7)).expect("unset");
    let foreign_cluster = ClusterId::new(8);
    let refusal = me
        .check_peer(&Hello { cluster: Some(foreign_cluster), ..peer_hello() })
        .expect_err("foreign");
    assert_eq!(refusal.code, RefusalCode::ForeignCluster);
    assert!(refusal.text.contains(&foreign_cluster.to_string()), "{}", refusal.text);
    assert!(refusal.text.contains(&ClusterId::new(7).to_string()), "{}", refusal.text);
    assert!(refusal.text.contains("an empty data directory"), "{}", refusal.text);
}

#[test]
fn refuses_removed_node() {
    let me = me(ME, b"");
    let mut ring = ring(ME);
    ring.removed.insert(PEER);
    me.view.store(Arc::new(View { ring: Some(Arc::new(ring)), ..View::alone(ME) }));
    let refusal = me.check_peer(&peer_hello()).expect_err("removed");
    assert_eq!(refusal.code, RefusalCode::Removed);
    assert!(refusal.text.contains("removed"), "{}", refusal.text);
}

#[test]
fn accepts_node_that_just_left() {
    let me = me(ME, b"");
    let (mut old_ring, mut ring) = (ring(PEER), ring(ME));
    old_ring.members.insert(ME, member("n2"));
    ring.version = old_ring.version.next();
    ring.removed.insert(PEER);
    let (old_ring, ring) = (Arc::new(old_ring), Arc::new(ring));
    let change = Transition::new(old_ring, Arc::clone(&ring)).expect("its owner changes");
    let set_view = |transition: Option<&Transition>, dead: &[NodeId]| {
        let transition = transition.cloned().map(Arc::new);
        let dead = Arc::new(dead.iter().copied().collect());
        me.view.store(Arc::new(View {
            ring: Some(Arc::clone(&ring)),
            transition,
            dead,
            ..View::alone(ME)
        }));
    };
    set_view(Some(&change), &[]);
    assert_eq!(me.check_peer(&peer_hello()), Ok(()));
    set_view(Some(&change), &[PEER]);
    assert!(me.check_peer(&peer_hello()).is_err(), "it was declared dead");
    set_view(None, &[]);
    assert!(me.check_peer(&peer_hello()).is_err(), "another ring has followed");
}

#[test]
fn is_me_distinguishes_copy_by_nonce() {
    let me = me(ME, b"");
    assert!(me.is_me(&me.hello(Lane::Membership)));
    assert!(!me.is_me(&Hello { nonce: BootNonce(99), ..me.hello(Lane::Membership) }));
}

#[test]
fn refuses_older_or_duplicate_boot() {
    let me = me(ME, b"");
    let hello =
        |boot, nonce| Hello { boot: BootNumber(boot), nonce: BootNonce(nonce), ..peer_hello() };
    me.record_peer(&hello(5, 50));
    me.record_peer(&hello(4, 40));
    assert_eq!(me.check_peer(&hello(5, 50)), Ok(()), "the same process");
    assert_eq!(me.check_peer(&hello(6, 60)), Ok(()), "a later start");
    for other in [hello(5, 51), hello(4, 40)] {
        let refusal = me.check_peer(&other).expect_err("a copy");
        assert_eq!(refusal.code, RefusalCode::Identity);
        assert!(refusal.text.contains("copy"), "{}", refusal.text);
    }
    me.record_peer(&hello(6, 60));
    assert!(me.check_peer(&hello(5, 50)).is_err(), "a later boot is known");
}

#[test]
fn refuses_new_boot_while_previous_is_up() {
    let me = me(ME, b"");
    let hello = |boot| Hello { boot: BootNumber(boot), nonce: BootNonce(boot), ..peer_hello() };
    me.record_peer(&hello(5));
    assert_eq!(me.check_peer(&hello(6)), Ok(()), "there is no connection to the earlier one");
    let token = me.liveness_token(&hello(5)).expect("a known peer");
    let refusal = me.check_peer(&hello(6)).expect_err("a copy");
    assert_eq!(refusal.code, RefusalCode::StillUp);
    assert!(refusal.text.contains("copy"), "{}", refusal.text);
    let suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Down)]));
    me.view.store(Arc::new(View { suspected, ..View::alone(ME) }));
    assert_eq!(me.check_peer(&hello(6)), Ok(()), "its machine is gone, and the connection hangs");
    me.view.store(Arc::new(View::alone(ME)));
    drop(token);
    assert_eq!(me.check_peer(&hello(6)), Ok(()), "the connection has ended");

    let copy = Hello { node: ME, boot: BootNumber(2), nonce: BootNonce(9), ..peer_hello() };
    assert_eq!(me.check_peer(&copy).expect_err("a copy").code, RefusalCode::StillUp);
}
