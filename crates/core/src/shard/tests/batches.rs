//! Inputs that share a step.

use std::collections::VecDeque;
use std::time::Duration;

use super::single_node::SingleNode;
use crate::admission::MIN_LARGE_BYTES;
use crate::object::{Metadata, Value};
use crate::protocol::effect::{Effect, Effects, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::request::{
    ClientRequest, ClientRequestId, NewValue, Operation, Precedence, PutRequest,
};
use crate::quorum::QuorumSettings;
use crate::repair::exchange::tests::world::object;
use crate::shard::LargeRead;
use crate::time::{Deadline, Instant};

fn request(id: u64, operation: Operation) -> Input {
    let deadline = Deadline::after(Instant::default(), Duration::from_secs(10));
    Input::Client(ClientRequest { id: ClientRequestId(id), operation, deadline })
}

fn put(id: u64, key: &str, bytes: usize) -> Input {
    let put = PutRequest {
        key: object(key),
        context: None,
        value: NewValue::Value(Value {
            bytes: vec![7; bytes].into(),
            metadata: Metadata::default(),
        }),
        quorum: QuorumSettings::default(),
        precedence: Precedence::Newest,
    };
    request(id, Operation::Put(Box::new(put)))
}

fn get(id: u64, key: &str) -> Input {
    let quorum = QuorumSettings::default();
    request(id, Operation::Get { key: object(key), quorum, with_context: true, members: None })
}

fn new_node() -> SingleNode {
    SingleNode::new(1, 3, |_| {})
}

fn step_batch(
    node: &mut SingleNode,
    inputs: &mut VecDeque<Input>,
) -> (Vec<Effect>, Option<LargeRead>) {
    let mut out = Effects::new();
    let large_read = node.driver.shard.step_batch(node.now, inputs, &node.driver.disk, &mut out);
    (out.drain().collect(), large_read)
}

#[test]
fn batch_has_effects_of_single_steps() {
    let inputs =
        [put(1, "a", 9), get(2, "a"), put(3, "a", 5), get(4, "0"), get(5, "a"), get(6, "b")];
    let mut single = new_node();
    let mut expected = Effects::new();
    for input in inputs.clone() {
        single.driver.bare_step(single.now, input, &mut expected);
    }
    let (effects, _) = step_batch(&mut new_node(), &mut inputs.into());
    assert_eq!(effects.iter().filter(|effect| matches!(effect, Effect::Reply { .. })).count(), 4);
    assert_eq!(format!("{effects:?}"), format!("{:?}", expected.as_slice()));
}

#[test]
fn batch_ends_before_input_that_is_not_routine() {
    let mut inputs = [get(1, "a"), Input::Timer(Timer::Tick), get(2, "a")].into();
    step_batch(&mut new_node(), &mut inputs);
    assert!(matches!(inputs.make_contiguous(), [Input::Timer(_), Input::Client(_)]));
}

#[test]
fn batch_ends_after_large_read() {
    let mut node = new_node();
    let mut out = Effects::new();
    node.driver.bare_step(node.now, put(1, "large", MIN_LARGE_BYTES), &mut out);
    let ticket = node.driver.disk.apply(&mut out).expect("one batch");
    node.step(Input::Synced(ticket, Mark::default()));
    let mut inputs = [get(2, "0"), get(3, "large"), get(4, "large")].into();
    let (_, large_read) = step_batch(&mut node, &mut inputs);
    assert_eq!(large_read.map(|read| read.request), Some(ClientRequestId(3)));
    assert_eq!(inputs.len(), 1);
}
