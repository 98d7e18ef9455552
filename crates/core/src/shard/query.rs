//! Serves this node's local queries ([`crate::protocol::query`]).

use super::Shard;
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::query::{Query, QueryId, QueryResponse};
use crate::step::Env;
use crate::token::Partition;

/// A query response that is waiting for a batch to sync.
#[derive(Clone, Debug)]
pub(super) struct UnsyncedQuery {
    ticket: Ticket,
    id: QueryId,
    response: QueryResponse,
}

impl Shard {
    pub(super) fn on_query(&mut self, id: QueryId, query: Query, env: &mut Env<'_>) {
        let response = match query {
            Query::Status => QueryResponse::Status(Box::new(self.status())),
            Query::OwnCopy(key) => QueryResponse::OwnCopy(self.own_copy(&key, env).map(Box::new)),
            Query::Stored { excluded } => QueryResponse::Stored(self.usage(&excluded)),
            Query::Copy(request) => QueryResponse::Copy(Box::new(self.serve_copy(&request, env))),
            Query::RaiseRounds(to) => {
                let partitions: Vec<Partition> = self.shard_partitions().collect();
                let response = QueryResponse::RaiseRounds;
                if let Some(ticket) =
                    self.replica.rounds.raise(partitions, to, &mut self.replica.commits, env.out)
                {
                    return self.unsynced_queries.push(UnsyncedQuery { ticket, id, response });
                }
                response
            }
        };
        env.out.push(Effect::QueryResponse { id, response });
    }

    /// Sends the query responses that were waiting for batches up to this ticket.
    pub(super) fn flush_query_responses(&mut self, synced: Ticket, out: &mut Effects) {
        let due = self.unsynced_queries.extract_if(.., |query| query.ticket <= synced);
        for UnsyncedQuery { id, response, .. } in due {
            out.push(Effect::QueryResponse { id, response });
        }
    }
}
