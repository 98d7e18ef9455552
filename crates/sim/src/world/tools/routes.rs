//! The requests of the tools. Each does what its route in the HTTP API does, with the same functions.

#![expect(clippy::disallowed_types, reason = "the client library names its times so")]

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use serde_json::json;
use stator_client::types::Update;
use stator_client::{
    BackupSettings, BucketDocument, BucketList, BucketSettings, ChangeEvent, ClusterOverview,
    Conditions, Context, Decided, Detail, Endpoint, Expiry, KeysQuery, MemberDocument, NodeReport,
    ObjectName, Outcome, RepairsDocument, ReplicaDocument, RescueRequest, RescueResponse, Since,
    StoredGet, StoredObject, StoredPut, StoredValue, Tokens,
};
use stator_core::bucket::{BucketProperties, MutableProperties, Property};
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus};
use stator_core::object::{BucketName, ConflictRule};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::protocol::query::Query;
use stator_core::protocol::request::{StrongOutcome, StrongResponse};
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::ring::view::View;
use stator_core::strong::Condition;
use stator_db::{KeyScan, Mutation, MutationOutcome, Node, Preconditions, context};
use stator_status::cluster::{self, LocalStatus};
use stator_status::node::Machine;
use stator_status::{regions, repairs, rescue};
use stator_tool::cluster::{Attempts, Cluster, Horizon, Host, Remote, Reply};

use super::connection::{Connection, Server, busy, named_problem, problem};
use super::feed::read_feed;
use super::values;
use crate::rng::Chance;
use crate::world::tasks::SimulatedNode;

const PAGE_KEYS: u32 = 3;

impl Connection {
    async fn mutate(
        &self,
        name: ObjectName<'_>,
        mutation: Mutation,
        preconditions: Preconditions,
    ) -> Reply<MutationOutcome> {
        let yielding = self.yields_since.map(|since| since.to_yield(self));
        let write = move |node: SimulatedNode, key| async move {
            let Some(stator_client::Yield { period, is_exclusive, .. }) = yielding else {
                return node.db().write(key, mutation, preconditions).await;
            };
            let yielding = stator_db::Yield { period, is_exclusive };
            node.db().write_yielding(key, mutation, preconditions, yielding).await
        };
        self.write(values::key(name), write).await
    }

    async fn send_update(
        &self,
        name: ObjectName<'_>,
        mutation: Mutation,
        attempts: Attempts,
    ) -> Reply<()> {
        let send = || self.mutate(name, mutation.clone(), Preconditions::default());
        match send().await {
            Err(error)
                if error.outcome() == Outcome::Indeterminate && attempts == Attempts::Several =>
            {
                send().await.map(drop).map_err(|_| error)
            }
            result => result.map(drop),
        }
    }

    /// One put of a batch.
    async fn put_in_batch(&self, put: &StoredPut) -> Reply<Option<Context>> {
        let name = ObjectName { bucket: &put.bucket, key: &put.key };
        if put.conditions != Conditions::default() {
            return match self.write_if(name, Some(&put.value), put.conditions).await? {
                Decided::Done { .. } => Ok(None),
                Decided::Refused { why, .. } => Err(problem(412, why, Outcome::Refused)),
            };
        }
        let yields_since = put.yielding.map(|yielding| {
            let since = Horizon::new(self, yielding.period);
            if yielding.is_exclusive { since.exclusive() } else { since }
        });
        Self { yields_since, ..self.clone() }.put(name, &put.value, put.context.as_ref()).await
    }

    /// Refuses some batches as a whole, as a rate limit does.
    async fn admit_batch(&self) -> Reply<()> {
        self.view().await?;
        let is_faulty = self.process.break_chance != Chance::percent(0);
        if is_faulty && self.process.terminal.rng().roll(Chance::percent(10)) {
            return Err(named_problem(
                429,
                "too-fast",
                "the batch is too large".to_owned(),
                Outcome::Refused,
            ));
        }
        Ok(())
    }

    async fn view(&self) -> Reply<View> {
        self.request(|server| async move { Ok(server.view().await) }).await
    }

    async fn query_all_shards(&self, query: Query) -> Reply<()> {
        self.request(|server| async move {
            server.query(query).await.is_complete().then_some(()).ok_or_else(busy)
        })
        .await
    }

    pub(super) async fn drop_bucket(&self, bucket: BucketName) -> Reply<()> {
        let request = AdminRequest::DropBucket(bucket);
        self.request(|server| async move { server.admin(request).await.map(drop) }).await
    }

