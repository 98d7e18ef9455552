//! Tests requests for a key that its three owners store as a legacy object.

use bytes::Bytes;

use crate::identity::NodeId;
use crate::object::legacy_tests::{NOW, legacy_object, values};
use crate::object::{ObjectState, StrongState, WriteId};
use crate::strong::{
    Acceptor, AcceptorAction, Change, Condition, EncodedStrong, LocalState, Outcome, PaxosResponse,
    Proposer, Refusal, Request, Step, Work, Write,
};
use crate::time::{Instant, Now};

struct Owners {
    stored: [StrongState; 3],
    /// Only the first `live_count` owners respond.
    live_count: usize,
    acceptors: [Acceptor; 3],
}

impl Owners {
    fn new(objects: [Option<ObjectState>; 3]) -> Self {
        let stored = objects.map(|object| object.map(StrongState::from_legacy).unwrap_or_default());
        let mut acceptors = <[Acceptor; 3]>::default();
        for acceptor in &mut acceptors {
            acceptor.raise_ceiling(1000);
        }
        Self { stored, live_count: 3, acceptors }
    }

    /// Creates owners where only the last one has the second sibling.
    fn divergent() -> Self {
        let tea = legacy_object(1, "tea", None);
        Self::new([Some(tea.clone()), Some(tea), Some(legacy_object(2, "milk", None))])
    }

    /// Executes a request with a new proposer on the first owner.
    fn run(&mut self, work: Work) -> Outcome {
        let nodes = [1, 2, 3].map(NodeId::new);
        let mut proposer = Proposer::new(nodes[0], vec![nodes.into_iter().collect()], 0);
        let (mut now, mut step) = (Now { instant: Instant::default(), wall: NOW }, Step::default());
        proposer.request(
            Request { id: 1, deadline: super::no_deadline(), work },
            7,
            now,
            &mut step,
        );
        while step.outcomes.is_empty() {
            let outgoing = std::mem::take(&mut step.outgoing);
            if outgoing.is_empty() {
                now.instant = proposer.next_timer().expect("a timer is set");
                assert!(now.instant < Instant::from_micros(1_000_000), "the proposer is stuck");
                proposer.on_timer(7, now, &mut step);
            }
            for (index, node) in nodes.into_iter().enumerate().take(self.live_count) {
                for message in outgoing.iter().filter(|message| message.to.contains(&node)) {
                    let stored = &mut self.stored[index];
                    let state = EncodedStrong::from_state(stored);
                    let held = LocalState { newest: state.clone(), durable: state };
                    let response = match self.acceptors[index].on_request(
                        &Bytes::new(),
                        &message.request,
                        &held,
                        0,
                    ) {
                        AcceptorAction::Respond(response) => response,
                        AcceptorAction::Write(state) => {
                            *stored = state.decode().expect("the encoding is canonical");
                            PaxosResponse::Accepted
                        }
                        _ => continue,
                    };
                    proposer.on_response(node, message.id, response, 7, now, &mut step);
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
    Write {
        id,
        has_client_id: false,
        keeps_expiry: false,
        requested_at: NOW,
        may_be_applied: false,
        condition,
        fence: None,
        change,
    }
}

#[test]
fn read_merges_all_owners_without_writing() {
    let mut owners = Owners::divergent();
    let before = owners.stored.clone();
    owners.live_count = 2;
    assert_eq!(values(&owners.read()), ["tea"]);
    owners.live_count = 3;
    assert_eq!(values(&owners.read()), ["tea", "milk"]);
    assert_eq!(owners.stored, before);
}

#[test]
fn expired_value_does_not_delete_sibling_on_down_owner() {
    let mut owners = Owners::new([
        Some(legacy_object(2, "milk", Some(1))),
        None,
        Some(legacy_object(1, "tea", None)),
    ]);
    owners.live_count = 2;
    assert_eq!(owners.read().visible_version(), 0);
    owners.live_count = 3;
    assert_eq!(values(&owners.read()), ["tea"]);
}

#[test]
fn conditional_write_must_cover_all_siblings() {
    let mut owners = Owners::divergent();
    let delete = |version| Work::Write(write(Condition::version(version), Change::Delete));
    owners.live_count = 2;
    let partial_version = owners.read().version;
    owners.live_count = 3;
    assert!(matches!(owners.run(delete(partial_version)), Outcome::Refused(Refusal::Condition, _)));
    let full_version = owners.read().version;
    assert!(
        matches!(owners.run(delete(full_version)), Outcome::Done(state) if state.version > full_version)
    );
    assert!(values(&owners.read()).is_empty());
}

#[test]
fn majority_can_replace_legacy_object() {
    let mut owners = Owners::divergent();
    owners.live_count = 2;
    let outcome = owners.run(Work::Write(write(Condition::Exists, Change::Delete)));
    assert!(matches!(outcome, Outcome::Done(_)));
}

#[test]
fn recorded_refusal_keeps_all_siblings() {
    for (condition, change) in [
        (Condition::absent(), Change::Delete),
        (Condition::Equals("milk".into()), Change::Delete),
        (Condition::None, Change::Append("s".into())),
        (Condition::None, Change::Expire(None)),
    ] {
        let mut owners = Owners::divergent();
        let version = owners.read().version;
        let retry = Write { may_be_applied: true, ..write(condition, change) };
        assert!(matches!(owners.run(Work::Write(retry)), Outcome::Refused(..)));
        let state = owners.read();
        assert_eq!(values(&state), ["tea", "milk"]);
        assert_eq!((state.version, state.recent.len()), (version, 1));
    }
}

#[test]
fn add_is_refused_with_siblings() {
    let mut owners =
        Owners::new([Some(legacy_object(1, "4", None)), Some(legacy_object(2, "5", None)), None]);
    let add = write(Condition::None, Change::Add { delta: 1, expires_at: None });
    assert!(matches!(owners.run(Work::Write(add)), Outcome::Refused(Refusal::NotANumber, _)));
}
