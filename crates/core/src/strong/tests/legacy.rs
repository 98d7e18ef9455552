//! Requests for a key that its three owners store as a legacy object.

use bytes::Bytes;

use crate::identity::NodeId;
use crate::object::legacy_tests::{NOW, values, written};
use crate::object::{ObjectState, StrongState, WriteId};
use crate::strong::{
    Acceptor, Answer, Change, Condition, EncodedStrong, Held, Outcome, Proposer, Refusal, Request,
    Step, Verdict, Work, Write,
};
use crate::time::{Instant, Now};

struct Owners {
    stored: [StrongState; 3],
    /// How many owners answer, from the first on.
    up: usize,
    acceptors: [Acceptor; 3],
}

impl Owners {
    fn with(objects: [Option<ObjectState>; 3]) -> Self {
        let stored = objects.map(|it| it.map(StrongState::of_legacy).unwrap_or_default());
        let mut acceptors = <[Acceptor; 3]>::default();
        for acceptor in &mut acceptors {
            acceptor.raised(1000);
        }
        Self { stored, up: 3, acceptors }
    }

    /// Only the last owner has the second sibling.
    fn differing() -> Self {
        let tea = written(1, "tea", None);
        Self::with([Some(tea.clone()), Some(tea), Some(written(2, "milk", None))])
    }

    /// Has a new proposer at the first owner carry out a request.
    fn run(&mut self, work: Work) -> Outcome {
        let nodes = [1, 2, 3].map(NodeId::new);
        let mut proposer = Proposer::new(nodes[0], vec![nodes.into_iter().collect()], 0);
        let (mut now, mut step) = (Now { instant: Instant::default(), wall: NOW }, Step::default());
        proposer.request(Request { number: 1, deadline: super::never(), work }, 7, now, &mut step);
        while step.outcomes.is_empty() {
            let asks = std::mem::take(&mut step.asks);
            if asks.is_empty() {
                now.instant = proposer.next_timer().expect("it waits for something");
                assert!(now.instant < Instant::from_micros(1_000_000), "it gets no further");
                proposer.on_timer(7, now, &mut step);
            }
            for (place, node) in nodes.into_iter().enumerate().take(self.up) {
                for ask in asks.iter().filter(|ask| ask.to.contains(&node)) {
                    let stored = &mut self.stored[place];
                    let state = EncodedStrong::of(stored);
                    let held = Held { newest: state.clone(), durable: state };
                    let answer =
                        match self.acceptors[place].on(&Bytes::new(), &ask.question, &held, 0) {
                            Verdict::Answer(answer) => answer,
                            Verdict::Write(state) => {
                                *stored = state.decode().expect("it is canonical");
                                Answer::Accepted
                            }
                            _ => continue,
                        };
                    proposer.answer(node, (ask.number, answer), 7, now, &mut step);
                }
            }
        }
        step.outcomes.remove(0).1
    }

    fn read(&mut self) -> StrongState {
        let Outcome::Done(state) = self.run(Work::Read) else { panic!("a read has failed") };
        state
    }
}

fn write(condition: Condition, change: Change) -> Write {
    let id = WriteId(1 << 64);
    Write { id, is_named: false, asked: NOW, may_be_done: false, condition, fence: None, change }
}

#[test]
fn a_read_merges_all_owners_and_writes_nothing() {
    let mut owners = Owners::differing();
    let before = owners.stored.clone();
    owners.up = 2;
    assert_eq!(values(&owners.read()), ["tea"]);
    owners.up = 3;
    assert_eq!(values(&owners.read()), ["tea", "milk"]);
    assert_eq!(owners.stored, before);
}

#[test]
fn an_expired_value_does_not_delete_that_of_an_absent_owner() {
    let mut owners =
        Owners::with([Some(written(2, "milk", Some(1))), None, Some(written(1, "tea", None))]);
    owners.up = 2;
    assert_eq!(owners.read().shown_version(), 0);
    owners.up = 3;
    assert_eq!(values(&owners.read()), ["tea"]);
}

#[test]
fn a_write_replaces_siblings_only_if_its_condition_has_seen_all() {
    let mut owners = Owners::differing();
    let delete = |seen| Work::Write(write(Condition::version(seen), Change::Delete));
    owners.up = 2;
    let partial = owners.read().version;
    owners.up = 3;
    assert!(matches!(owners.run(delete(partial)), Outcome::Refused(Refusal::Condition, _)));
    let whole = owners.read().version;
    assert!(matches!(owners.run(delete(whole)), Outcome::Done(state) if state.version > whole));
    assert!(values(&owners.read()).is_empty());
}

#[test]
fn a_majority_can_replace_a_legacy_object() {
    let mut owners = Owners::differing();
    owners.up = 2;
    let outcome = owners.run(Work::Write(write(Condition::Exists, Change::Delete)));
    assert!(matches!(outcome, Outcome::Done(_)));
}

#[test]
fn refused_writes_keep_all_siblings_also_if_they_are_remembered() {
    for (condition, change) in [
        (Condition::absent(), Change::Delete),
        (Condition::Equals("milk".into()), Change::Delete),
        (Condition::None, Change::Append("s".into())),
        (Condition::None, Change::Expire(None)),
    ] {
        let mut owners = Owners::differing();
        let version = owners.read().version;
        let repeated = Write { may_be_done: true, ..write(condition, change) };
        assert!(matches!(owners.run(Work::Write(repeated)), Outcome::Refused(..)));
        let state = owners.read();
        assert_eq!(values(&state), ["tea", "milk"]);
        assert_eq!((state.version, state.recent.len()), (version, 1));
    }
}

#[test]
fn nothing_is_added_to_one_of_several_numbers() {
    let mut owners = Owners::with([Some(written(1, "4", None)), Some(written(2, "5", None)), None]);
    let add = write(Condition::None, Change::Add { number: 1, expires_at: None });
    assert!(matches!(owners.run(Work::Write(add)), Outcome::Refused(Refusal::NotANumber, _)));
}
