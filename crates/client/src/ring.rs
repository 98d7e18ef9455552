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
//! `stator secret --client` prints the client key. It is derived one way from the cluster's secret
//! and permits what clients may do, never what nodes may. If a node refuses the key, the client
//! reports an error; falling back to HTTP would hide it.

use std::fmt;
use std::sync::Arc;

use stator_core::object::Content;
use stator_core::protocol::request::{Precedence, PutRequest};
use stator_wire::client::{CallRequest, CallResponse};
use stator_wire::secret::ClientKey;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::native::inner::{Inner, mismatched};
use crate::native::order::Coordinators;
use crate::native::run::{Done, Failed};
use crate::native::told;
use crate::object::{
    Change, Context, Fetched, NewObject, ObjectName, RequestOptions, Versions, Written,
};
use crate::outcome::Effect;
use crate::transport::Client;

/// How a client finds its cluster, and which nodes coordinate its requests.
#[derive(Clone, Debug)]
pub struct RingOptions {
    /// HTTP endpoints of any nodes, asked in turn where native connections can't be made.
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

    /// The same options with a client key, if there is one.
    pub fn with_key(self, key: Option<ClientKey>) -> Self {
        Self { key, ..self }
    }

    /// The same options with one more endpoint.
    pub fn and_endpoint(mut self, endpoint: Endpoint) -> Self {
        self.endpoints.push(endpoint);
        self
    }

    /// The same options with other coordinators.
    pub fn with_coordinators(self, coordinators: Coordinators) -> Self {
        Self { coordinators, ..self }
    }
}

/// A client of a cluster. Cheap to clone: clones share connections and what they learned.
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
            Some(key) if endpoint.spare().is_none() => endpoint.or_token(key.token()),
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
        self.get_seen(name, options, None).await
    }

    /// Reads an object in a state that includes all that the context `seen` covers, or fails. Over
    /// HTTP the context has no effect.
    pub(crate) async fn get_seen(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
        seen: Option<&Context>,
    ) -> Result<Fetched, ClientError> {
        let get = |client: Client| async move { client.get(name, options).await };
        let Some(inner) = &self.native else { return self.over_http(get).await };
        let key = told::key(name)?;
        let seen = seen.map(told::sealed).transpose()?;
        let ask = CallRequest::Get { key: key.clone(), quorum: options.quorum, seen };
        match inner.carry_out(&key, ask, Effect::Read, options).await {
            Ok(Done { answer: CallResponse::Get(got), by }) => {
                inner.readers.answered(key.token(), by);
                Ok(told::fetched(got))
            }
            Ok(done) => Err(mismatched(&done, Effect::Read)),
            Err(failed) if failed.nobody => {
                self.over_http(get).await.map_err(|error| told_of(failed, error))
            }
            Err(failed) => Err(failed.error),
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
        let key = told::key(name)?;
        let (quorum, sealed) = (options.quorum, context.map(told::sealed).transpose()?);
        let (value, ttl) = match &change {
            Change::Put(object) => (told::content(object)?, told::ttl(object)?),
            Change::Delete => (Content::Tombstone, None),
        };
        let ask = if sealed.is_none() && value == Content::Tombstone {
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
        match inner.write(&key, ask, options).await {
            Err(failed) if failed.nobody => {
                self.over_http(write).await.map_err(|error| told_of(failed, error))
            }
            written => written.map_err(|failed| failed.error),
        }
    }

    pub(crate) fn endpoints(&self) -> &[Client] {
        &self.endpoints
    }

    /// Reads an object as [`Self::get`] does, but never natively.
    pub(crate) async fn get_over_http(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        self.over_http(|client| async move { client.get(name, options).await }).await
    }

    /// Asks the endpoints in turn until one is reachable. Nothing was sent to the others.
    async fn over_http<T, F>(&self, ask: impl Fn(Client) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let (last, others) = self.endpoints.split_last().expect("a client has an endpoint");
        for endpoint in others {
            match ask(endpoint.clone()).await {
                Err(ClientError::Unreachable { .. } | ClientError::Tls { .. }) => {}
                outcome => return outcome,
            }
        }
        ask(last.clone()).await
    }
}

/// The error to report if neither way succeeded: that of HTTP, unless HTTP found no node either.
fn told_of(failed: Failed, over_http: ClientError) -> ClientError {
    match over_http {
        ClientError::Unreachable { .. } => failed.error,
        other => other,
    }
}

impl fmt::Debug for RingClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = if self.native.is_some() { "native" } else { "HTTP" };
        write!(f, "RingClient({}, {way})", self.http().endpoint())
    }
}

#[cfg(test)]
mod tests;
