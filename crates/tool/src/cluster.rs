//! A command's way to the world. The binary implements it over HTTP, and the simulator with its nodes.

pub mod retry;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream, Stream};
use stator_client::types::Update;
use stator_client::{
    BackupSettings, BucketDocument, BucketList, BucketSettings, ChangeEvent, ClientError,
    ClusterOverview, Conditions, Context, Decided, Detail, Endpoint, Expiry, KeysQuery,
    MemberDocument, NodeReport, ObjectName, RepairsDocument, ReplicaDocument, RescueRequest,
    RescueResponse, Since, StoredGet, StoredObject, StoredPut, StoredValue, Tokens,
};
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::time::{Instant, MAX_CLOCK_SKEW};
use tokio::sync::oneshot;

pub type Reply<T> = Result<T, ClientError>;

/// The machine that a command runs on.
pub trait Host: Send + Sync {
    fn now(&self) -> SystemTime;

    /// The monotonic time.
    fn instant(&self) -> Instant;

    /// Counts only the time during which the process runs, so that a pause is not blamed on a node.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    fn random(&self) -> u128;

    /// Runs a task beside its caller, even while that blocks.
    fn run_beside(&self, task: BoxFuture<'static, ()>);
}

/// Whether to send a collection's update again if its response is lost. That could undo another client's delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempts {
    One,
    Several,
}

/// A time in the past, which a node can place on its own clock. It may precede the machine's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    measured_at: Instant,
    age: Duration,
    is_exclusive: bool,
}

impl Horizon {
    pub fn new(host: &dyn Host, age: Duration) -> Self {
        Self { measured_at: host.instant(), age, is_exclusive: false }
    }

    /// A time before every write that a read which begins now can miss, by any node's clock.
    pub(crate) fn before_read(host: &dyn Host) -> Self {
        Self::new(host, MAX_CLOCK_SKEW)
    }

    pub(crate) fn earlier(self, margin: Duration) -> Self {
        Self { age: self.age + margin, ..self }
    }

    /// Makes a write fail if it meets a write that its read has missed.
    pub const fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    /// Undoes [`Self::exclusive`].
    pub(crate) const fn shared(self) -> Self {
        Self { is_exclusive: false, ..self }
    }

    pub fn to_yield(self, host: &dyn Host) -> stator_client::Yield {
        stator_client::Yield::new(self.age(host), self.is_exclusive)
    }

    pub fn age(self, host: &dyn Host) -> Duration {
        self.age + host.instant().since(self.measured_at)
    }
}

/// A cluster, as one endpoint serves it. Each request is that of [`stator_client::Client`] with the same name.
#[async_trait]
pub trait Cluster: Host {
    fn endpoint(&self) -> &Endpoint;
    /// The node at another endpoint. If a cluster's id is given, a node of any other cluster refuses all requests.
    fn at(&self, endpoint: Endpoint, cluster: Option<&str>) -> Remote;
    fn with_confirmed_reads(&self) -> Remote;
    /// Makes puts, updates and renewals lose to the writes of others since that time.
    fn yielding(&self, since: Horizon) -> Remote;

    /// Waits for the first lookup of the node's name, which may take longer than a query.
    async fn await_address(&self) -> Reply<()>;
    async fn overview(&self) -> Reply<ClusterOverview>;
    async fn overview_with_reports(&self) -> Reply<ClusterOverview>;
    async fn cluster_id(&self) -> Reply<Option<String>>;
    async fn members(&self) -> Reply<Vec<MemberDocument>>;
    async fn all_members(&self) -> Reply<Vec<MemberDocument>>;
    async fn node_report(&self, detail: Detail) -> Reply<NodeReport>;
    async fn repairs(&self) -> Reply<Option<RepairsDocument>>;

    async fn bucket_document(&self, bucket: &[u8]) -> Reply<BucketDocument>;
    async fn buckets(&self) -> Reply<BucketList>;
    async fn set_bucket(&self, bucket: &[u8], settings: &BucketSettings) -> Reply<()>;
    async fn bucket_drops(&self) -> Reply<BTreeMap<Bytes, u64>>;
    async fn strong_databases(&self) -> Reply<Option<Vec<u8>>>;
    async fn make_strong(&self, database: u8) -> Reply<()>;

