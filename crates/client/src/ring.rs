//! A client that knows the ring: it sends each request to a replica of the key (the paper, 5), and
//! falls back to other nodes and to HTTP.
//!
//! ```text
//! with a client key      the native protocol, to the fastest replica of the key; a write to the replica
//!                        that answered the last read; then to other replicas, then to any node
//! without, or if no      HTTP, to the endpoints that were given, whose nodes coordinate
//! node can be reached
//! ```
//!
//! `stator secret --client` prints the client key. It is derived from the cluster's secret by a one-way
//! function, and authorises only client requests, never node traffic. If a node refuses the key, the client
//! reports an error, since falling back to HTTP would hide it.

use std::fmt;
use std::sync::Arc;

use stator_core::object::Content;
use stator_core::protocol::request::{Precedence, PutRequest};
use stator_wire::client::{CallRequest, CallResponse};
use stator_wire::secret::ClientKey;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::native::convert;
use crate::native::inner::{Inner, unexpected_response};
use crate::native::order::Coordinators;
use crate::native::run::{Failure, SourcedResponse};
use crate::object::{
    Change, Context, Fetched, NewObject, ObjectName, RequestOptions, Versions, Written,
};
use crate::outcome::Effect;
use crate::transport::Client;

/// How a client finds its cluster, and which nodes coordinate its requests.
#[derive(Clone, Debug)]
pub struct RingOptions {
    /// HTTP endpoints of any nodes, tried in order if no native connection is possible.
    pub endpoints: Vec<Endpoint>,
    /// Native addresses (`host:port`, as in `--peer`) to start from. Endpoints are asked for nodes
    /// only if no seed answers.
    pub seeds: Vec<String>,
    /// The client key; without one the client speaks HTTP.
    pub key: Option<ClientKey>,
    /// Which nodes coordinate requests.
    pub coordinators: Coordinators,
}

impl RingOptions {
    /// Options for the cluster of the node at `endpoint`, over HTTP.
    pub fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoints: vec![endpoint],
            seeds: Vec::new(),
            key: None,
            coordinators: Coordinators::Replicas,
        }
    }

    /// Sets or clears the client key.
    pub fn with_key(self, key: Option<ClientKey>) -> Self {
        Self { key, ..self }
    }

    /// Adds an endpoint.
    pub fn and_endpoint(mut self, endpoint: Endpoint) -> Self {
        self.endpoints.push(endpoint);
        self
    }

    /// Sets which nodes coordinate requests.
    pub fn with_coordinators(self, coordinators: Coordinators) -> Self {
        Self { coordinators, ..self }
    }
}

/// A cluster client. Cheap to clone: clones share connections, the topology and latency estimates.
#[derive(Clone)]
pub struct RingClient {
    endpoints: Arc<[Client]>,
    native: Option<Arc<Inner>>,
}

impl RingClient {
    /// Creates a client. It sends nothing yet and learns the ring with the first request. Needs a
    /// tokio runtime.
    ///
    /// # Panics
    /// If no endpoint is given.
    pub fn new(options: RingOptions) -> Self {
        let RingOptions { endpoints, seeds, key, coordinators } = options;
        assert!(!endpoints.is_empty(), "a client needs an endpoint to begin with");
        let with_key = |endpoint: Endpoint| match &key {
            Some(key) if endpoint.fallback_token().is_none() => endpoint.or_token(key.token()),
            _ => endpoint,
        };
        let endpoints: Arc<[Client]> =
            endpoints.into_iter().map(|endpoint| Client::new(with_key(endpoint))).collect();
        let native = key.map(|key| Inner::new(key, seeds, &endpoints, coordinators));
        Self { endpoints, native }
    }

    /// The client of the first endpoint, for everything but objects: keys, buckets, the cluster.
    pub fn http(&self) -> &Client {
        &self.endpoints[0]
    }

    /// Reads an object: one value, several, or none.
    pub async fn get(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        self.get_at_least(name, options, None).await
    }

