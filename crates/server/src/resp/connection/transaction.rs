//! Executes transactions that don't fit into one atomic step.

use std::io;
use std::sync::Arc;

use stator_redis::{MixedPlan, QueuedCommand, Reply};

use super::{ARGUMENT_STEPS, Connection};
use crate::resp::batch::Response;

impl Connection<'_> {
    pub(super) async fn execute_in_order(
        &mut self,
        queued: impl IntoIterator<Item = QueuedCommand>,
    ) -> io::Result<()> {
        for QueuedCommand { command, arguments } in queued {
            self.spend(arguments.len() * ARGUMENT_STEPS).await;
            let database = self.api.database(self.client.database);
            self.start(database, command, arguments).await?;
            self.drain_batch().await?;
        }
        Ok(())
    }

    pub(super) async fn execute_mixed(&mut self, database: u8, plan: MixedPlan) -> io::Result<()> {
        let MixedPlan { before, step, deferred, after, len } = plan;
        let (header_sent, remaining) = (!before.is_empty(), len - before.len());
        if header_sent {
            self.reply(Ok(Reply::ArrayHeader(len))).await?;
            self.execute_in_order(before).await?;
        }
        let Response { result, memory } = Arc::clone(self.executor).run(database, step).await;
        self.executor.record_reply();
        let Ok(Reply::Array(replies)) = result else {
            // Once the array header is sent, each command needs an element.
            for _ in 0..if header_sent { remaining } else { 1 } {
                self.reply(result.clone()).await?;
            }
            return Ok(());
        };
        if !header_sent {
            self.reply(Ok(Reply::ArrayHeader(len))).await?;
        }
        let mut deferred = deferred.into_iter();
        for reply in replies {
            if reply == Reply::Deferred {
                let queued = deferred.next().expect("each placeholder has its command");
                self.execute_in_order([queued]).await?;
            } else {
                self.send(Response { result: Ok(reply), memory: memory.clone() }).await?;
            }
        }
        // Release the memory first, since a scan among the remaining commands may need it.
        drop(memory);
        self.execute_in_order(after).await
    }
}
