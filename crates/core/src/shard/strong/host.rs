//! The interface through which strong keys access their shard.

use super::StrongKeys;
use crate::identity::NodeId;
use crate::protocol::mark::Mark;
use crate::protocol::message::RequestId;
use crate::ring::view::View;
use crate::shard::{Phase, Shard};
use crate::step::{Env, Event, StepContext};
use crate::time::Now;
use crate::token::Partition;

/// The rest of the shard, for one step of [`StrongKeys`].
///
/// A plain [`StepContext`] is not enough: a task is notified of a decided key mid-step, and may then finish
/// and start other tasks.
pub(in crate::shard) struct Host<'a, 'env> {
    shard: &'a mut Shard,
    env: &'a mut Env<'env>,
}

impl<'env> Host<'_, 'env> {
    /// Takes the strong keys out of their shard for one step.
    pub(in crate::shard) fn run(
        shard: &mut Shard,
        env: &mut Env<'env>,
        step: impl FnOnce(&mut StrongKeys, &mut Host<'_, 'env>),
    ) {
        let mut strong = shard.strong.take().expect("tasks queue their keys, so steps never nest");
        step(&mut strong, &mut Host { shard, env });
        shard.strong = Some(strong);
    }

    pub(super) fn cx(&mut self) -> StepContext<'_> {
        self.shard.step_context(self.env)
    }

    pub(super) const fn now(&self) -> Now {
        self.env.now
    }

    pub(super) fn view(&self) -> &View {
        &self.shard.view
    }

    /// The index of the shard within its node.
    pub(super) const fn shard_index(&self) -> u8 {
        self.shard.config.shard
    }

    /// Whether this node may act as an acceptor for a partition.
    pub(super) fn can_vote(&self, partition: Partition) -> bool {
        let Shard { phase, witness, view, readable, replica, .. } = &*self.shard;
        *phase == Phase::Running
            && witness.is_open()
            && view.is_replica(partition)
            && !view.dead.contains(&view.me)
            && !readable.is_lost(partition)
            && replica.rounds.is_known(partition)
    }

    /// This store's mark, to include in a response to a peer (rule 19).
    pub(super) fn mark_for(&mut self, peer: NodeId) -> Mark {
        self.shard.witness.mark_for(self.env.now.instant, peer)
    }

    /// Passes an event to the task that waits for a key, if it is still running.
    pub(super) fn notify_task(&mut self, task: RequestId, event: Event) {
        self.shard.step_task(task, event, self.env);
    }
}
