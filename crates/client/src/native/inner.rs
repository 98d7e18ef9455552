//! What clones of a client share: connections, the ring as it was learned, and how fast nodes are.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use stator_core::object::ObjectKey;
use stator_core::ring::RingVersion;
use stator_wire::client::{CallRequest, CallResponse};
use stator_wire::secret::ClientKey;

use super::latency::Latencies;
use super::learning::Learning;
use super::order::{Coordinators, Judge, Readers};
use super::pool::Pool;
use super::run::{Done, Failed, Request};
use super::told;
use super::topology::Topology;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::{RequestOptions, Versions, Written};
use crate::outcome::Effect;
use crate::transport::Client;

#[derive(Debug)]
pub(crate) struct Inner {
    pool: Pool,
    learning: Learning,
    reads: Latencies,
    writes: Latencies,
    pub(crate) readers: Readers,
    coordinators: Coordinators,
    /// For starting tasks that outlive the request that needs them.
    this: std::sync::Weak<Self>,
}

pub(crate) fn mismatched(done: &Done, effect: Effect) -> ClientError {
    ClientError::Protocol {
        endpoint: done.by.to_string(),
        detail: "it answers a different request".to_owned(),
        outcome: effect.doubt(),
    }
}

impl Inner {
    /// Starts without a ring, which is learned with the first request.
    pub(crate) fn new(
        key: ClientKey,
        seeds: Vec<String>,
        endpoints: &[Client],
        coordinators: Coordinators,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            pool: Pool::new(
                key,
                endpoints.iter().find_map(|client| client.endpoint().credentials()),
            ),
            learning: Learning::new(seeds, endpoints.to_vec()),
            reads: Latencies::default(),
            writes: Latencies::default(),
            readers: Readers::default(),
            coordinators,
            this: this.clone(),
        })
    }

    pub(crate) async fn write(
        &self,
        key: &ObjectKey,
        ask: CallRequest,
        options: &RequestOptions,
    ) -> Result<(Written, Option<Versions>), Failed> {
        let done = self.carry_out(key, ask, Effect::Write, options).await?;
        match done.answer {
            CallResponse::Written(reply) => Ok(told::written(&reply)),
            _ => Err(Failed { error: mismatched(&done, Effect::Write), nobody: false }),
        }
    }

    /// Sends a request to a node that has the key. Its boxed future is compiled in this crate, and not
    /// again in each one that uses a client.
    pub(crate) fn carry_out<'a>(
        &'a self,
        key: &'a ObjectKey,
        ask: CallRequest,
        effect: Effect,
        options: &'a RequestOptions,
    ) -> BoxFuture<'a, Result<Done, Failed>> {
        Box::pin(async move {
            let failed = |error| Failed { error, nobody: false };
            let timeout: Duration = told::timeout(options).map_err(failed)?;
            let until = Instant::now() + clamp_duration(timeout);
            if self.learning.is_due() {
                self.refresh(None);
            }
            let topology = self.learning.known(&self.pool).await.map_err(|error| {
                let nobody = matches!(error, ClientError::Unreachable { .. });
                Failed { error, nobody }
            })?;
            let nodes = self.nodes(&topology, key, effect);
            Request { ask, effect, nodes, until, inner: self }.run().await
        })
    }

    fn nodes(
        &self,
        topology: &Topology,
        key: &ObjectKey,
        effect: Effect,
    ) -> Vec<stator_core::identity::NodeId> {
        let judge = Judge { topology, pool: &self.pool, latencies: self.latencies(effect) };
        if self.coordinators == Coordinators::Anyone {
            return judge.shuffled();
        }
        let reader = match effect {
            Effect::Read => None,
            Effect::Write => self.readers.of(key.token()),
        };
        judge.order(topology.preference(key), reader)
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.learning.topology()
    }

    pub(crate) const fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) const fn latencies(&self, effect: Effect) -> &Latencies {
        match effect {
            Effect::Read => &self.reads,
            Effect::Write => &self.writes,
        }
    }

    /// Learns the ring again if an answer names a newer one.
    pub(crate) fn saw(&self, ring: RingVersion) {
        if ring > self.learning.topology().version() {
            self.refresh(Some(ring));
        }
    }

    /// Learns the ring again in the background.
    pub(crate) fn refresh(&self, newer: Option<RingVersion>) {
        let Some(this) = self.this.upgrade() else { return };
        tokio::spawn(async move {
            this.learning.refresh(&this.pool, newer).await;
            let topology = this.learning.topology();
            let is_there = |node| topology.address(node).is_some();
            this.reads.keep(is_there);
            this.writes.keep(is_there);
        });
    }
}

#[cfg(test)]
mod tests;
