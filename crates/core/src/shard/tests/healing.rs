//! Tests that healing a damaged object requires responses from enough in-sync owners.

use std::sync::Arc;
use std::time::Duration;

use crate::driver::Driver;
use crate::encoded::EncodedState;
use crate::identity::{BootNumber, NodeId};
use crate::merkle::TreeSum;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, RequestId, ShardMessage,
};
use crate::repair::exchange::completeness;
use crate::repair::exchange::heal::Heal;
use crate::repair::exchange::tests::world::{node, object, state_with_write};
use crate::ring::tests::single_partition_ring;
use crate::ring::view::View;
use crate::step::{Env, Event, StepContext, TaskStep};
use crate::time::{Deadline, Now};
use crate::token::Partition;

const ID: RequestId = RequestId::new(0, 77);
const PARTITION: Partition = Partition::new(0);

/// One node of a three-node cluster, and its outgoing effects.
struct Fixture {
    now: Now,
    driver: Driver,
    out: Effects,
}

impl Fixture {
    fn new() -> Self {
        let view =
            View { ring: Some(Arc::new(single_partition_ring(3, 3))), ..View::alone(node(1)) };
        let (mut driver, now) = (Driver::new(view, |_| {}), Now::default());
        for peer in [node(2), node(3)] {
            driver.shard.shared.peers.link_up(peer);
        }
        Self { now, driver, out: Effects::new() }
    }

