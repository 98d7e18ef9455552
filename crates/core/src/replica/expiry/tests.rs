use bytes::Bytes;

use super::super::Write;
use super::super::tests::{Disk, WAITER, object, replica_with_cache, write};
use super::*;
use crate::object::context::Context;
use crate::object::{Amount, Cell, ConflictRule, Container, Metadata, Sibling, Value};
use crate::protocol::effect::Effects;
use crate::protocol::request::NewValue;
use crate::replica::Replica;
use crate::replica::garbage::Decision;
use crate::time::EXPIRY_GRACE;
use crate::types::{Change, Document, Edit, Seen, Update};

const PARTITION: Partition = Partition::new(0);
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
        if let Some(ticket) = self.disk.apply(out) {
            self.replica.on_synced(ticket);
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
        let (state, mut out) = (EncodedState::from_state(state), Effects::new());
        self.replica.merge(key, &state, WAITER, &self.disk, &mut out).expect("merged");
        self.sync(&mut out);
    }

    fn state(&self, key: &ObjectKey) -> ObjectState {
        self.replica
            .rows(&self.disk)
            .sole_object_at(key.token())
            .expect("stored")
            .1
            .decode()
            .expect("a state")
    }

    /// Runs an expiry pass at [`EXPIRY`] plus `after`.
    fn expire(&mut self, after: Duration) -> ExpiryOutcome {
        let (now, mut out) = (EXPIRY.after(after).before(EXPIRY_GRACE), Effects::new());
        self.replica.expiry.start_pass(PARTITION, now);
        let outcome = self.replica.expire(
            |_: &ObjectKey| now,
            DiskLevel::Enough,
            &[PARTITION],
            &self.disk,
            &mut out,
        );
        self.sync(&mut out);
        outcome
    }

    /// Stores a map with one field, and returns the field's row.
    fn put_map(&mut self, head: &ObjectKey, expires_at: Option<WallTime>) -> ObjectKey {
        let write_cell =
            |cell| Change { edits: vec![Edit::Write(None, cell)], ..Change::default() };
        self.change(
            head,
            Change { expires_at, ..write_cell(Cell::Head(Container::Map)) },
            WallTime::default(),
        );
        let head_stamps = Some((Stamp::default(), self.state(head).newest_stamp()));
        let field = head.member_key(Container::Map, b"field");
        self.change(
            &field,
            Change { head_stamps, ..write_cell(Cell::Register("large".into())) },
            WallTime::default(),
        );
        field
    }
}

#[test]
fn expiry_strips_value_without_reading_other_rows() {
    let (mut node, session, cart) = (Node::new(1), object("b", b"session"), object("b", b"cart"));
    node.put(&session, "secret", Some(EXPIRY));
    node.put(&cart, "apple", None);
    let before = node.state(&session);
    assert_eq!(node.expire(EXPIRY_GRACE / 2).bytes, 0, "another clock may be behind");
    assert_eq!(node.expire(EXPIRY_GRACE).bytes, before.encode().len() as u64);

    let after = node.state(&session);
    assert_eq!(after.without_contents(), before.without_contents());
    assert!(after.siblings().iter().all(Sibling::is_stripped));
    assert_eq!(
        after.count_visible(WallTime::default()).values,
        0,
        "a stripped value must never appear as an empty value"
    );
    assert_eq!(ObjectState::count_encoded_values(&after.encode()), Ok(0));
    assert_eq!(node.expire(Duration::from_hours(1)).bytes, 0);
}

#[test]
fn merge_restores_prematurely_stripped_value() {
    let (mut node, key) = (Node::new(1), object("b", b"session"));
    node.put(&key, "secret", Some(EXPIRY));
    let original = node.state(&key);
    node.merge(&key, &original.clone().stripped());
    assert_eq!(node.state(&key), original, "a stripped copy replaces nothing");
    node.expire(EXPIRY_GRACE);
    assert_ne!(node.state(&key), original);
    node.merge(&key, &original);
    assert_eq!(node.state(&key), original);
}

/// If an unstripped copy survived the merge, it would become the counter's base and the increment would
/// expire with it.
#[test]
fn increment_after_strip_supersedes_unstripped_copies() {
    let (mut node, key) = (Node::new(1), object("b", b"hits"));
    node.put(&key, "5", Some(EXPIRY));
    let (original, now) = (node.state(&key), EXPIRY.after(EXPIRY_GRACE));
    node.expire(EXPIRY_GRACE);
    let seen = Some(Seen { state: node.state(&key), ..Seen::default() });
    let mut change = Change { seen, ..Change::default() };
    change.push(None, &Update::add(Amount::from(1)));
    node.change(&key, change, now);
    node.merge(&key, &original);
    assert_eq!(Head::from_state(&node.state(&key)).live(now), Some(&Document::Counter(1.into())));
}

#[test]
fn deleted_map_members_are_stripped() {
    let (mut node, head) = (Node::new(1), object("b", b"map"));
    let field = node.put_map(&head, None);
    node.expire(EXPIRY_GRACE);
    assert!(node.state(&field).has_values());
    node.put(&head, "replaced by a string", None);
    node.expire(EXPIRY_GRACE);
    assert_eq!(node.state(&field).entries(), []);
}

#[test]
fn expired_map_keeps_members_until_round_sets_floor() {
    let (mut node, head) = (Node::new(1), object("b", b"map"));
    let field = node.put_map(&head, Some(EXPIRY));
    let (hour, mut out) = (Duration::from_hours(1), Effects::new());
    node.replica.collector.mark_partition(PARTITION, EXPIRY);
    node.replica.collector.start_pass(PARTITION, EXPIRY);
    let candidates = node.replica.find_candidates(EXPIRY.after(hour), PARTITION, &node.disk).items;
    assert_eq!(
        candidates.iter().map(|candidate| candidate.token).collect::<Vec<_>>(),
        [head.token()]
    );
    let early = EXPIRY.before(Duration::from_millis(1));
    for (safe_time, is_leader, is_kept) in
        [(early, true, true), (EXPIRY.after(hour), false, true), (EXPIRY.after(hour), true, false)]
    {
        node.replica.drop_collected(
            safe_time,
            Decision { partition: PARTITION, is_leader, candidates: &candidates, live: &[].into() },
            &node.disk,
            &mut out,
        );
        node.sync(&mut out);
        node.expire(hour);
        assert_eq!([&head, &field].map(|key| node.state(key).has_values()), [is_kept; 2]);
    }
}
