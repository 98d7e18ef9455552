use bytes::Bytes;

use super::super::Write;
use super::super::tests::{Disk, WAITER, object, replica_with_cache, write};
use super::*;
use crate::object::context::Context;
use crate::object::{Amount, Cell, ConflictRule, Container, Metadata, Sibling, Value};
use crate::protocol::request::NewValue;
use crate::time::EXPIRY_GRACE;
use crate::types::{Change, Document, Edit, Seen, Update};

const WHOLE: Partition = Partition::new(0);
const EXPIRY: WallTime = WallTime::from_millis(10_000);

struct Node {
    replica: Replica,
    disk: Disk,
}

impl Node {
    fn new(seed: u8) -> Self {
        Self { replica: replica_with_cache(seed, 1 << 20), disk: Disk::default() }
    }

    fn sync(&mut self, out: &mut Effects) {
        if let Some(ticket) = self.disk.carry_out(out) {
            self.replica.synced(ticket);
        }
    }

    fn mint(&mut self, key: &ObjectKey, value: NewValue, wall: WallTime) {
        let (rule, mut out) = (ConflictRule::LastWriteWins, Effects::new());
        let write = Write { value, rule, ..write(key, "", Context::default(), 100) };
        self.replica.mint(wall, write, WAITER, &self.disk, &mut out).expect("minted");
        self.sync(&mut out);
    }

    fn put(&mut self, key: &ObjectKey, text: &'static str, expires_at: Option<WallTime>) {
        let value = Value {
            bytes: Bytes::from(text),
            metadata: Metadata { expires_at, ..Metadata::default() },
        };
        self.mint(key, NewValue::Value(value), WallTime::default());
    }

    fn change(&mut self, key: &ObjectKey, change: Change, wall: WallTime) {
        self.mint(key, NewValue::Typed(Box::new(change)), wall);
    }

    fn merge(&mut self, key: &ObjectKey, state: &ObjectState) {
        let (state, mut out) = (EncodedState::of(state), Effects::new());
        self.replica.merge(key, &state, WAITER, &self.disk, &mut out).expect("merged");
        self.sync(&mut out);
    }

    fn state(&self, key: &ObjectKey) -> ObjectState {
        self.replica.alone_at(key.token(), &self.disk).expect("stored").1.decode().expect("a state")
    }

    /// Runs a pass at this time after [`EXPIRY`].
    fn expire(&mut self, after: Duration, may_strip: bool) -> Expired {
        let (now, mut out) = (EXPIRY.after(after).before(EXPIRY_GRACE), Effects::new());
        self.replica.begin_pass(Chore::Expire, WHOLE, now);
        let expired =
            self.replica.expire((|_: &ObjectKey| now, may_strip), &[WHOLE], &self.disk, &mut out);
        self.sync(&mut out);
        expired
    }

    /// Stores a map with one field, and returns the field's row.
    fn put_map(&mut self, head: &ObjectKey, expires_at: Option<WallTime>) -> ObjectKey {
        let with = |cell| Change { edits: vec![Edit::Write(None, cell)], ..Change::default() };
        self.change(
            head,
            Change { expires_at, ..with(Cell::Head(Container::Map)) },
            WallTime::default(),
        );
        let within = Some((Stamp::default(), self.state(head).newest_stamp()));
        let field = head.of_member(Container::Map, b"field");
        self.change(
            &field,
            Change { within, ..with(Cell::Register("large".into())) },
            WallTime::default(),
        );
        field
    }
}

#[test]
fn an_expired_value_loses_its_bytes_without_a_scrub_and_other_rows_are_not_read() {
    let (mut node, session, cart) = (Node::new(1), object("b", b"session"), object("b", b"cart"));
    node.put(&session, "secret", Some(EXPIRY));
    node.put(&cart, "apple", None);
    let before = node.state(&session);
    assert_eq!(node.expire(EXPIRY_GRACE / 2, true).bytes, 0, "another clock may be behind");
    assert_eq!(node.expire(EXPIRY_GRACE, true).bytes, before.encode().len() as u64);

    let after = node.state(&session);
    assert_eq!(after.without_contents(), before.without_contents());
    assert!(after.siblings().iter().all(Sibling::is_stripped));
    assert_eq!(
        after.count_shown(WallTime::default()).values,
        0,
        "on no clock is it an empty value"
    );
    assert_eq!(ObjectState::values_in(&after.encode()), Ok(0));
    assert_eq!(node.expire(Duration::from_hours(1), true).bytes, 0);
}