    fn step<T>(&mut self, action: impl FnOnce(&mut StepContext<'_>) -> T) -> T {
        let env = &mut Env { now: self.now, store: &self.driver.disk, out: &mut self.out };
        let result = action(&mut self.driver.shard.shared.context(env));
        self.driver.check_invariants();
        result
    }

    fn damage(&mut self) {
        self.driver.shard.shared.replica.inject_damage(&object("damaged"), &mut self.out);
    }

    fn quarantined_count(&self) -> usize {
        self.driver.shard.shared.replica.quarantine.count(PARTITION)
    }

    fn healable(&mut self) -> Vec<ObjectKey> {
        self.driver
            .shard
            .shared
            .replica
            .quarantine
            .healable(PARTITION, self.now.instant)
            .cloned()
            .collect()
    }

    /// The target and id of the last request.
    fn last_request(&mut self) -> Option<(NodeId, RequestId)> {
        let requests = self.out.drain().filter_map(|effect| match effect {
            Effect::Send { to, message: ShardMessage::Exchange { request, .. } } => {
                Some((to, request))
            }
            _ => None,
        });
        requests.last()
    }

    /// Responds to the last request with `state`.
    fn respond_with_state(
        &mut self,
        heal: &mut Heal,
        state: &EncodedState,
        completeness: Completeness,
    ) -> TaskStep<u64> {
        let states = vec![(object("damaged"), state.clone())];
        self.respond(heal, ExchangeResponse::States { token_count: 1, states }, completeness)
    }

    fn respond(
        &mut self,
        heal: &mut Heal,
        response: ExchangeResponse,
        completeness: Completeness,
    ) -> TaskStep<u64> {
        let (from, request) = self.last_request().expect("a request was sent");
        let round = CollectRound::default();
        let message = ShardMessage::ExchangeResponse { request, round, completeness, response };
        self.step(|cx| heal.on_event(Event::Response(from, message), cx))
    }
}

fn start_heal(fixture: &mut Fixture) -> Heal {
    fixture.damage();
    assert_eq!(fixture.healable(), [], "a coordinator may wait for other acknowledgements");
    fixture.now.instant = fixture.now.instant.after(Deadline::MAX_TIMEOUT);
    let objects = fixture.healable();
    let heal = fixture.step(|cx| Heal::start(ID, PARTITION, objects, cx));
    heal.expect("two can be reached")
}

#[test]
fn heal_merges_states_of_both_owners() {
    let mut fixture = Fixture::new();
    let mut heal = start_heal(&mut fixture);
    let (first, second) = (state_with_write(1, "one".into()), state_with_write(2, "two".into()));
    let step = fixture.respond_with_state(
        &mut heal,
        &EncodedState::from_state(&first),
        Completeness::Complete,
    );
    assert!(matches!(step, TaskStep::Waiting), "one is not enough");
    assert_eq!(fixture.quarantined_count(), 1);
    let step = fixture.respond_with_state(
        &mut heal,
        &EncodedState::from_state(&second),
        Completeness::Complete,
    );
    assert!(matches!(step, TaskStep::Finished(1)));
    let healed = fixture.step(|cx| cx.stored_state(&object("damaged")));
    assert_eq!(
        healed.expect("it can be read").0,
        Some(EncodedState::from_state(&first.merge(second)))
    );
    assert_eq!(fixture.quarantined_count(), 0);
    assert_eq!(fixture.driver.shard.shared.counts.refilled_objects, 1);
}

/// An owner doesn't count towards healing if it has lost its store or quarantined the same object.
#[test]
fn incomplete_owner_prevents_healing() {
    for completeness in [Completeness::Lost(BootNumber(2)), Completeness::Damaged] {
        let mut fixture = Fixture::new();
        let mut heal = start_heal(&mut fixture);
        let state = EncodedState::from_state(&state_with_write(1, "one".into()));
        let mut step = fixture.respond_with_state(&mut heal, &state, completeness);
        if matches!(step, TaskStep::Waiting) {
            step = fixture.respond_with_state(&mut heal, &state, Completeness::Complete);
        }
        assert!(matches!(step, TaskStep::Finished(0)));
        assert_eq!(fixture.quarantined_count(), 1);
    }
}

#[test]
fn quarantine_is_reported_as_damaged() {
    let mut fixture = Fixture::new();
    fixture.damage();
    let states = |name: &str| ExchangeRequest::States(vec![object(name).token()]);
    let completeness_for =
        |request| completeness(&fixture.driver.shard.shared.replica, PARTITION, &request);
    assert_eq!(completeness_for(ExchangeRequest::Root(TreeSum::default())), Completeness::Damaged);
    assert_eq!(completeness_for(states("damaged")), Completeness::Damaged);
    assert_eq!(completeness_for(states("other")), Completeness::Complete);
}

#[test]
fn heal_requires_enough_reachable_owners() {
    let mut fixture = Fixture::new();
    fixture.driver.shard.shared.peers.link_down(node(3));
    let objects = vec![object("damaged")];
    assert!(fixture.step(|cx| Heal::start(ID, PARTITION, objects, cx)).is_none());
}

#[test]
fn link_down_tries_next_owner() {
    let mut fixture = Fixture::new();
    let mut heal = start_heal(&mut fixture);
    let (first, _) = fixture.last_request().expect("a request was sent");
    fixture.step(|cx| heal.on_event(Event::LinkDown(first), cx));
    let (second, _) = fixture.last_request().expect("the next owner is tried");
    assert_ne!(first, second);
}

#[test]
fn invalid_response_tries_next_owner() {
    let mut fixture = Fixture::new();
    let mut heal = start_heal(&mut fixture);
    let response = ExchangeResponse::States { token_count: 2, states: Vec::new() };
    fixture.respond(&mut heal, response, Completeness::Complete);
    assert!(fixture.last_request().is_some(), "the next owner is tried");
    assert_eq!(fixture.quarantined_count(), 1);
}

#[test]
fn timeout_tries_next_owner() {
    let mut fixture = Fixture::new();
    let mut heal = start_heal(&mut fixture);
    let (first, _) = fixture.last_request().expect("a request was sent");
    fixture.step(|cx| heal.on_event(Event::Deadline, cx));
    assert_eq!(fixture.last_request(), None, "the request has not timed out yet");
    fixture.now.instant = fixture.now.instant.after(Duration::from_hours(1));
    fixture.step(|cx| heal.on_event(Event::Deadline, cx));
    let (second, _) = fixture.last_request().expect("the next owner is tried");
    assert_ne!(first, second);
}

#[test]
fn object_damaged_on_two_owners_stays_quarantined_while_others_heal() {
    let mut fixture = Fixture::new();
    fixture.driver.shard.shared.replica.inject_damage(&object("second"), &mut fixture.out);
    let mut heal = start_heal(&mut fixture);
    // The first owner has lost the first token, which is requested with the batch and then alone.
    let mut damaged = [Completeness::Damaged; 2].into_iter();
    let healed = loop {
        let completeness = damaged.next().unwrap_or(Completeness::Complete);
        let page = ExchangeResponse::States { token_count: 1, states: Vec::new() };
        if let TaskStep::Finished(healed) = fixture.respond(&mut heal, page, completeness) {
            break healed;
        }
    };
    assert_eq!((healed, fixture.quarantined_count()), (1, 1));
    let first = object("damaged").token().min(object("second").token());
    assert!(fixture.driver.shard.shared.replica.quarantine.contains_token(first));
    assert_eq!(fixture.healable(), [], "it is postponed");
}
