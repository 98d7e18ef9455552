use super::super::tests::{Disk, ONE_PARTITION, WAITER, object, replica, write};
use super::super::{MintError, Write};
use super::*;
use crate::object::context::Context;
use crate::object::{Cell, Container};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effects;
use crate::protocol::request::{ListRequest, MemberListing, NewValue};
use crate::protocol::store::{Batch, Keyspace};
use crate::quorum::QuorumSettings;
use crate::replica::Replica;
use crate::token::Partition;
use crate::types::{Change, DEDUP_RETENTION, Edit, Seen};

/// A replica with a set of one member.
struct SetFixture {
    replica: Replica,
    disk: Disk,
    head: ObjectKey,
    member: ObjectKey,
}

impl SetFixture {
    fn new() -> Self {
        let head = object("carts", b"bob");
        let member = head.member_key(Container::Set, b"apple");
        let mut set = Self {
            replica: replica(1),
            disk: Disk::default(),
            head: head.clone(),
            member: member.clone(),
        };
        let write_cell =
            |cell| Change { edits: vec![Edit::Write(None, cell)], ..Change::default() };
        set.mint(&head, write_cell(Cell::Head(Container::Set)), false).expect("a head");
        let head_stamps = Some((Stamp::default(), set.state(&head).newest_stamp()));
        set.mint(&member, Change { head_stamps, ..write_cell(Cell::Member) }, false)
            .expect("a member");
        set
    }

    fn mint(
        &mut self,
        key: &ObjectKey,
        change: Change,
        is_read_stale: bool,
    ) -> Result<(), MintError> {
        let (value, mut out) = (NewValue::Typed(Box::new(change)), Effects::new());
        let write = Write { value, is_read_stale, ..write(key, "", Context::default(), 100) };
        self.replica.mint(WallTime::default(), write, WAITER, &self.disk, &mut out)?;
        self.replica.on_synced(self.disk.apply(&mut out).expect("a batch"));
        Ok(())
    }

    fn state(&self, key: &ObjectKey) -> ObjectState {
        let (_, state) =
            self.replica.rows(&self.disk).sole_object_at(key.token()).expect("the row is there");
        state.decode().expect("a state")
    }

    fn has_data(&mut self) -> bool {
        let (bucket, range) =
            (self.head.bucket(), StoreKey::range_after(ONE_PARTITION, Partition::new(0), None));
        let step = self.replica.inspect(
            bucket,
            &range,
            WallTime::default(),
            &self.disk,
            &mut Effects::new(),
        );
        step.expect("readable").has_data
    }

    fn can_list(&mut self) -> bool {
        let request = ListRequest {
            bucket: self.head.bucket().clone(),
            partition: Partition::new(0),
            after: None,
            limit: 10,
            quorum: QuorumSettings::default(),
            members: Some(MemberListing {
                region: None,
                key: self.head.key().clone(),
                round: CollectRound::default(),
                query: None,
            }),
        };
        self.replica.list(ONE_PARTITION, &request, &self.disk, &mut Effects::new()).is_ok()
    }
}

#[test]
fn deleted_head_outlives_its_members() {
    let mut set = SetFixture::new();
    let (head, member) = (set.head.clone(), set.member.clone());
    set.mint(&head, Change::delete(Seen::default()), false).expect("a delete");
    let later = WallTime::default().after(2 * DEDUP_RETENTION);
    let is_collectable =
        |key| set.replica.members(&set.disk).allows_collecting(key, &set.state(key), later);
    assert_eq!((is_collectable(&member), is_collectable(&head)), (true, false));
}

#[test]
fn damaged_member_fails_listing() {
    let mut set = SetFixture::new();
    assert!(set.can_list());
    set.disk.damaged.push(StoreKey::for_object(&set.member).as_bytes().clone());
    assert!(!set.can_list());
    set.disk.damaged.clear();
    set.replica.inject_damage(&set.member, &mut Effects::new());
    assert!(!set.can_list(), "a quarantined member also fails the listing");
}

#[test]
fn state_seen_at_earlier_round_is_rejected() {
    let mut set = SetFixture::new();
    let seen = Some(Seen { round: 0, generation: None, state: set.state(&set.head) });
    let collected = object("carts", b"collected");
    let change = Change {
        seen,
        edits: vec![Edit::Write(None, Cell::Head(Container::Set))],
        ..Change::default()
    };
    assert!(matches!(set.mint(&collected, change, true), Err(MintError::Outdated)));
}

#[test]
fn deleting_set_drops_lost_member() {
    let (mut set, mut out) = (SetFixture::new(), Effects::new());
    set.replica.quarantine.set_sole_owned([Partition::new(0)].into());
    set.replica.inject_damage(&set.member, &mut out);
    let seen = Context::from_state(&set.state(&set.head));
    for (context, is_lost) in [(Context::default(), true), (seen, false)] {
        let delete = Write { value: NewValue::Tombstone, ..write(&set.head, "", context, 100) };
        set.replica.mint(WallTime::default(), delete, WAITER, &set.disk, &mut out).expect("minted");
        assert_eq!(set.replica.is_lost(&set.member), is_lost);
    }
}

#[test]
fn inspection_finds_member_unless_deleted_by_head() {
    let mut set = SetFixture::new();
    assert!(set.has_data());
    let head = set.head.clone();
    set.mint(&head, Change::delete(Seen::default()), false).expect("a delete");
    assert!(!set.has_data());

    let mut without_head = Batch::new();
    without_head.delete(Keyspace::Objects, head.store_key().as_bytes().clone());
    set.disk.write_now(without_head);
    set.replica = replica(2);
    assert!(set.has_data(), "other replicas may have the head");
}
