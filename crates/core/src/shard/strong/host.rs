//! The interface through which strong keys access their shard.

use crate::identity::NodeId;
use crate::protocol::mark::Mark;
use crate::protocol::message::RequestId;
use crate::replica::duty::Duty;
use crate::ring::view::View;
use crate::shard::shared::Shared;
use crate::shard::tasks::Tasks;
use crate::shard::witness::Witness;
use crate::step::{Env, Event, Phase, StepContext};
use crate::time::Now;
use crate::token::Partition;

/// The parts of a shard that [`super::StrongKeys`] borrows for one step.
///
/// A plain [`StepContext`] is not enough: a task is notified of a decided key mid-step, and may then finish
/// and start other tasks.
pub(in crate::shard) struct Host<'a, 'env> {
    shared: &'a mut Shared,
    witness: &'a mut Witness,
    tasks: &'a mut Tasks,
    env: &'a mut Env<'env>,
}

impl<'a, 'env> Host<'a, 'env> {
    pub(in crate::shard) const fn new(
        shared: &'a mut Shared,
        witness: &'a mut Witness,
        tasks: &'a mut Tasks,
        env: &'a mut Env<'env>,
    ) -> Self {
        Self { shared, witness, tasks, env }
    }

    pub(super) fn cx(&mut self) -> StepContext<'_> {
        self.shared.context(self.env)
    }

    pub(super) const fn now(&self) -> Now {
        self.env.now
    }

    pub(super) fn view(&self) -> &View {
        &self.shared.view
    }

    /// The index of the shard within its node.
    pub(super) const fn shard_index(&self) -> u8 {
        self.shared.slot.index
    }

    /// Whether this node may act as an acceptor for a partition.
    pub(super) fn can_vote(&self, partition: Partition) -> bool {
        let Shared { phase, view, .. } = &*self.shared;
        *phase == Phase::Running
            && self.witness.is_open()
            && view.is_replica(partition)
            && !view.dead.contains(&view.me)
            && self.shared.may_serve(Duty::Votes, partition)
    }

    /// This store's mark, to include in a response to a peer (rule 19).
    pub(super) fn mark_for(&mut self, peer: NodeId) -> Mark {
        self.witness.mark_for(self.env.now.instant, peer)
    }

    /// Passes an event to a task that is waiting on a key, unless the task has ended.
    pub(super) fn notify_task(&mut self, task: RequestId, event: Event) {
        self.tasks.step(task, event, &mut self.shared.context(self.env));
    }
}
