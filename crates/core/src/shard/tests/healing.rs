//! Damaged objects are healed only from owners that are in sync, and only from enough of them.

use std::sync::Arc;
use std::time::Duration;

use crate::encoded::EncodedState;
use crate::identity::{BootNumber, ClusterId, NodeId};
use crate::merkle::TreeSum;
use crate::object::ObjectKey;
use crate::object::context::{ContextKey, Sealer};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::message::{
    Completeness, ExchangeAnswer, ExchangeAsk, RequestId, ShardMessage,
};
use crate::protocol::store::disk::Disk;
use crate::random::Random;
use crate::repair::exchange::completeness;
use crate::repair::exchange::heal::Heal;
use crate::repair::exchange::tests::world::{node, object, written};
use crate::ring::tests::of_one_partition;
use crate::ring::view::View;
use crate::shard::{Shard, ShardConfig};
use crate::time::{Deadline, Now};
use crate::token::Partition;
use crate::turn::{Env, Event, TaskStep, Turn};

const ID: RequestId = RequestId::new(0, 77);
const PARTITION: Partition = Partition::new(0);

/// One node of three, and its messages.
struct Bench {
    now: Now,
    shard: Shard,
    disk: Disk,
    out: Effects,
}

impl Bench {
    fn new() -> Self {
        let view = View { ring: Some(Arc::new(of_one_partition(3, 3))), ..View::alone(node(1)) };
        let sealer = Sealer::new(ContextKey::derive(b"secret", ClusterId::new(1)), Vec::new());
        let config = ShardConfig::usual(node(1), sealer);
        let mut shard = Shard::new(config, Random::from_seed([1; 32]), Arc::new(view));
        shard.peers.link_up(node(2));
        shard.peers.link_up(node(3));
        Self { now: Now::default(), shard, disk: Disk::default(), out: Effects::new() }
    }

    fn step<T>(&mut self, take: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let env = &mut Env { now: self.now, store: &self.disk, out: &mut self.out };
        take(&mut self.shard.turn(env))
    }

    fn damage(&mut self) {
        self.shard.replica.pretend_damaged(&object("damaged"), &mut self.out);
    }

    fn set_aside(&self) -> usize {
        self.shard.replica.quarantined_count(PARTITION)
    }

    fn healable(&mut self) -> Vec<ObjectKey> {
        self.shard.replica.healable(PARTITION, self.now.instant).cloned().collect()
    }

    /// The owner to which the last request went, and the request's id.
    fn asked(&mut self) -> Option<(NodeId, RequestId)> {
        let asks = self.out.drain().filter_map(|effect| match effect {
            Effect::Send { to, message: ShardMessage::Exchange { request, .. } } => {
                Some((to, request))
            }
            _ => None,
        });
        asks.last()
    }

    /// Lets the owner that was asked answer with its data.
    fn answers(
        &mut self,
        heal: &mut Heal,
        state: &EncodedState,
        has: Completeness,
    ) -> TaskStep<u64> {
        let states = vec![(object("damaged"), state.clone())];
        self.says(heal, ExchangeAnswer::States { answered: 1, states }, has)
    }

    fn says(
        &mut self,
        heal: &mut Heal,
        answer: ExchangeAnswer,
        has: Completeness,
    ) -> TaskStep<u64> {
        let (from, request) = self.asked().expect("somebody was asked");
        let round = CollectRound::default();
        let message = ShardMessage::ExchangeAnswered { request, round, has, answer };
        self.step(|turn| heal.on(Event::Answered(from, message), turn))
    }
}

fn begin(bench: &mut Bench) -> Heal {
    bench.damage();
    assert_eq!(bench.healable(), [], "a coordinator may wait for other acknowledgements");
    bench.now.instant = bench.now.instant.after(Deadline::MAX_TIMEOUT);
    let objects = bench.healable();
    let heal = bench.step(|turn| Heal::begin(ID, PARTITION, objects, turn));
    heal.expect("two can be reached")
}