    async fn backup_settings(&self) -> Reply<BackupSettings>;
    /// Makes this node give out only versions above `floor`.
    async fn raise_versions(&self, floor: u64) -> Reply<()>;
    async fn copy(&self, request: &CopyRequest) -> Reply<Copied>;
    async fn record_backup(&self) -> Reply<()>;
    async fn record_restore(&self) -> Reply<()>;
    async fn pause_collection(&self) -> Reply<()>;
    async fn rescue(&self, request: &RescueRequest) -> Reply<RescueResponse>;
    /// The ids of an object's primaries.
    async fn primaries(&self, name: ObjectName<'_>) -> Reply<Vec<String>>;
    async fn replica(&self, name: ObjectName<'_>) -> Reply<ReplicaDocument>;

    /// Waits for `r` replicas instead of the bucket's number, if that is given.
    async fn get(&self, name: ObjectName<'_>, r: Option<u8>) -> Reply<StoredObject>;
    /// Returns a context that covers the new value.
    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Reply<Option<Context>>;
    async fn delete(&self, name: ObjectName<'_>, context: Option<&Context>) -> Reply<()>;
    async fn update(&self, name: ObjectName<'_>, update: &Update, attempts: Attempts) -> Reply<()>;
    /// Sends an update several times, if need be. `expiry` applies only if it creates the object.
    async fn update_or_create(
        &self,
        name: ObjectName<'_>,
        update: &Update,
        expiry: Expiry,
    ) -> Reply<()>;
    async fn expire(&self, name: ObjectName<'_>, at: Option<SystemTime>) -> Reply<()>;
    /// Stores a strong key's value, or deletes it.
    async fn write_if(
        &self,
        name: ObjectName<'_>,
        value: Option<&StoredValue>,
        conditions: Conditions,
    ) -> Reply<Decided>;
    async fn tokens(&self, name: ObjectName<'_>) -> Reply<Tokens>;

    /// Reads many objects in one request, and returns a result for each.
    async fn get_many(&self, gets: &[StoredGet]) -> Reply<Vec<Reply<StoredObject>>>;
    /// Stores many values in one request, each on its own conditions, and returns a context that covers each.
    async fn put_many(&self, puts: &[StoredPut]) -> Reply<Vec<Reply<Option<Context>>>>;

    /// After an error, the stream goes on behind its last key.
    fn keys(&self, bucket: &[u8], query: KeysQuery) -> BoxStream<'static, Reply<Bytes>>;
    /// Like [`Self::keys`], with their values.
    fn objects(
        &self,
        bucket: &[u8],
        prefix: &Bytes,
    ) -> BoxStream<'static, Reply<(Bytes, StoredObject)>>;
    async fn is_listing_filtered(&self, bucket: &[u8], prefix: &[u8]) -> Reply<bool>;
    /// Ends once it has caught up.
    fn changes(&self, bucket: &[u8], since: Since) -> BoxStream<'static, Reply<ChangeEvent>>;
}

/// A shared handle to a [`Cluster`].
#[derive(Clone)]
pub struct Remote(Arc<dyn Cluster>);

impl Deref for Remote {
    type Target = dyn Cluster;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Remote {
    pub fn new(cluster: impl Cluster + 'static) -> Self {
        Self(Arc::new(cluster))
    }

    /// A member at its own address.
    pub(crate) fn member(&self, member: &MemberDocument, cluster: Option<&str>) -> Reply<Self> {
        let endpoint = self.endpoint().of_member(&member.http);
        Ok(self.at(endpoint.map_err(|error| ClientError::Invalid(error.to_string()))?, cluster))
    }

    pub(crate) fn elapsed(&self, since: Instant) -> Duration {
        self.instant().since(since)
    }

    /// Returns `None` if `work` takes too long.
    pub(crate) async fn timeout<T>(
        &self,
        duration: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        match select(Box::pin(work), self.sleep(duration)).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// Starts a task, which ends if the receiver is dropped. The receiver fails if the task panics.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut sender, receiver) = oneshot::channel();
        self.run_beside(Box::pin(async move {
            let output = match select(pin!(sender.closed()), pin!(work)).await {
                Either::Left(_) => return,
                Either::Right((output, _)) => output,
            };
            // Nobody may be waiting any more.
            _ = sender.send(output);
        }));
        receiver
    }

    /// See [`retry::request`].
    pub(crate) async fn retry<T, F: Future<Output = Reply<T>>>(
        &self,
        attempt: impl FnMut() -> F,
    ) -> Reply<T> {
        retry::request(&*self.0, attempt).await
    }

    /// Passes on a listing, and [retries](retry::next) its transient errors.
    pub(crate) fn listing<T>(
        &self,
        items: BoxStream<'static, Reply<T>>,
    ) -> impl Stream<Item = Reply<T>> {
        stream::try_unfold(items, async |mut items| {
            Ok(retry::next(&*self.0, &mut items).await?.map(|item| (item, items)))
        })
    }

    /// Whether a listing of the bucket finds no key.
    pub(crate) async fn is_empty(&self, bucket: &[u8]) -> Reply<bool> {
        let mut keys = self.keys(bucket, KeysQuery { limit: Some(1), ..KeysQuery::default() });
        Ok(retry::next(&*self.0, &mut keys).await?.is_none())
    }
}

/// Whether the credentials were refused, which a retry can't fix.
pub(crate) const fn is_unauthorized(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if matches!(problem.status, 401 | 403))
}
