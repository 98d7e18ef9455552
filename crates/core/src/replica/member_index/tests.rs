use proptest::prelude::*;

use super::super::Write;
use super::super::tests::{Disk, WAITER, object, replica, write};
use super::*;
use crate::object::context::Context;
use crate::protocol::effect::Effects;
use crate::protocol::request::NewValue;
use crate::replica::ReplicaLimits;
use crate::time::WallTime;
use crate::types::{Change, Document, Edit, Update};

struct Board {
    replica: Replica,
    disk: Disk,
    head: ObjectKey,
    scores: BTreeMap<u16, i8>,
}

impl Board {
    fn with(members: u16) -> Self {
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
        let within = Some((Stamp::default(), Stamp::default().next()));
        let mut change = Change { within, ..Change::default() };
        if let Some(score) = score {
            change.push(None, &Update::Set(Document::Register(score.to_string().into())));
            self.scores.insert(member, score);
        } else {
            change.edits.push(Edit::Clear(None));
            self.scores.remove(&member);
        }
        let (key, mut out) =
            (self.head.of_member(Container::Sorted, &member.to_be_bytes()), Effects::new());
        let write = Write {
            value: NewValue::Typed(Box::new(change)),
            ..write(&key, "", Context::default(), 100)
        };
        self.replica
            .mint(WallTime::default(), write, WAITER, &self.disk, &mut out)
            .expect("minted");
        self.replica.synced(self.disk.carry_out(&mut out).expect("a batch"));
    }

    fn ask(&mut self, range: &ScoreRange, floor: Stamp) -> IndexAnswer {
        let query = IndexQuery {
            container: Container::Sorted,
            floor,
            width: 16,
            range: Some((range.clone(), 10)),
        };
        self.replica.query_members(&self.head, &query, &self.disk).expect("readable")
    }

    fn ready(&mut self, range: &ScoreRange) -> IndexPage {
        loop {
            match self.ask(range, Stamp::default()) {
                IndexAnswer::Building => {}
                IndexAnswer::Ready(page) => return page,
                IndexAnswer::Unavailable => panic!("it has room"),
            }
        }
    }

    fn expected(&self, range: &ScoreRange) -> Vec<Rank> {
        let rank = |(member, score): (&u16, &i8)| {
            (Score::of((*score).into()), Bytes::copy_from_slice(&member.to_be_bytes()))
        };
        range.select(self.scores.iter().map(rank).collect(), 10)
    }
}

#[test]
fn an_index_follows_writes_while_it_is_built_and_then_reads_no_rows() {
    let (mut board, top) =
        (Board::with(ReplicaLimits::DEFAULT.index_rows as u16 + 500), ScoreRange::all(true));
    assert_eq!(board.ask(&top, Stamp::default()), IndexAnswer::Building);
    (0..300).for_each(|member| board.set(member, (member % 2 == 0).then_some(127)));
    let page = board.ready(&top);
    assert_eq!((page.count, &page.members), (board.scores.len() as u64, &board.expected(&top)));

    board.disk.objects_read.set(0);
    assert_eq!(board.ready(&top), page);
    assert_eq!(board.disk.objects_read.get(), 0);
    board.replica.member_indexes.retain(|_| false);
    assert_eq!(board.ready(&top), page, "the same as a new index");
}

#[test]
fn a_delete_of_the_set_empties_its_index() {
    let (mut board, all) = (Board::with(200), ScoreRange::all(false));
    assert_eq!(board.ready(&all).count, 200);
    let after_delete = board.ask(&all, Stamp::default().next());
    assert!(
        matches!(after_delete, IndexAnswer::Ready(page) if page.count == 0 && page.members.is_empty())
    );
    assert_eq!(board.ask(&all, Stamp::default()), IndexAnswer::Unavailable);
}

#[test]
fn a_set_that_outgrows_the_memory_is_still_counted() {
    let (mut board, all) = (Board::with(200), ScoreRange::all(false));
    board.replica.member_indexes.max_bytes = Filter::MAX_BYTES + 210 * RANK_BYTES;
    board.ready(&all);
    (200..220).for_each(|member| board.set(member, Some(0)));
    assert_eq!(board.ask(&all, Stamp::default()), IndexAnswer::Unavailable);
    assert_eq!(board.replica.member_indexes.bytes, Filter::MAX_BYTES);
    assert_eq!(
        board.replica.member_indexes.indexes.values().map(|index| index.count).sum::<u64>(),
        220
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn a_range_has_the_members_that_a_sort_finds(
        (min, max, is_descending) in (-9..9_i8, -9..9_i8, any::<bool>()),
        after in prop::option::of((-9..9_i8, 0..200_u16)),
        writes in prop::collection::vec((0..200_u16, prop::option::of(-9..9_i8)), 0..60),
    ) {
        let mut range = ScoreRange::new(Bound::Included(min.into()), Bound::Excluded(max.into()), is_descending);
        range.after = after.map(|(score, member)| (Score::of(score.into()), Bytes::copy_from_slice(&member.to_be_bytes())));
        let mut board = Board::with(MIN_ROWS as u16);
        board.ready(&range);
        for (member, score) in writes {
            board.set(member, score);
        }
        prop_assert_eq!(board.ready(&range).members, board.expected(&range));
    }
}
