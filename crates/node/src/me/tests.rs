use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::ring::transfer::Transition;
use stator_core::ring::view::Suspicion;
use stator_core::ring::{Member, Ring, Weight};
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
        cluster: OnceLock::new(),
        view: ArcSwap::from_pointee(View::alone(node)),
        is_restricted: false.into(),
        apart: Apart::default(),
        failure: Failure::none(),
        watchdog: Watchdog::new(2),
        shutdown: Shutdown::new(),
        clients: ClientListener::default(),
        traces: Traces::default(),
        met: Mutex::default(),
        refused_since: Mutex::default(),
        strangers: Strangers::default(),
    }
}

pub(crate) fn member(name: &str) -> Member {
    Member { name: name.to_owned(), zone: "z".to_owned(), weight: Weight::DEFAULT }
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

fn peer() -> Hello {
    me(PEER, b"").hello(Lane::Membership)
}

#[test]
fn shards_share_a_limit_on_memory_and_none_gets_too_little() {
    let share = |shards| Me { shards, ..me(ME, b"") }.share_of(4 * LEAST_SHARE);
    assert_eq!(share(1), 4 * LEAST_SHARE);
    assert_eq!(share(2), 2 * LEAST_SHARE);
    assert_eq!(share(64), LEAST_SHARE);
}

#[test]
fn a_peer_of_no_cluster_or_of_the_same_is_welcome() {
    let me = me(ME, b"");
    assert_eq!(me.judge(&peer()), Ok(()));
    me.cluster.set(ClusterId::new(7)).expect("unset");
    assert_eq!(me.judge(&peer()), Ok(()));
    assert_eq!(me.judge(&Hello { cluster: Some(ClusterId::new(7)), ..peer() }), Ok(()));
}

#[test]
fn a_peer_of_another_cluster_is_refused_with_both_ids_and_the_way_out() {
    let me = me(ME, b"");
    me.cluster.set(ClusterId::new(7)).expect("unset");
    let theirs = ClusterId::new(8);
    let refusal = me.judge(&Hello { cluster: Some(theirs), ..peer() }).expect_err("foreign");
    assert_eq!(refusal.code, RefusalCode::ForeignCluster);
    assert!(refusal.text.contains(&theirs.to_string()), "{}", refusal.text);
    assert!(refusal.text.contains(&ClusterId::new(7).to_string()), "{}", refusal.text);
    assert!(refusal.text.contains("an empty data directory"), "{}", refusal.text);
}

#[test]
fn a_removed_node_is_refused() {
    let me = me(ME, b"");
    let mut ring = ring(ME);
    ring.removed.insert(PEER);
    me.view.store(Arc::new(View { ring: Some(Arc::new(ring)), ..View::alone(ME) }));
    let refusal = me.judge(&peer()).expect_err("removed");
    assert_eq!(refusal.code, RefusalCode::Removed);
    assert!(refusal.text.contains("removed"), "{}", refusal.text);
}

#[test]
fn a_node_that_has_just_left_is_welcome() {
    let me = me(ME, b"");
    let (mut left, mut ring) = (ring(PEER), ring(ME));
    left.members.insert(ME, member("n2"));
    ring.version = left.version.next();
    ring.removed.insert(PEER);
    let (left, ring) = (Arc::new(left), Arc::new(ring));
    let change = Transition::new(left, Arc::clone(&ring)).expect("its owner changes");
    let show = |transition: Option<&Transition>, dead: &[NodeId]| {
        let transition = transition.cloned().map(Arc::new);
        let dead = Arc::new(dead.iter().copied().collect());
        me.view.store(Arc::new(View {
            ring: Some(Arc::clone(&ring)),
            transition,
            dead,
            ..View::alone(ME)
        }));
    };
    show(Some(&change), &[]);
    assert_eq!(me.judge(&peer()), Ok(()));
    show(Some(&change), &[PEER]);
    assert!(me.judge(&peer()).is_err(), "nobody waits for it any more");
    show(None, &[]);
    assert!(me.judge(&peer()).is_err(), "another ring has followed");
}

#[test]
fn a_node_knows_itself_from_a_copy_of_itself() {
    let me = me(ME, b"");
    assert!(me.is_me(&me.hello(Lane::Membership)));
    assert!(!me.is_me(&Hello { nonce: BootNonce(99), ..me.hello(Lane::Membership) }));
}

#[test]
fn an_older_start_or_another_process_of_the_same_start_is_refused() {
    let me = me(ME, b"");
    let start = |boot, nonce| Hello { boot: BootNumber(boot), nonce: BootNonce(nonce), ..peer() };
    me.remember(&start(5, 50));
    me.remember(&start(4, 40));
    assert_eq!(me.judge(&start(5, 50)), Ok(()), "the same process");
    assert_eq!(me.judge(&start(6, 60)), Ok(()), "a later start");
    for other in [start(5, 51), start(4, 40)] {
        let refusal = me.judge(&other).expect_err("a copy");
        assert_eq!(refusal.code, RefusalCode::Identity);
        assert!(refusal.text.contains("copy"), "{}", refusal.text);
    }
    me.remember(&start(6, 60));
    assert!(me.judge(&start(5, 50)).is_err(), "a later start was met");
}

#[test]
fn a_later_start_is_refused_while_an_earlier_one_is_up() {
    let me = me(ME, b"");
    let start = |boot| Hello { boot: BootNumber(boot), nonce: BootNonce(boot), ..peer() };
    me.remember(&start(5));
    assert_eq!(me.judge(&start(6)), Ok(()), "there is no connection to the earlier one");
    let contact = me.contact(&start(5)).expect("it was met");
    let refusal = me.judge(&start(6)).expect_err("a copy");
    assert_eq!(refusal.code, RefusalCode::StillUp);
    assert!(refusal.text.contains("copy"), "{}", refusal.text);
    let suspected = Arc::new(BTreeMap::from([(PEER, Suspicion::Down)]));
    me.view.store(Arc::new(View { suspected, ..View::alone(ME) }));
    assert_eq!(me.judge(&start(6)), Ok(()), "its machine is gone, and the connection hangs");
    me.view.store(Arc::new(View::alone(ME)));
    drop(contact);
    assert_eq!(me.judge(&start(6)), Ok(()), "the connection has ended");

    let copy = Hello { node: ME, boot: BootNumber(2), nonce: BootNonce(9), ..peer() };
    assert_eq!(me.judge(&copy).expect_err("a copy").code, RefusalCode::StillUp);
}
