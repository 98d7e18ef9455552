//! The ring-aware client. It sends each request to one of the key's replicas (section 5 of the paper), and
//! falls back to other nodes and finally to HTTP.
//!
//! With a client key, requests use the native protocol. They go to the key's fastest replica, or for a write,
//! to the replica that served the last read. The other replicas are tried next, and then any node. Without a
//! client key, or if no node is reachable, requests go over HTTP and are spread over the region's members,
//! which coordinate them.
//!
//! `stator secret --client` prints the client key. It is derived from the cluster's secret by a one-way
//! function, and authorises only client requests, never node traffic. If a node refuses the key, the client
//! reports an error, since falling back to HTTP would hide it.

use std::fmt;
use std::sync::Arc;

use stator_core::bucket::BucketProperties;
use stator_core::object::Content;
use stator_core::protocol::request::{Precedence, PutRequest};
use stator_core::quorum::QuorumSettings;
use stator_wire::client::{CallRequest, CallResponse, ObjectResponse};
use stator_wire::secret::ClientKey;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::keys::{KeyStream, KeysQuery};
use crate::native::convert;
use crate::native::inner::{Inner, unexpected_response};
use crate::native::order::Coordinators;
use crate::native::run::{Failure, SourcedResponse};
use crate::object::{
    Change, Context, Fetched, NewObject, ObjectName, RequestOptions, Versions, Written,
};
use crate::outcome::Effect;
use crate::queue::Queues;
use crate::route::{Balancing, Route};
use crate::transport::Client;

/// How a client finds its cluster, and which nodes coordinate its requests.
#[derive(Clone, Debug)]
pub struct RingOptions {
    /// HTTP endpoints of any nodes. The first that responds names the other members of its region.
    pub endpoints: Vec<Endpoint>,
    /// Native addresses to bootstrap from (`host:port`, as in `--peer`). If no seed responds, the client
    /// discovers nodes through `endpoints`.
    pub seeds: Vec<String>,
    /// The client key; without one the client speaks HTTP.
    pub key: Option<ClientKey>,
    /// Which nodes coordinate requests.
    pub coordinators: Coordinators,
}

impl RingOptions {
    /// Creates options for connecting over HTTP through `endpoint`.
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

/// A cluster client. Cheap to clone: clones share connections, the topology, latency estimates, the retry
/// budget and the queues of updates.
#[derive(Clone)]
pub struct RingClient {
    endpoints: Arc<[Client]>,
    native: Option<Arc<Inner>>,
    route: Arc<Route>,
    queues: Arc<Queues>,
}

impl RingClient {
    /// Creates a client without connecting. The ring is fetched on the first request. Requires a tokio
    /// runtime.
    ///
    /// # Panics
    /// If no endpoint is given.
    pub fn new(options: RingOptions) -> Self {
        Self::with_balancing(options, Balancing::Spread)
    }

    /// Like [`Self::new`], but HTTP requests aren't spread over the members: they stay with one endpoint until
    /// it fails. Use it if they must pass through a proxy. Locks and change feeds can still move to a member.
    ///
    /// # Panics
    /// If no endpoint is given.
    pub fn pinned(options: RingOptions) -> Self {
        Self::with_balancing(options, Balancing::Pinned)
    }

    fn with_balancing(options: RingOptions, balancing: Balancing) -> Self {
        let RingOptions { endpoints, seeds, key, coordinators } = options;
        assert!(!endpoints.is_empty(), "a client needs an endpoint to begin with");
        let with_key = |endpoint: Endpoint| match &key {
            Some(key) if endpoint.fallback_token().is_none() => endpoint.or_token(key.token()),
            _ => endpoint,
        };
        // A failover must not weaken the writes.
        let region_confirms = endpoints.iter().find_map(Endpoint::region_confirms);
        let with_regions =
            |endpoint| region_confirms.into_iter().fold(endpoint, Endpoint::with_region_confirms);
        let endpoints: Arc<[Client]> =
            endpoints.into_iter().map(with_key).map(with_regions).map(Client::new).collect();
        let route = Route::new(&endpoints, balancing);
        let native =
            key.map(|key| Inner::new(key, seeds, &endpoints, coordinators, route.budget.clone()));
        Self { endpoints, native, route, queues: Arc::default() }
    }