    /// Creates or changes a bucket.
    pub(super) async fn configure(
        &self,
        bucket: BucketName,
        n: Option<u8>,
        conflicts: Option<ConflictRule>,
        mode: Option<QuorumMode>,
    ) -> Reply<()> {
        let quorum = QuorumSettings { mode, ..QuorumSettings::default() };
        let request = AdminRequest::SetBucket {
            bucket,
            n,
            conflicts,
            mutable: MutableProperties { quorum, ..MutableProperties::default() },
            changed: mode.iter().map(|_| Property::Mode).collect(),
        };
        self.request(|server| async move { server.admin(request).await.map(drop) }).await
    }
}

impl Server {
    async fn cluster_status(&self) -> Reply<ClusterStatus> {
        match self.admin(AdminRequest::Status).await? {
            AdminResponse::Status(status) => Ok(*Box::from(status)),
            other => unreachable!("a status is no {other:?}"),
        }
    }

    async fn report(&self, detail: Detail) -> Reply<NodeReport> {
        let shards = self.query(Query::Status).await.into_status();
        let members = self.cluster_status().await?.members;
        let view = self.view().await;
        let node = self.node;
        let now = self.terminal.in_world(move |world| world.nodes[node].now(world.now)).await;
        let machine = Machine {
            name: stator_status::node::name_of(&view, view.me),
            id: view.me,
            uptime: Duration::from_micros(now.instant.as_micros()),
            store: stator_core::protocol::store::StoreStats::default(),
            disk: None,
            is_disk_stalled: false,
            clock_offset_ms: 0,
            last_backup: None,
            last_rollback: None,
            unencrypted: Vec::new(),
            exposed: Vec::new(),
        };
        Ok(stator_status::node::report(machine, &view, &shards, &members, detail))
    }

    /// The reports of the members that this node reaches.
    async fn survey(&self, status: &ClusterStatus, detail: Detail) -> Vec<Option<NodeReport>> {
        let from = self.node;
        let reports = status.members.iter().map(|member| member.id).map(|id| async move {
            let find = move |world: &mut crate::world::World| {
                Some(world.layout.index_of(id))
                    .filter(|&to| from == to || world.network.is_connected(world.now, from, to))
            };
            let node = self.terminal.in_world(find).await?;
            Self { node, ..self.clone() }.report(detail).await.ok()
        });
        join_all(reports.collect::<Vec<_>>()).await
    }

    async fn overview(self, with_reports: bool) -> Reply<ClusterOverview> {
        let status = self.cluster_status().await?;
        let shards = self.query(Query::Status).await.into_status();
        let view = self.view().await;
        let mut document =
            json!(cluster::document(&status, &LocalStatus::new(&view, &shards.total)));
        document["regions"] = json!(regions::documents(&view, status.members.iter()));
        if with_reports {
            document["reports"] = json!(self.survey(&status, Detail::Partitions).await);
        }
        Ok(serde_json::from_value(document).expect("the client reads the nodes' documents"))
    }
}

fn describe(
    view: &View,
    bucket: &BucketName,
    properties: &BucketProperties,
    exists: bool,
) -> BucketDocument {
    let limits = stator_core::access::Limits::default();
    let document =
        stator_status::bucket::document(bucket, properties, limits, &view.lifecycles, exists);
    serde_json::from_value(json!(document)).expect("a bucket is a JSON object")
}

#[async_trait]
impl Cluster for Connection {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn at(&self, endpoint: Endpoint, _cluster: Option<&str>) -> Remote {
        Remote::new(Self { endpoint, confirms_reads: false, yields_since: None, ..self.clone() })
    }

    fn with_confirmed_reads(&self) -> Remote {
        Remote::new(Self { confirms_reads: true, ..self.clone() })
    }

    fn yielding(&self, since: Horizon) -> Remote {
        Remote::new(Self { yields_since: Some(since), ..self.clone() })
    }

    async fn await_address(&self) -> Reply<()> {
        Ok(())
    }

    async fn overview(&self) -> Reply<ClusterOverview> {
        self.request(|server| server.overview(false)).await
    }

    async fn overview_with_reports(&self) -> Reply<ClusterOverview> {
        self.request(|server| server.overview(true)).await
    }

    async fn cluster_id(&self) -> Reply<Option<String>> {
        Ok(self.view().await?.ring.map(|ring| ring.cluster.to_string()))
    }

