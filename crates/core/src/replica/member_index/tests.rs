use std::ops::Bound;

use proptest::prelude::*;

use super::super::Write;
use super::super::tests::{Disk, WAITER, object, replica, write};
use super::*;
use crate::object::context::Context;
use crate::protocol::effect::Effects;
use crate::protocol::request::NewValue;
use crate::replica::quarantine::Quarantine;
use crate::replica::{Replica, ReplicaLimits};
use crate::time::WallTime;
use crate::types::{Change, Document, Edit, Update};
use crate::types::{Positions, ScoreRange};

struct Leaderboard {
    replica: Replica,
    disk: Disk,
    head: ObjectKey,
    scores: BTreeMap<u16, i8>,
}

impl Leaderboard {
    fn with_members(members: u16) -> Self {
        let mut board = Self {
            replica: replica(1),
            disk: Disk::default(),
            head: object("b", b"board"),
            scores: BTreeMap::new(),
        };
        (0..members).for_each(|member| board.set(member, Some(member as i8)));
        board
    }

    fn set(&mut self, member: u16, score: Option<i8>) {
        let head_stamps = Some((Stamp::default(), Stamp::default().next()));
        let mut change = Change { head_stamps, ..Change::default() };
        if let Some(score) = score {
            change.push(None, &Update::Set(Document::Register(score.to_string().into())));
            self.scores.insert(member, score);
        } else {
            change.edits.push(Edit::Clear(None));
            self.scores.remove(&member);
        }
        let (key, mut out) =
            (self.head.member_key(Container::Sorted, &member.to_be_bytes()), Effects::new());
        let write = Write {
            value: NewValue::Typed(Box::new(change)),
            ..write(&key, "", Context::default(), 100)
        };
        self.replica
            .mint(WallTime::default(), write, WAITER, &self.disk, &mut out)
            .expect("minted");
        self.replica.on_synced(self.disk.apply(&mut out).expect("a batch"));
    }

    fn query(&mut self, range: &ScoreRange, floor: Stamp) -> IndexResponse {
        let query = IndexQuery {
            container: Container::Sorted,
            floor,
            width: 16,
            range: Some((range.clone(), 10)),
            positions: Some(Positions::ALL),
        };
        self.replica.check_invariants();
        let Replica { member_indexes, buffer, limits, now, .. } = &mut self.replica;
        member_indexes
            .query(
                &self.head,
                &query,
                &Rows::new(buffer, &Quarantine::default(), &self.disk),
                limits,
                now.instant,
            )
            .expect("readable")
    }

    fn query_until_ready(&mut self, range: &ScoreRange) -> IndexPage {
        loop {
            match self.query(range, Stamp::default()) {
                IndexResponse::Building => {}
                IndexResponse::Ready(page) => return page,
                IndexResponse::Unavailable => panic!("the index should fit in memory"),
            }
        }
    }

    fn expected(&self, range: &ScoreRange) -> Vec<Rank> {
        let rank = |(member, score): (&u16, &i8)| {
            (Score::new((*score).into()), Bytes::copy_from_slice(&member.to_be_bytes()))
        };
        range.select(self.scores.iter().map(rank).collect(), 10)
    }
}

#[test]
fn index_tracks_writes_during_build_then_avoids_reads() {
    let (mut board, top) = (
        Leaderboard::with_members(ReplicaLimits::DEFAULT.index_rows as u16 + 500),
        ScoreRange::all(true),
    );
    assert_eq!(board.query(&top, Stamp::default()), IndexResponse::Building);
    (0..300).for_each(|member| board.set(member, (member % 2 == 0).then_some(127)));
    let page = board.query_until_ready(&top);
    assert_eq!((page.count, &page.members), (board.scores.len() as u64, &board.expected(&top)));

    board.disk.objects_read.set(0);
    assert_eq!(board.query_until_ready(&top), page);
    assert_eq!(board.disk.objects_read.get(), 0);
    board.replica.member_indexes.retain(|_| false);
    assert_eq!(board.query_until_ready(&top), page, "the same as a new index");
}

#[test]
fn deleting_set_empties_index() {
    let (mut board, all) = (Leaderboard::with_members(200), ScoreRange::all(false));
    assert_eq!(board.query_until_ready(&all).count, 200);
    let after_delete = board.query(&all, Stamp::default().next());
    assert!(
        matches!(after_delete, IndexResponse::Ready(page) if page.count == 0 && page.members.is_empty())
    );
    assert_eq!(board.query(&all, Stamp::default()), IndexResponse::Unavailable);
}

#[test]
fn oversized_set_is_still_counted() {
    let (mut board, all) = (Leaderboard::with_members(200), ScoreRange::all(false));
    board.replica.member_indexes.max_bytes = Filter::MAX_BYTES + 210 * RANK_BYTES;
    board.query_until_ready(&all);
    (200..220).for_each(|member| board.set(member, Some(0)));
    assert_eq!(board.query(&all, Stamp::default()), IndexResponse::Unavailable);
    assert_eq!(board.replica.member_indexes.bytes, Filter::MAX_BYTES);
    assert_eq!(
        board.replica.member_indexes.indexes.values().map(|index| index.count).sum::<u64>(),
        220
    );
}

#[test]
fn index_in_use_is_not_evicted() {
    let members = ReplicaLimits::DEFAULT.index_rows as u16 + 500;
    let (mut board, all) = (Leaderboard::with_members(members), ScoreRange::all(false));
    let (first, second) = (board.head.clone(), object("b", b"other"));
    board.head = second.clone();
    (0..members).for_each(|member| board.set(member, Some(member as i8)));
    board.replica.member_indexes.max_bytes =
        Filter::MAX_BYTES + usize::from(members) * (RANK_BYTES + 2);
    let mut query = |head: &ObjectKey, now| {
        (board.head, board.replica.now.instant) = (head.clone(), Instant::default().after(now));
        board.query(&all, Stamp::default())
    };
    assert_eq!(query(&first, Duration::ZERO), IndexResponse::Building);
    assert_eq!(query(&second, Duration::ZERO), IndexResponse::Unavailable);
    assert!(matches!(query(&first, Duration::ZERO), IndexResponse::Ready(_)));
    assert_eq!(query(&second, IN_USE_TIME), IndexResponse::Building);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn range_query_matches_sorted_model(
        (min, max, is_descending) in (-9..9_i8, -9..9_i8, any::<bool>()),
        after in prop::option::of((-9..9_i8, 0..200_u16)),
        writes in prop::collection::vec((0..200_u16, prop::option::of(-9..9_i8)), 0..900),
    ) {
        let mut range = ScoreRange::new(Bound::Included(min.into()), Bound::Excluded(max.into()), is_descending);
        range.after = after.map(|(score, member)| (Score::new(score.into()), Bytes::copy_from_slice(&member.to_be_bytes())));
        let mut board = Leaderboard::with_members(MIN_ROWS as u16);
        board.query_until_ready(&range);
        for (member, score) in writes {
            board.set(member, score);
        }
        if let Some(member) = board.expected(&range).pop().filter(|_| min % 2 == 0) {
            range.after = Some(member);
        }
        let page = board.query_until_ready(&range);
        prop_assert_eq!(page.members, board.expected(&range));
        let ranks = board.scores.iter().map(|(member, score)| (Score::new((*score).into()), member.to_be_bytes().to_vec().into()));
        prop_assert_eq!(page.range_count, Some(ranks.filter(|rank| range.contains(rank)).count() as u64));
    }
}