    /// The HTTP client for the first endpoint. Use it to manage buckets and the cluster.
    pub fn http(&self) -> &Client {
        &self.endpoints[0]
    }

    /// Like [`Client::keys`], through the node whose turn it is.
    pub fn keys(&self, bucket: &[u8], query: KeysQuery) -> KeyStream {
        self.http().keys(bucket, query).with_route(&self.route)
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
        let over_http = |client: Client| async move { client.get(name, options).await };
        self.read(name, options, seen, over_http, convert::fetched).await
    }

    /// Reads an object through the native protocol if possible, and otherwise with `over_http`.
    pub(crate) async fn read<T, F>(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
        seen: Option<&Context>,
        over_http: impl Fn(Client) -> F,
        from_native: impl FnOnce(ObjectResponse) -> T,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let Some(inner) = &self.native else { return self.route.execute(over_http).await };
        let key = convert::key(name)?;
        let seen = seen.map(convert::decode_context).transpose()?;
        let request = CallRequest::Get { key: key.clone(), quorum: options.quorum.into(), seen };
        match inner.execute(&key, request, Effect::Read, options).await {
            Ok(SourcedResponse { response: CallResponse::Get(response), node }) => {
                inner.readers.record(key.token(), node);
                Ok(from_native(response))
            }
            Ok(other) => Err(unexpected_response(&other, Effect::Read)),
            Err(failure) if failure.all_unreachable => {
                self.route.execute(over_http).await.map_err(|error| pick_error(failure, error))
            }
            Err(failure) => Err(failure.error),
        }
    }

    /// Stores an object, replacing the versions covered by `context`. Without a context, nothing is replaced
    /// and the value may become a sibling.
    pub async fn put(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Put(object), context, options).await?.0)
    }

    /// Deletes the versions covered by `context`. Without a context, the coordinator reads the object and
    /// deletes the versions it finds.
    pub async fn delete(
        &self,
        name: ObjectName<'_>,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Delete, context, options).await?.0)
    }

    /// Stores or deletes an object. Also returns the version counts if the write leaves siblings that
    /// `context` didn't cover.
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
        let Some(inner) = &self.native else { return self.route.execute(write).await };
        let key = convert::key(name)?;
        let region_confirms =
            self.http().endpoint().region_confirms().filter(|_| !key.bucket().is_strong());
        let quorum = QuorumSettings { region_confirms, ..options.quorum.into() };
        let sealed = context.map(convert::decode_context).transpose()?;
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
                self.route.execute(write).await.map_err(|error| pick_error(failure, error))
            }
            result => result.map_err(|failure| failure.error),
        }
    }

    /// The properties of an object's bucket, or `None` if the native protocol doesn't deliver them.
    pub(crate) async fn native_properties(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Option<BucketProperties> {
        let inner = self.native.as_ref()?;
        inner.bucket_properties(&convert::key(name).ok()?, options.server_timeout()).await
    }

    pub(crate) const fn has_client_key(&self) -> bool {
        self.native.is_some()
    }

    pub(crate) fn endpoints(&self) -> &[Client] {
        &self.endpoints
    }

    pub(crate) const fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub(crate) fn queues(&self) -> &Queues {
        &self.queues
    }

    /// Like [`Self::get`], but always over HTTP.
    pub(crate) async fn get_over_http(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        self.route.execute(|client| async move { client.get(name, options).await }).await
    }
}

/// Picks the error to report when both transports failed. Prefers the HTTP error unless it is `Unreachable`.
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