    async fn members(&self) -> Reply<Vec<MemberDocument>> {
        self.request(|server| async move {
            let status = server.cluster_status().await?;
            let members = regions::local_members(&server.view().await, &status.members);
            Ok(members.map(|member| cluster::member(member, None)).collect())
        })
        .await
    }

    async fn all_members(&self) -> Reply<Vec<MemberDocument>> {
        let status = self.request(|server| async move { server.cluster_status().await }).await?;
        Ok(status.members.iter().map(|member| cluster::member(member, None)).collect())
    }

    async fn node_report(&self, detail: Detail) -> Reply<NodeReport> {
        self.request(|server| async move { server.report(detail).await }).await
    }

    async fn repairs(&self) -> Reply<Option<RepairsDocument>> {
        self.request(|server| async move {
            let status = server.cluster_status().await?;
            let reports = server.survey(&status, Detail::Sums).await;
            Ok(Some(repairs::document(&server.view().await, &status, reports)))
        })
        .await
    }

    async fn bucket_document(&self, bucket: &[u8]) -> Reply<BucketDocument> {
        let bucket = values::bucket(bucket);
        self.request(|server| async move {
            let response = server.admin(AdminRequest::Bucket(bucket.clone())).await?;
            let AdminResponse::Bucket { properties, fact } = response else {
                unreachable!("a bucket is no {response:?}")
            };
            Ok(describe(&server.view().await, &bucket, &properties, fact.is_some()))
        })
        .await
    }

    async fn buckets(&self) -> Reply<BucketList> {
        self.request(|server| async move {
            let response = server.admin(AdminRequest::Buckets).await?;
            let AdminResponse::Buckets { buckets, unreachable } = response else {
                unreachable!("a list of buckets is no {response:?}")
            };
            let view = server.view().await;
            let buckets =
                buckets.iter().map(|(name, properties)| describe(&view, name, properties, true));
            Ok(BucketList {
                buckets: buckets.collect(),
                complete: unreachable.is_empty(),
                not_asked: unreachable,
            })
        })
        .await
    }

    async fn set_bucket(&self, bucket: &[u8], settings: &BucketSettings) -> Reply<()> {
        // The mode decides the quorums, as it did for the bucket in the backup.
        let known = ["n", "conflicts", "quorum", "r", "pr", "w", "pw", "dw", "node_confirms"];
        assert!(
            settings.keys().all(|name| known.contains(&name.as_str())),
            "no episode sets {settings:?}"
        );
        let n = settings.get("n").and_then(serde_json::Value::as_u64).map(|n| n as u8);
        let mode = settings
            .get("quorum")
            .map(|mode| if mode == "strict" { QuorumMode::Strict } else { QuorumMode::Sloppy });
        let conflicts = settings.get("conflicts").filter(|rule| *rule == "lww");
        let conflicts = conflicts.map(|_| ConflictRule::LastWriteWins);
        self.configure(values::bucket(bucket), n, conflicts, mode).await
    }

    async fn bucket_drops(&self) -> Reply<BTreeMap<Bytes, u64>> {
        let view = self.view().await?;
        let generations = view.lifecycles.generations.iter();
        Ok(generations
            .map(|(bucket, generation)| (bucket.as_bytes().clone(), generation.0))
            .collect())
    }

    async fn strong_databases(&self) -> Reply<Option<Vec<u8>>> {
        Ok(Some(self.view().await?.lifecycles.strong_databases.iter().collect()))
    }

    async fn make_strong(&self, database: u8) -> Reply<()> {
        let request = AdminRequest::MakeStrong(database);
        self.request(|server| async move { server.admin(request).await.map(drop) }).await
    }

    /// This life has no users.
    async fn backup_settings(&self) -> Reply<BackupSettings> {
        self.view().await.map(|_| BackupSettings { users: None, versions_above: None })
    }

    async fn raise_versions(&self, floor: u64) -> Reply<()> {
        self.query_all_shards(Query::RaiseRounds(CollectRound(floor))).await
    }

    async fn copy(&self, request: &CopyRequest) -> Reply<Copied> {
        let query = Query::Copy(Box::new(request.clone()));
        self.request(
            |server| async move { server.query(query).await.into_copied().ok_or_else(busy) },
        )
        .await
    }

    /// A real node only sets a metric.
    async fn record_backup(&self) -> Reply<()> {
        self.view().await.map(drop)
    }