#[test]
fn what_two_owners_have_is_merged_and_the_object_is_whole_again() {
    let mut bench = Bench::new();
    let mut heal = begin(&mut bench);
    let (one, two) = (written(1, "one".into()), written(2, "two".into()));
    let step = bench.answers(&mut heal, &EncodedState::of(&one), Completeness::Whole);
    assert!(matches!(step, TaskStep::Waiting), "one is not enough");
    assert_eq!(bench.set_aside(), 1);
    let step = bench.answers(&mut heal, &EncodedState::of(&two), Completeness::Whole);
    assert!(matches!(step, TaskStep::Ended(1)));
    let healed = bench.step(|turn| turn.stored_state(&object("damaged")));
    assert_eq!(healed.expect("it can be read").0, Some(EncodedState::of(&one.merge(two))));
    assert_eq!(bench.set_aside(), 0);
    assert_eq!(bench.shard.counts.refilled_objects, 1);
}

/// An owner that has set the same object aside doesn't count either.
#[test]
fn an_owner_that_does_not_count_heals_nothing() {
    for has in [Completeness::Lost(BootNumber(2)), Completeness::Damaged] {
        let mut bench = Bench::new();
        let mut heal = begin(&mut bench);
        let state = EncodedState::of(&written(1, "one".into()));
        bench.answers(&mut heal, &state, has);
        let step = bench.answers(&mut heal, &state, Completeness::Whole);
        assert!(matches!(step, TaskStep::Ended(0)));
        assert_eq!(bench.set_aside(), 1);
    }
}

#[test]
fn who_has_set_an_object_aside_says_that_it_leaves_it_out() {
    let mut bench = Bench::new();
    bench.damage();
    let states = |name: &str| ExchangeAsk::States(vec![object(name).token()]);
    let said = |ask| completeness(&bench.shard.replica, PARTITION, &ask);
    assert_eq!(said(ExchangeAsk::Root(TreeSum::default())), Completeness::Damaged);
    assert_eq!(said(states("damaged")), Completeness::Damaged);
    assert_eq!(said(states("other")), Completeness::Whole);
}

#[test]
fn with_too_few_in_reach_nothing_begins() {
    let mut bench = Bench::new();
    bench.shard.peers.link_down(node(3));
    let objects = vec![object("damaged")];
    assert!(bench.step(|turn| Heal::begin(ID, PARTITION, objects, turn)).is_none());
}

#[test]
fn a_lost_connection_passes_the_question_on() {
    let mut bench = Bench::new();
    let mut heal = begin(&mut bench);
    let (first, _) = bench.asked().expect("somebody was asked");
    bench.step(|turn| heal.on(Event::LinkDown(first), turn));
    let (second, _) = bench.asked().expect("the next one is asked");
    assert_ne!(first, second);
}

#[test]
fn an_answer_to_more_than_was_asked_is_none_and_the_question_is_passed_on() {
    let mut bench = Bench::new();
    let mut heal = begin(&mut bench);
    let answer = ExchangeAnswer::States { answered: 2, states: Vec::new() };
    bench.says(&mut heal, answer, Completeness::Whole);
    assert!(bench.asked().is_some(), "the next one is asked");
    assert_eq!(bench.set_aside(), 1);
}

#[test]
fn an_owner_that_stays_silent_is_not_waited_for_any_longer() {
    let mut bench = Bench::new();
    let mut heal = begin(&mut bench);
    let (first, _) = bench.asked().expect("somebody was asked");
    bench.step(|turn| heal.on(Event::Deadline, turn));
    assert_eq!(bench.asked(), None, "it has time yet");
    bench.now.instant = bench.now.instant.after(Duration::from_hours(1));
    bench.step(|turn| heal.on(Event::Deadline, turn));
    let (second, _) = bench.asked().expect("the next one is asked");
    assert_ne!(first, second);
}

#[test]
fn owner_with_damage_on_an_earlier_page_does_not_count() {
    let mut bench = Bench::new();
    bench.shard.replica.pretend_damaged(&object("second"), &mut bench.out);
    let mut heal = begin(&mut bench);
    let mut completeness = Completeness::Damaged;
    let healed = loop {
        let page = ExchangeAnswer::States { answered: 1, states: Vec::new() };
        if let TaskStep::Ended(healed) = bench.says(&mut heal, page, completeness) {
            break healed;
        }
        completeness = Completeness::Whole;
    };
    assert_eq!((healed, bench.set_aside()), (0, 2));
}
