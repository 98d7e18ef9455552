//! Tests that the driver detects inconsistent bookkeeping on the next step.

use super::single_node::SingleNode;
use crate::protocol::effect::{DiskLevel, Input, Ticket};
use crate::protocol::message::RequestId;
use crate::replica::Waiter;

#[test]
#[should_panic(expected = "each waiter has a sync to come")]
fn waiter_for_synced_batch_is_detected() {
    let mut node = SingleNode::new(1, 1, |_| {});
    let commits = &mut node.driver.shard.shared.replica.commits;
    commits.wait(Ticket(1), Waiter::Coordinator(RequestId::new(0, 1)));
    node.step(Input::Disk(DiskLevel::Enough));
}