    /// Reads a state that includes every version covered by `seen`, or fails. Over HTTP, `seen` is ignored.
    pub(crate) async fn get_at_least(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
        seen: Option<&Context>,
    ) -> Result<Fetched, ClientError> {
        let get = |client: Client| async move { client.get(name, options).await };
        let Some(inner) = &self.native else { return self.over_http(get).await };
        let key = convert::key(name)?;
        let seen = seen.map(convert::decode_context).transpose()?;
        let request = CallRequest::Get { key: key.clone(), quorum: options.quorum, seen };
        match inner.execute(&key, request, Effect::Read, options).await {
            Ok(SourcedResponse { response: CallResponse::Get(response), node }) => {
                inner.readers.record(key.token(), node);
                Ok(convert::fetched(response))
            }
            Ok(other) => Err(unexpected_response(&other, Effect::Read)),
            Err(failure) if failure.all_unreachable => {
                self.over_http(get).await.map_err(|error| pick_error(failure, error))
            }
            Err(failure) => Err(failure.error),
        }
    }

    /// Stores an object. It replaces the versions covered by the context; without one it replaces
    /// none and may become a sibling.
    pub async fn put(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Put(object), context, options).await?.0)
    }

    /// Deletes the versions covered by the context; without one, those that the coordinator reads
    /// first.
    pub async fn delete(
        &self,
        name: ObjectName<'_>,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Delete, context, options).await?.0)
    }

    /// Stores or deletes an object. If several versions remain because the context did not cover the
    /// others, their number is returned as well.
    pub async fn write(
        &self,
        name: ObjectName<'_>,
        change: Change,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<(Written, Option<Versions>), ClientError> {
        let write = |client: Client| {
            let change = change.clone();
            async move { client.write(name, change, context, options).await }
        };
        let Some(inner) = &self.native else { return self.over_http(write).await };
        let key = convert::key(name)?;
        let (quorum, sealed) = (options.quorum, context.map(convert::decode_context).transpose()?);
        let (value, ttl) = match &change {
            Change::Put(object) => (convert::content(object)?, convert::ttl(object)?),
            Change::Delete => (Content::Tombstone, None),
        };
        let request = if sealed.is_none() && value == Content::Tombstone {
            CallRequest::Delete { key: key.clone(), quorum }
        } else {
            let (key, precedence) = (key.clone(), Precedence::Newest);
            CallRequest::Put {
                request: PutRequest {
                    key,
                    context: sealed,
                    value: value.into(),
                    quorum,
                    precedence,
                },
                ttl,
            }
        };
        match inner.write(&key, request, options).await {
            Err(failure) if failure.all_unreachable => {
                self.over_http(write).await.map_err(|error| pick_error(failure, error))
            }
            result => result.map_err(|failure| failure.error),
        }
    }

    pub(crate) fn endpoints(&self) -> &[Client] {
        &self.endpoints
    }

    /// Like [`Self::get`], but always over HTTP.
    pub(crate) async fn get_over_http(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        self.over_http(|client| async move { client.get(name, options).await }).await
    }

    /// Tries the endpoints in order until one is reachable. This is safe, since nothing was sent to the
    /// unreachable ones.
    async fn over_http<T, F>(&self, send: impl Fn(Client) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let (last, others) = self.endpoints.split_last().expect("a client has an endpoint");
        for endpoint in others {
            match send(endpoint.clone()).await {
                Err(ClientError::Unreachable { .. } | ClientError::Tls { .. }) => {}
                outcome => return outcome,
            }
        }
        send(last.clone()).await
    }
}

/// Picks the error to report when both transports failed: the HTTP error, unless HTTP reached no node either.
fn pick_error(failure: Failure, http_error: ClientError) -> ClientError {
    match http_error {
        ClientError::Unreachable { .. } => failure.error,
        other => other,
    }
}

impl fmt::Debug for RingClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = if self.native.is_some() { "native" } else { "HTTP" };
        write!(f, "RingClient({}, {transport})", self.http().endpoint())
    }
}

#[cfg(test)]
mod tests;
