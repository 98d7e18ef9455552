//! Requests and messages wait for the disk outside the shard's step.

use std::time::Duration;

use super::single_node::SingleNode;
use crate::identity::BootNumber;
use crate::protocol::effect::{Effect, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::probe::ProcessTime;
use crate::protocol::request::{
    ClientRequest, ClientRequestId, NewValue, Operation, Precedence, PutRequest, RequestError,
    Response,
};
use crate::quorum::QuorumSettings;
use crate::repair::exchange::tests::world::{node, object};
use crate::ring::RingVersion;
use crate::time::{Deadline, Stamp};

const TIMEOUT: Duration = Duration::from_secs(2);

fn cold_node() -> SingleNode {
    let mut node =
        SingleNode::new(1, 0, |config| (config.read_ahead, config.max_requests) = (true, 4));
    node.driver.disk.is_cold = true;
    node
}

fn put() -> Box<PutRequest> {
    let (value, quorum) = (NewValue::Tombstone, QuorumSettings::default());
    Box::new(PutRequest {
        key: object("key"),
        context: None,
        value,
        quorum,
        precedence: Precedence::Newest,
    })
}

fn request(node: &mut SingleNode, id: u64, operation: Operation) -> Vec<Effect> {
    let deadline = Deadline::after(node.now.instant, TIMEOUT);
    node.step(Input::Client(ClientRequest { id: ClientRequestId(id), operation, deadline }))
}

fn get() -> Operation {
    Operation::Get {
        key: object("key"),
        quorum: QuorumSettings::default(),
        with_context: false,
        members: None,
    }
}

fn warmed(effects: &[Effect]) -> Input {
    let id = effects.iter().find_map(|effect| match effect {
        Effect::Warm { id, .. } => Some(*id),
        _ => None,
    });
    Input::Warmed(id.expect("the input was parked"))
}

/// Steps an input, and those that it resumes.
fn step_all(node: &mut SingleNode, input: Input) -> Vec<Effect> {
    let mut effects = node.step(input);
    while let Some(resumed) = node.driver.shard.take_resumed() {
        effects.extend(node.step(resumed));
    }
    effects
}

fn refusal(effects: &[Effect]) -> Option<RequestError> {
    effects.iter().find_map(|effect| match effect {
        Effect::Reply { reply, .. } => reply.clone().err(),
        Effect::Send { message: ShardMessage::PutResponse { result, .. }, .. } => {
            result.clone().err()
        }
        _ => None,
    })
}

fn forwarded_put() -> Input {
    let (request, ring) = (RequestId::new(0, 7), RingVersion::NONE);
    let message = ShardMessage::ForwardPut {
        request,
        ring,
        body: put(),
        remaining: TIMEOUT,
        expires: None,
        clock: Stamp::default(),
    };
    Input::Peer { from: node(2), message }
}

#[test]
fn get_does_not_overtake_parked_put() {
    let mut node = cold_node();
    let done = warmed(&request(&mut node, 1, Operation::Put(put())));
    node.driver.disk.is_cold = false;
    assert!(request(&mut node, 2, get()).is_empty());
    assert_eq!(node.driver.shard.request_count(), 2);
    node.step(done);
    let order = std::iter::from_fn(|| match node.driver.shard.take_resumed()? {
        Input::Resumed(ref input) if let Input::Client(request) = &**input => Some(request.id.0),
        _ => None,
    });
    assert_eq!(order.collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn gets_that_resume_together_share_one_read() {
    let mut node = cold_node();
    let done = warmed(&request(&mut node, 1, get()));
    for (id, operation) in [(2, get()), (3, Operation::Put(put())), (4, get())] {
        assert!(request(&mut node, id, operation).is_empty());
    }
    let before = node.driver.disk.lookups.get();
    let is_unwritten = step_all(&mut node, done).into_iter().filter_map(|effect| match effect {
        Effect::Reply { reply: Ok(Response::Get(get)), .. } => Some(get.state.is_unwritten()),
        _ => None,
    });
    assert_eq!(is_unwritten.collect::<Vec<_>>(), [true, true, false]);
    assert_eq!(node.driver.disk.lookups.get() - before, 1);
    assert!(node.driver.shard.resumed_object.get().is_none(), "a later write would outdate it");
}

#[test]
fn put_that_expires_while_parked_never_runs() {
    for (is_forwarded, timer_fires) in [(false, true), (true, true), (true, false)] {
        let mut node = cold_node();
        let effects = if is_forwarded {
            node.step(forwarded_put())
        } else {
            request(&mut node, 1, Operation::Put(put()))
        };
        node.now.instant = node.now.instant.after(TIMEOUT);
        let mut inputs = vec![warmed(&effects)];
        inputs.extend(timer_fires.then_some(Input::Timer(Timer::Parked)));
        let first = step_all(&mut node, inputs.pop().expect("there is an input"));
        assert_eq!(refusal(&first), Some(RequestError::Expired));
        for input in inputs {
            step_all(&mut node, input);
        }
        assert_eq!((node.driver.shard.unsynced_count(), node.driver.shard.request_count()), (0, 0));
    }
}

#[test]
fn known_duplicate_is_not_parked() {
    let mut node = cold_node();
    let done = warmed(&node.step(forwarded_put()));
    node.now.instant = node.now.instant.after(TIMEOUT);
    step_all(&mut node, done);
    node.step(forwarded_put());
    assert_eq!(node.driver.shard.parked_count(), 0);
}

#[test]
fn parked_requests_count_against_the_limit() {
    let mut node = cold_node();
    let refusals: Vec<_> = (0..5).map(|id| refusal(&request(&mut node, id, get()))).collect();
    assert_eq!(refusals, [None, None, None, None, Some(RequestError::Overloaded)]);
    // `Expired` would make the sender treat this node as slow.
    let (request, ring) = (RequestId::new(0, 7), RingVersion::NONE);
    let (from, expires) = (self::node(2), Some(ProcessTime::default()));
    let message = ShardMessage::ForwardPut {
        request,
        ring,
        body: put(),
        remaining: TIMEOUT,
        expires,
        clock: Stamp::default(),
    };
    let effects = node.step(Input::Peer { from, message });
    assert_eq!(refusal(&effects), Some(RequestError::Overloaded));
    node.driver.shard.check_invariants();
}

#[test]
fn stalled_disk_silences_probes() {
    let mut node = cold_node();
    let is_answered = |fixture: &mut SingleNode| {
        let (request, mark) = (RequestId::new(0, 1), Mark::first(BootNumber(1)));
        let probe = Input::Peer {
            from: self::node(2),
            message: ShardMessage::Probe { request, shard: 0, mark },
        };
        fixture.step(probe).iter().any(|effect| matches!(effect, Effect::Send { .. }))
    };
    let done = warmed(&request(&mut node, 1, get()));
    assert!(is_answered(&mut node));
    node.now.instant = node.now.instant.after(TIMEOUT / 2);
    assert!(!is_answered(&mut node));
    step_all(&mut node, done);
    assert!(is_answered(&mut node));
}
