//! Executes the transactions that are more than one atomic step.

use std::io;
use std::sync::Arc;

use stator_redis::{MixedPlan, QueuedCommand, Reply};

use super::{ARGUMENT_STEPS, Connection};
use crate::resp::batch::Response;

impl Connection {
    pub(super) async fn execute_in_order(
        &mut self,
        queued: impl IntoIterator<Item = QueuedCommand>,
    ) -> io::Result<()> {
        for QueuedCommand { command, arguments } in queued {
            self.spend(arguments.len() * ARGUMENT_STEPS).await;
            self.start(command, arguments).await?;
            self.settle().await?;
        }
        Ok(())
    }

    pub(super) async fn execute_mixed(&mut self, database: u8, plan: MixedPlan) -> io::Result<()> {
        let MixedPlan { before, step, deferred, after, len } = plan;
        let (has_begun, remaining) = (!before.is_empty(), len - before.len());
        if has_begun {
            self.answer(Ok(Reply::ArrayHeader(len))).await?;
            self.execute_in_order(before).await?;
        }
        let Response { answer, memory } = Arc::clone(&self.executor).run(database, step).await;
        self.executor.has_answered();
        let Ok(Reply::Array(replies)) = answer else {
            // An array that has begun needs an element for each command.
            for _ in 0..if has_begun { remaining } else { 1 } {
                self.answer(answer.clone()).await?;
            }
            return Ok(());
        };
        if !has_begun {
            self.answer(Ok(Reply::ArrayHeader(len))).await?;
        }
        let mut deferred = deferred.into_iter();
        for reply in replies {
            if reply == Reply::Deferred {
                let queued = deferred.next().expect("each placeholder has its command");
                self.execute_in_order([queued]).await?;
            } else {
                self.send(Response { answer: Ok(reply), memory: memory.clone() }).await?;
            }
        }
        // A scan may need this memory.
        drop(memory);
        self.execute_in_order(after).await
    }
}
