//! A real cluster, through the routes of its HTTP API.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use stator_client::types::{TypedObject, Update};
use stator_client::{
    BackupSettings, BucketDocument, BucketList, BucketSettings, ChangeEvent, ChangesQuery, Client,
    ClusterOverview, Conditions, Context, Decided, Detail, Endpoint, Expiry, KeysQuery,
    MemberDocument, NodeReport, ObjectName, RepairsDocument, ReplicaDocument, RequestOptions,
    RescueRequest, RescueResponse, RingClient, RingOptions, Since, StoredGet, StoredObject,
    StoredPut, StoredValue, Tokens,
};
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::time::Instant;
use stator_status::survey::Survey;
use stator_tool::cluster::{Attempts, Cluster, Horizon, Host, Remote, Reply};
use stator_tool::survey::query_all;

use crate::Machine;

#[derive(Clone)]
pub struct Http {
    client: Client,
    /// Writes typed objects and strong keys. By default, it uses only the client's endpoint.
    ring: OnceLock<RingClient>,
    yields_since: Option<Horizon>,
}

/// The cluster behind a client.
pub fn remote(client: &Client) -> Remote {
    Remote::new(Http { client: client.clone(), ring: OnceLock::new(), yields_since: None })
}

/// Like [`query_all`], for a request that only a [`Client`] has.
pub async fn query_members<T: Clone>(
    seed: &Client,
    query: impl AsyncFn(Client) -> Reply<T>,
    identify: fn(&T) -> (&str, &str),
) -> Reply<Survey<T>> {
    let client_of = |node: &Remote| {
        if node.endpoint() == seed.endpoint() {
            seed.clone()
        } else {
            Client::new(node.endpoint().clone())
        }
    };
    query_all(&remote(seed), |node| query(client_of(&node)), identify).await
}

impl Http {
    pub fn with_ring(client: Client, ring: RingClient) -> Self {
        Self { client, ring: ring.into(), yields_since: None }
    }

    fn ring(&self) -> &RingClient {
        self.ring
            .get_or_init(|| RingClient::pinned(RingOptions::new(self.client.endpoint().clone())))
    }

    fn typed(&self, name: ObjectName<'_>) -> TypedObject {
        let object = self.ring().typed(name.bucket, name.key);
        match self.yields_since {
            Some(since) => object.yielding(since.to_yield(self)),
            None => object,
        }
    }
}

impl Host for Http {
    fn now(&self) -> SystemTime {
        Machine.now()
    }

    fn instant(&self) -> Instant {
        Machine.instant()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Machine.sleep(duration)
    }

    fn random(&self) -> u128 {
        Machine.random()
    }

    fn run_beside(&self, task: BoxFuture<'static, ()>) {
        Machine.run_beside(task);
    }
}

#[async_trait]
impl Cluster for Http {
    fn endpoint(&self) -> &Endpoint {
        self.client.endpoint()
    }

    fn at(&self, endpoint: Endpoint, cluster: Option<&str>) -> Remote {
        remote(&Client::new(endpoint).with_cluster(cluster))
    }

    fn with_confirmed_reads(&self) -> Remote {
        Remote::new(Self { client: self.client.clone().with_confirmed_reads(), ..self.clone() })
    }

    fn yielding(&self, since: Horizon) -> Remote {
        Remote::new(Self { yields_since: Some(since), ..self.clone() })
    }

    async fn await_address(&self) -> Reply<()> {
        self.client.await_address().await
    }

    async fn overview(&self) -> Reply<ClusterOverview> {
        self.client.overview().await
    }

    async fn overview_with_reports(&self) -> Reply<ClusterOverview> {
        self.client.overview_with_reports().await
    }

    async fn cluster_id(&self) -> Reply<Option<String>> {
        self.client.cluster_id().await
    }

    async fn members(&self) -> Reply<Vec<MemberDocument>> {
        self.client.members().await
    }

    async fn all_members(&self) -> Reply<Vec<MemberDocument>> {
        self.client.all_members().await
    }

    async fn node_report(&self, detail: Detail) -> Reply<NodeReport> {
        self.client.node_report(detail).await
    }

    async fn repairs(&self) -> Reply<Option<RepairsDocument>> {
        self.client.repairs().await
    }

    async fn bucket_document(&self, bucket: &[u8]) -> Reply<BucketDocument> {
        self.client.bucket(bucket).await
    }

    async fn buckets(&self) -> Reply<BucketList> {
        self.client.buckets().await
    }

    async fn bucket_drops(&self) -> Reply<BTreeMap<Bytes, u64>> {
        self.client.bucket_drops().await
    }

    async fn strong_databases(&self) -> Reply<Option<Vec<u8>>> {
        self.client.strong_databases().await
    }

    async fn make_strong(&self, database: u8) -> Reply<()> {
        self.client.make_strong(database).await
    }

    async fn backup_settings(&self) -> Reply<BackupSettings> {
        self.client.backup_settings().await
    }