    async fn record_restore(&self) -> Reply<()> {
        self.request(
            |server| async move { server.admin(AdminRequest::RecordRestore).await.map(drop) },
        )
        .await
    }

    async fn pause_collection(&self) -> Reply<()> {
        self.query_all_shards(Query::PauseCollection).await
    }

    async fn rescue(&self, request: &RescueRequest) -> Reply<RescueResponse> {
        let row = rescue::Request::parse(request).expect("the command sends valid rows");
        if self.process.rescued_bucket.as_ref().is_some_and(|bucket| bucket != row.key.bucket()) {
            return Ok(RescueResponse::Known);
        }
        let key = row.key.head();
        let response = self
            .write(key, |node, _| async move { row.execute(&node.db(), &node.view()).await })
            .await?;
        response.map_err(|conflict| problem(409, conflict.to_string(), Outcome::Refused))
    }

    async fn primaries(&self, name: ObjectName<'_>) -> Reply<Vec<String>> {
        let ring = self.view().await?.ring.ok_or_else(busy)?;
        let partition = ring.partition_of(values::key(name).token());
        Ok(ring.table[partition.index()].iter().map(ToString::to_string).collect())
    }

    /// Leaves out the versions, which only an export reads.
    async fn replica(&self, name: ObjectName<'_>) -> Reply<ReplicaDocument> {
        let query = Query::OwnCopy(values::key(name));
        self.request(|server| async move {
            let copy = server.query(query).await.into_own_copy().ok_or_else(busy)?;
            let view = server.view().await;
            Ok(ReplicaDocument {
                name: stator_status::node::name_of(&view, view.me),
                id: view.me.to_string(),
                partition: copy.partition.get(),
                is_replica: copy.is_replica,
                counts: copy.is_readable,
                round: copy.round.0,
                state: None,
                unreadable: copy.state.err(),
                hints: Vec::new(),
            })
        })
        .await
    }

    async fn get(&self, name: ObjectName<'_>, r: Option<u8>) -> Reply<StoredObject> {
        let key = values::key(name);
        let is_confirmed = self.confirms_reads;
        let quorum = QuorumSettings { r: r.map(Level::Count), ..QuorumSettings::default() };
        self.read(move |node| async move {
            let db = node.db().with_quorum(quorum);
            let reply =
                if is_confirmed { db.get_confirmed(&key).await } else { db.get(&key).await };
            Ok(values::object(&key, &reply?, db.now()))
        })
        .await
    }

    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Reply<Option<Context>> {
        let preconditions =
            Preconditions { context: values::sealed(context), ..Preconditions::default() };
        Ok(match self.mutate(name, values::put(value), preconditions).await? {
            MutationOutcome::Object(reply) => Some(Context(context::encode(&reply.context))),
            MutationOutcome::Strong(reply) => Some(Context(context::encode(&reply.context))),
            MutationOutcome::Typed(_) => None,
        })
    }

    async fn delete(&self, name: ObjectName<'_>, context: Option<&Context>) -> Reply<()> {
        let preconditions =
            Preconditions { context: values::sealed(context), ..Preconditions::default() };
        self.mutate(name, Mutation::Delete, preconditions).await.map(drop)
    }

    async fn update(&self, name: ObjectName<'_>, update: &Update, attempts: Attempts) -> Reply<()> {
        let mutation = Mutation::Update(update.clone(), stator_db::Expiry::Default);
        self.send_update(name, mutation, attempts).await
    }

    async fn update_or_create(
        &self,
        name: ObjectName<'_>,
        update: &Update,
        expiry: Expiry,
    ) -> Reply<()> {
        if matches!(expiry, Expiry::At(at) if at <= self.now()) {
            let detail = "the expiry has passed".to_owned();
            return Err(named_problem(400, "ttl-invalid", detail, Outcome::Refused));
        }
        self.send_update(
            name,
            Mutation::Update(update.clone(), values::expiry(expiry)),
            Attempts::Several,
        )
        .await
    }

    async fn expire(&self, name: ObjectName<'_>, at: Option<SystemTime>) -> Reply<()> {
        let mutation = Mutation::Renew(at.map(values::wall_time));
        self.mutate(name, mutation, Preconditions::default()).await.map(drop)
    }

