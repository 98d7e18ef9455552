//! State shared by a client's clones: connections, the topology and node latencies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use stator_core::bucket::BucketProperties;
use stator_core::object::ObjectKey;
use stator_core::ring::RingVersion;
use stator_wire::client::{CallRequest, CallResponse};
use stator_wire::secret::ClientKey;

use super::convert;
use super::discovery::Discovery;
use super::latency::Latencies;
use super::order::{Coordinators, Ranker, Readers};
use super::pool::Pool;
use super::run::{Failure, Request, SourcedResponse};
use super::topology::Topology;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::{RequestOptions, Versions, Written};
use crate::outcome::Effect;
use crate::retry::RetryBudget;
use crate::transport::Client;

#[derive(Debug)]
pub(crate) struct Inner {
    pool: Pool,
    discovery: Discovery,
    read_latencies: Latencies,
    write_latencies: Latencies,
    pub(crate) readers: Readers,
    coordinators: Coordinators,
    pub(crate) budget: RetryBudget,
    /// Used to spawn tasks that outlive the request that triggers them.
    this: std::sync::Weak<Self>,
}

pub(crate) fn unexpected_response(reply: &SourcedResponse, effect: Effect) -> ClientError {
    ClientError::Protocol {
        endpoint: reply.node.to_string(),
        detail: "the response does not match the request".to_owned(),
        outcome: effect.unacked_outcome(),
    }
}

impl Inner {
    /// Starts without a ring. The first request fetches it.
    pub(crate) fn new(
        key: ClientKey,
        seeds: Vec<String>,
        endpoints: &[Client],
        coordinators: Coordinators,
        budget: RetryBudget,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            pool: Pool::new(
                key,
                endpoints.iter().find_map(|client| client.endpoint().credentials()),
            ),
            discovery: Discovery::new(seeds, endpoints.to_vec()),
            read_latencies: Latencies::default(),
            write_latencies: Latencies::default(),
            readers: Readers::default(),
            coordinators,
            budget,
            this: this.clone(),
        })
    }

    pub(crate) async fn write(
        &self,
        key: &ObjectKey,
        request: CallRequest,
        options: &RequestOptions,
    ) -> Result<(Written, Option<Versions>), Failure> {
        let result = self.execute(key, request, Effect::Write, options).await?;
        match result.response {
            CallResponse::Written(reply) => Ok(convert::written(&reply)),
            _ => Err(Failure {
                error: unexpected_response(&result, Effect::Write),
                all_unreachable: false,
            }),
        }
    }

    /// Sends a request to a replica of the key. The future is boxed so that it is compiled once here, instead
    /// of in every dependent crate.
    pub(crate) fn execute<'a>(
        &'a self,
        key: &'a ObjectKey,
        request: CallRequest,
        effect: Effect,
        options: &'a RequestOptions,
    ) -> BoxFuture<'a, Result<SourcedResponse, Failure>> {
        Box::pin(async move {
            let failure = |error| Failure { error, all_unreachable: false };
            let timeout: Duration = convert::timeout(options).map_err(failure)?;
            if self.discovery.is_refresh_due() {
                self.refresh(None);
            }
            let topology = self.discovery.get_or_bootstrap(&self.pool).await.map_err(|error| {
                let all_unreachable = matches!(error, ClientError::Unreachable { .. });
                Failure { error, all_unreachable }
            })?;
            // A bootstrap has its own timeouts, and may have waited for a slow name server.
            let deadline = Instant::now() + clamp_duration(timeout);
            let nodes = self.nodes(&topology, key, effect);
            Request { call: request, effect, nodes, deadline, inner: self }.run().await
        })
    }

    /// Asks the node that would get a write of `key`, which is usually the one that has just served its read.
    pub(crate) async fn bucket_properties(
        &self,
        key: &ObjectKey,
        timeout: Duration,
    ) -> Option<BucketProperties> {
        let topology = self.topology();
        let node = *self.nodes(&topology, key, Effect::Write).first()?;
        let link = self.pool.link(node, topology.address(node)?, timeout).await.ok()?;
        match link.control_call(CallRequest::Bucket(key.bucket().clone()), timeout).await?.outcome {
            Ok(CallResponse::Bucket(properties)) => Some(properties),
            _ => None,
        }
    }

    fn nodes(
        &self,
        topology: &Topology,
        key: &ObjectKey,
        effect: Effect,
    ) -> Vec<stator_core::identity::NodeId> {
        let ranker = Ranker { topology, pool: &self.pool, latencies: self.latencies(effect) };
        if self.coordinators == Coordinators::Anyone {
            return ranker.shuffled();
        }
        let reader = match effect {
            Effect::Read => None,
            Effect::Write => self.readers.get(key.token()),
        };
        ranker.order(topology.preference(key), reader)
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.discovery.topology()
    }

    pub(crate) const fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) const fn latencies(&self, effect: Effect) -> &Latencies {
        match effect {
            Effect::Read => &self.read_latencies,
            Effect::Write => &self.write_latencies,
        }
    }

    /// Refreshes the topology if a response carries a newer ring version.
    pub(crate) fn observe_ring(&self, ring: RingVersion) {
        if ring > self.discovery.topology().version() {
            self.refresh(Some(ring));
        }
    }

    /// Refreshes the topology in the background.
    pub(crate) fn refresh(&self, min_version: Option<RingVersion>) {
        let Some(this) = self.this.upgrade() else { return };
        tokio::spawn(async move {
            this.discovery.refresh(&this.pool, min_version).await;
            let topology = this.discovery.topology();
            let is_member = |node| topology.address(node).is_some();
            this.read_latencies.retain(is_member);
            this.write_latencies.retain(is_member);
        });
    }
}

#[cfg(test)]
mod tests;