    async fn raise_versions(&self, floor: u64) -> Reply<()> {
        self.client
            .set_backup_settings(&BackupSettings { users: None, versions_above: Some(floor) })
            .await
    }

    async fn copy(&self, request: &CopyRequest) -> Reply<Copied> {
        self.client.copy(request).await
    }

    async fn record_backup(&self) -> Reply<()> {
        self.client.record_backup().await
    }

    async fn record_restore(&self) -> Reply<()> {
        self.client.record_restore().await
    }

    async fn pause_collection(&self) -> Reply<()> {
        self.client.pause_collection().await
    }

    async fn rescue(&self, request: &RescueRequest) -> Reply<RescueResponse> {
        self.client.rescue(request).await
    }

    async fn replica(&self, name: ObjectName<'_>) -> Reply<ReplicaDocument> {
        self.client.replica(name).await
    }

    async fn get(&self, name: ObjectName<'_>, r: Option<u8>) -> Reply<StoredObject> {
        self.client.get_stored_from(name, r).await
    }

    async fn get_many(&self, gets: &[StoredGet]) -> Reply<Vec<Reply<StoredObject>>> {
        self.client.get_stored_batch(gets).await
    }

    async fn put_many(&self, puts: &[StoredPut]) -> Reply<Vec<Reply<Option<Context>>>> {
        self.client.store_batch(puts).await
    }

    async fn tokens(&self, name: ObjectName<'_>) -> Reply<Tokens> {
        self.client.tokens(name).await
    }

    async fn is_listing_filtered(&self, bucket: &[u8], prefix: &[u8]) -> Reply<bool> {
        self.client.is_listing_filtered(bucket, prefix).await
    }

    async fn set_bucket(&self, bucket: &[u8], settings: &BucketSettings) -> Reply<()> {
        self.client.set_bucket(bucket, settings).await.map(drop)
    }

    async fn primaries(&self, name: ObjectName<'_>) -> Reply<Vec<String>> {
        Ok(self.client.locate(name).await?.primaries.into_iter().map(|node| node.id).collect())
    }

    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Reply<Option<Context>> {
        let written = match self.yields_since.map(|since| since.to_yield(self)) {
            Some(yielding) => {
                self.client.store_yielding(name, value.clone(), context, yielding).await
            }
            None => self.client.store(name, value.clone(), context).await,
        };
        Ok(written?.context)
    }

    async fn delete(&self, name: ObjectName<'_>, context: Option<&Context>) -> Reply<()> {
        self.client.delete(name, context, &RequestOptions::default()).await.map(drop)
    }

    async fn update(&self, name: ObjectName<'_>, update: &Update, attempts: Attempts) -> Reply<()> {
        let object = self.typed(name);
        match attempts {
            Attempts::One => object.update_once(update).await.map(drop),
            Attempts::Several => object.update(update).await.map(drop),
        }
    }

    async fn update_or_create(
        &self,
        name: ObjectName<'_>,
        update: &Update,
        expiry: Expiry,
    ) -> Reply<()> {
        self.typed(name).update_or_create(update, expiry).await.map(drop)
    }

    async fn expire(&self, name: ObjectName<'_>, at: Option<SystemTime>) -> Reply<()> {
        self.typed(name).expire(at).await.map(drop)
    }

    async fn write_if(
        &self,
        name: ObjectName<'_>,
        value: Option<&StoredValue>,
        conditions: Conditions,
    ) -> Reply<Decided> {
        let bucket = self.ring().strong(Bytes::copy_from_slice(name.bucket));
        match value {
            Some(value) => bucket.store_if(name.key, value.clone(), conditions).await,
            None => bucket.delete_if(name.key, conditions).await,
        }
    }

    fn keys(&self, bucket: &[u8], query: KeysQuery) -> BoxStream<'static, Reply<Bytes>> {
        let keys = stream::unfold(self.client.keys(bucket, query), |mut keys| async move {
            let entry = keys.next().await.transpose()?;
            Some((entry.map(|entry| entry.key), keys))
        });
        keys.boxed()
    }

    fn objects(
        &self,
        bucket: &[u8],
        prefix: &Bytes,
    ) -> BoxStream<'static, Reply<(Bytes, StoredObject)>> {
        let mut keys = self.client.keys(bucket, KeysQuery::default());
        // A listing in key order needs an index.
        if !prefix.is_empty() {
            keys = keys.with_prefix(prefix.clone());
        }
        let objects = stream::unfold(keys.with_values(), |mut objects| async move {
            let next = objects.next().await.transpose()?;
            Some((next.map(|(entry, object)| (entry.key, object)), objects))
        });
        objects.boxed()
    }

    fn changes(&self, bucket: &[u8], since: Since) -> BoxStream<'static, Reply<ChangeEvent>> {
        let query = ChangesQuery { since, once: true, ..ChangesQuery::default() };
        self.client.changes(bucket, query).into_stream().boxed()
    }
}

#[cfg(test)]
mod tests;
