//! Answers the queries of this node ([`crate::protocol::query`]).

use super::Shard;
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::query::{Answer, Query, QueryId};
use crate::token::Partition;
use crate::turn::Env;

/// An answer that waits until a batch is on disk.
#[derive(Clone, Debug)]
pub(super) struct UnsyncedQuery {
    ticket: Ticket,
    id: QueryId,
    answer: Answer,
}

impl Shard {
    pub(super) fn on_query(&mut self, id: QueryId, query: Query, env: &mut Env<'_>) {
        let answer = match query {
            Query::Status => Answer::Status(Box::new(self.status())),
            Query::OwnCopy(key) => Answer::OwnCopy(self.own_copy(&key, env).map(Box::new)),
            Query::Stored { without } => Answer::Stored(self.stored_part(&without)),
            Query::Copy(request) => Answer::Copy(Box::new(self.copy(&request, env))),
            Query::RaiseRounds(to) => {
                let partitions: Vec<Partition> = self.partitions_here().collect();
                let answer = Answer::RaiseRounds;
                if let Some(ticket) = self.replica.raise_rounds(partitions, to, env.out) {
                    return self.unsynced_queries.push(UnsyncedQuery { ticket, id, answer });
                }
                answer
            }
        };
        env.out.push(Effect::Answered { id, answer });
    }

    /// Sends the answers that have waited for batches up to this ticket.
    pub(super) fn queries_synced(&mut self, synced: Ticket, out: &mut Effects) {
        let due = self.unsynced_queries.extract_if(.., |query| query.ticket <= synced);
        for UnsyncedQuery { id, answer, .. } in due {
            out.push(Effect::Answered { id, answer });
        }
    }
}