#[test]
fn a_replica_whose_clock_was_ahead_gets_its_value_back() {
    let (mut node, key) = (Node::new(1), object("b", b"session"));
    node.put(&key, "secret", Some(EXPIRY));
    let whole = node.state(&key);
    node.merge(&key, &whole.clone().stripped());
    assert_eq!(node.state(&key), whole, "a stripped copy replaces nothing");
    node.expire(EXPIRY_GRACE, true);
    assert_ne!(node.state(&key), whole);
    node.merge(&key, &whole);
    assert_eq!(node.state(&key), whole);
}

#[test]
fn beside_an_older_release_a_value_is_stripped_only_later() {
    let (mut node, key) = (Node::new(1), object("b", b"session"));
    node.put(&key, "secret", Some(EXPIRY));
    node.expire(EXPIRY_GRACE, false);
    assert!(node.state(&key).has_values());
    node.expire(2 * EXPIRY_GRACE + RETRY_AFTER, true);
    assert!(!node.state(&key).has_values());
}

/// Otherwise the other replica's copy would become the counter's base, and the increment would expire with it.
#[test]
fn an_increment_after_a_value_was_stripped_outranks_its_other_copies() {
    let (mut node, key) = (Node::new(1), object("b", b"hits"));
    node.put(&key, "5", Some(EXPIRY));
    let (whole, now) = (node.state(&key), EXPIRY.after(EXPIRY_GRACE));
    node.expire(EXPIRY_GRACE, true);
    let mut change = Change { seen: Some(Seen::default()), ..Change::default() };
    change.push(None, &Update::add(Amount::from(1)));
    node.change(&key, change, now);
    node.merge(&key, &whole);
    assert_eq!(Head::of(&node.state(&key)).live(now), Some(&Document::Counter(1.into())));
}

#[test]
fn the_members_of_a_deleted_map_lose_their_bytes() {
    let (mut node, head) = (Node::new(1), object("b", b"map"));
    let field = node.put_map(&head, None);
    node.expire(EXPIRY_GRACE, true);
    assert!(node.state(&field).has_values());
    node.put(&head, "replaced by a string", None);
    node.expire(EXPIRY_GRACE, true);
    assert_eq!(node.state(&field).entries(), []);
}

#[test]
fn an_expired_map_keeps_its_members_until_a_round_gives_it_a_floor() {
    let (mut node, head) = (Node::new(1), object("b", b"map"));
    let field = node.put_map(&head, Some(EXPIRY));
    let (hour, mut out) = (Duration::from_hours(1), Effects::new());
    node.replica.mark_partition(Chore::Collect, WHOLE, EXPIRY);
    node.replica.begin_pass(Chore::Collect, WHOLE, EXPIRY);
    let found = node.replica.candidates(EXPIRY.after(hour), WHOLE, &node.disk).found;
    assert_eq!(found.iter().map(|it| it.token).collect::<Vec<_>>(), [head.token()]);
    let early = EXPIRY.before(Duration::from_millis(1));
    for (safe_time, leads, is_kept) in
        [(early, true, true), (EXPIRY.after(hour), false, true), (EXPIRY.after(hour), true, false)]
    {
        node.replica.drop_collected(
            safe_time,
            (WHOLE, leads),
            &found,
            &[].into(),
            &node.disk,
            &mut out,
        );
        node.sync(&mut out);
        node.expire(hour, true);
        assert_eq!([&head, &field].map(|key| node.state(key).has_values()), [is_kept; 2]);
    }
}