    async fn write_if(
        &self,
        name: ObjectName<'_>,
        value: Option<&StoredValue>,
        Conditions { version, fence }: Conditions,
    ) -> Reply<Decided> {
        let condition = version.map_or(Condition::None, Condition::version);
        let preconditions = Preconditions { condition, fence, ..Preconditions::default() };
        let outcome =
            self.mutate(name, value.map_or(Mutation::Delete, values::put), preconditions).await?;
        let MutationOutcome::Strong(StrongResponse { outcome, .. }) = outcome else {
            unreachable!("a strong key's outcome is no {outcome:?}")
        };
        Ok(match outcome {
            StrongOutcome::State(state) => Decided::Done { version: state.visible_version() },
            StrongOutcome::Duplicate { version, .. } => Decided::Done { version },
            StrongOutcome::Refused(reason, state) => {
                Decided::Refused { version: state.visible_version(), why: format!("{reason:?}") }
            }
        })
    }

    async fn tokens(&self, name: ObjectName<'_>) -> Reply<Tokens> {
        let key = values::key(name);
        let state = self.read(|node| async move { node.db().read_strong(&key).await }).await?;
        let document = json!({ "version": state.version, "fence": state.fence });
        Ok(serde_json::from_value(document).expect("the client reads the nodes' documents"))
    }

    async fn get_many(&self, gets: &[StoredGet]) -> Reply<Vec<Reply<StoredObject>>> {
        self.admit_batch().await?;
        let reads = gets
            .iter()
            .map(|get| self.get(ObjectName { bucket: &get.bucket, key: &get.key }, get.r));
        Ok(join_all(reads.collect::<Vec<_>>()).await)
    }

    async fn put_many(&self, puts: &[StoredPut]) -> Reply<Vec<Reply<Option<Context>>>> {
        self.admit_batch().await?;
        Ok(join_all(puts.iter().map(|put| self.put_in_batch(put)).collect::<Vec<_>>()).await)
    }

    fn objects(
        &self,
        bucket: &[u8],
        prefix: &Bytes,
    ) -> BoxStream<'static, Reply<(Bytes, StoredObject)>> {
        assert!(prefix.is_empty(), "no episode exports a prefix");
        let keys = self.keys(bucket, KeysQuery::default());
        let state = (self.clone(), Bytes::copy_from_slice(bucket), keys, None);
        let objects = stream::unfold(state, |(connection, bucket, mut keys, unread)| async move {
            let key: Reply<Bytes> = match unread {
                Some(key) => Ok(key),
                None => keys.next().await?,
            };
            let (item, unread) = match key {
                Ok(key) => {
                    match connection.get(ObjectName { bucket: &bucket, key: &key }, None).await {
                        Ok(object) => (Ok((key, object)), None),
                        Err(error) => (Err(error), Some(key)),
                    }
                }
                Err(error) => (Err(error), None),
            };
            Some((item, (connection, bucket, keys, unread)))
        });
        objects.boxed()
    }

    fn keys(&self, bucket: &[u8], query: KeysQuery) -> BoxStream<'static, Reply<Bytes>> {
        let lists_tombstones = query.include.as_deref() == Some("tombstone");
        let scan = KeyScan::new(values::bucket(bucket), Bytes::new(), None);
        let pages = stream::unfold((self.clone(), scan), move |(connection, scan)| async move {
            if scan.is_done() {
                return None;
            }
            let mut next = scan.clone();
            let page = connection.read(move |node| async move {
                let db = node.db();
                let mut entries = next.next_page(&db, PAGE_KEYS).await?;
                entries.retain(|entry| {
                    (entry.outline.outlined_versions(db.now()).values == 0) == lists_tombstones
                });
                Ok((entries, next))
            });
            Some(match page.await {
                Ok((entries, next)) => {
                    let keys = entries.iter().map(|entry| Ok(entry.key.key().as_bytes().clone()));
                    (keys.collect(), (connection, next))
                }
                Err(error) => (vec![Err(error)], (connection, scan)),
            })
        });
        pages.flat_map(stream::iter).boxed()
    }

    async fn is_listing_filtered(&self, _bucket: &[u8], _prefix: &[u8]) -> Reply<bool> {
        self.view().await.map(|_| false)
    }

    fn changes(&self, bucket: &[u8], since: Since) -> BoxStream<'static, Reply<ChangeEvent>> {
        let connection = self.clone();
        let bucket = values::bucket(bucket);
        let events = async move {
            let events = connection.read(|node| read_feed(node, bucket, since).map(Ok)).await;
            stream::iter(events.unwrap_or_else(|error| vec![Err(error)]))
        };
        events.flatten_stream().boxed()
    }
}
