//! A scenario's objects. Every value identifies its write, so that lost writes and corruption can be detected.
//!
//! ```text
//! value = magic (4 bytes) checksum of the rest (4) key number (4) version (4) random bytes
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use stator_bench::{BackgroundPlan, CausalProtocol, ErrorKind, Mix, NOT_FOUND, ValueSize};
use stator_client::{
    Client, ClientError, Context, Fetched, NewObject, ObjectName, Outcome, RequestOptions,
    RingClient,
};
use stator_core::identity::ActorId;
use stator_core::object::{
    BucketName, ConflictRule, Content, Key, Metadata, ObjectKey, ObjectState, Sibling, Value,
    context,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::time::Stamp;
use stator_core::token::PartitionCount;
use stator_core::version::Dot;

use crate::Result;
use crate::cluster::{Balancer, CONVERGE_TIMEOUT, clients, status};
use crate::harness::Cluster;
use crate::options::Options;
use crate::report::Report;

pub(crate) const BUCKET: &[u8] = b"measured";
pub(crate) const PUTS: Mix = Mix::Ratio { puts: 100, modifies: 0 };
pub(crate) const PUTS_AND_GETS: Mix = Mix::Ratio { puts: 50, modifies: 0 };
pub(crate) const UPDATES: Mix = Mix::Ratio { puts: 0, modifies: 100 };

// Error classes, which prefix the error kinds in a tally.
pub(crate) const REFUSED: &str = "refused";
pub(crate) const INDETERMINATE: &str = "indeterminate";
pub(crate) const DISCONNECTED: &str = "disconnected";
pub(crate) const ALL_ERRORS: &[&str] = &[REFUSED, INDETERMINATE, DISCONNECTED];

const MAGIC: &[u8] = b"\xF0val";
/// The load overwrites only this many keys per client, so that all other keys can be restored only by repair.
const WRITABLE_KEYS_PER_CLIENT: u32 = 16;
/// Requests in flight while the objects are stored or verified.
const CONCURRENCY: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// A scenario's load, unless the command line overrides it.
pub(crate) struct Defaults {
    pub(crate) objects: u32,
    pub(crate) value_bytes: u32,
    pub(crate) clients: usize,
    pub(crate) mix: Mix,
}

#[derive(Clone)]
pub(crate) enum Route {
    Balanced(Arc<Balancer>),
    Ring(RingClient),
}

/// Connects the load generator to the cluster, and tracks acknowledged writes. Clones share that state.
#[derive(Clone)]
pub(crate) struct Dataset {
    pub(crate) plan: BackgroundPlan,
    pub(crate) route: Route,
    next_version: Arc<AtomicU32>,
    /// The last acknowledged version of each key. The generator never writes a key concurrently.
    acknowledged: Arc<[AtomicU32]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    Intact,
    /// The object is absent, or older than its last acknowledged put.
    Lost,
    Corrupt,
}

impl Dataset {
    /// Stores all objects, and waits until they are fully replicated.
    pub(crate) async fn fill(
        cluster: &Cluster,
        options: &Options,
        defaults: Defaults,
        report: &mut Report,
    ) -> Result<Self> {
        let objects = options.objects.unwrap_or(defaults.objects);
        let value_bytes = options.value_bytes.unwrap_or(defaults.value_bytes);
        let clients = options.clients.unwrap_or(defaults.clients);
        report.record("objects", objects);
        report.record("value_bytes", value_bytes);
        let plan = BackgroundPlan {
            mix: defaults.mix,
            conns: clients.try_into()?,
            keys: objects.try_into()?,
            writable_keys: objects.min(WRITABLE_KEYS_PER_CLIENT * clients as u32),
            value_size: ValueSize::fixed(value_bytes as usize),
            rate: options.rate,
        };
        let dataset = Self {
            plan,
            route: Route::Balanced(Balancer::start(&cluster.nodes)),
            next_version: Arc::default(),
            acknowledged: (0..objects).map(|_| AtomicU32::new(0)).collect(),
        };
        let started_at = Instant::now();
        BackgroundPlan { conns: CONCURRENCY, ..plan }.fill(&dataset).await?;
        report.record_elapsed("fill", started_at);
        cluster.converge(CONVERGE_TIMEOUT)?;
        Ok(dataset)
    }

    pub(crate) fn keys(&self) -> std::ops::Range<u32> {
        0..self.plan.keys.get()
    }

    /// Reads a key from `r` replicas through one node, and checks its values.
    pub(crate) async fn check(
        &self,
        node: &Client,
        key: u32,
        r: u8,
    ) -> Result<ReadOutcome, ClientError> {
        let min_version = self.acknowledged[key as usize].load(Ordering::Relaxed);
        let values = match node.get(object(&key_name(key)), &read_options(r)).await? {
            Fetched::NotFound { .. } => Vec::new(),
            Fetched::Object(object) => vec![object.value],
            Fetched::Siblings(all) => {
                all.siblings.into_iter().map(|sibling| sibling.value).collect()
            }
        };
        let mut outcome = ReadOutcome::Lost;
        for value in values {
            match WriteId::decode(&value).filter(|id| id.key == key) {
                None => return Ok(ReadOutcome::Corrupt),
                // A later, indeterminate put may have replaced the acknowledged one.
                Some(id) if id.version >= min_version => outcome = ReadOutcome::Intact,
                Some(_) => {}
            }
        }
        Ok(outcome)
    }

    /// Reads all objects back, and requires that they are intact.
    pub(crate) async fn verify(&self, cluster: &Cluster, report: &mut Report) -> Result {
        let nodes = clients(&cluster.nodes);
        let reads = self.keys().zip(nodes.iter().cycle());
        let outcomes: Vec<_> = stream::iter(reads)
            .map(|(key, node)| stator_remote::retry(move || self.check(node, key, 2)))
            .buffer_unordered(CONCURRENCY.get())
            .try_collect()
            .await?;
        require_intact(&outcomes, "final", report);
        Ok(())
    }

    /// Returns the total size of the keys and encoded states in one replica of each of `partitions`. A
    /// partition that is listed twice counts twice.
    pub(crate) async fn replica_bytes(
        &self,
        cluster: &Cluster,
        partitions: impl Iterator<Item = u32>,
    ) -> Result<u64> {
        let ring =
            PartitionCount::new(status(&cluster.nodes[..1]).await?[0].ring_partitions as u32)?;
        let mut counts = BTreeMap::<u32, usize>::new();
        for key in self.keys() {
            let key =
                ObjectKey::new(BucketName::new(BUCKET.into())?, Key::new(key_name(key).into())?);
            *counts.entry(ring.partition_of(key.token()).get()).or_default() += 1;
        }
        let objects: usize = partitions.filter_map(|partition| counts.get(&partition)).sum();

        let bytes = vec![0; self.plan.value_size.max].into();
        let content = Content::Value(Value { bytes, metadata: Metadata::default() });
        let dot = Dot { actor: ActorId::new(1), counter: 1 << 10 };
        let sibling = Sibling::new(dot, Stamp::default(), content);
        let mut state = ObjectState::default();
        state.write(ConflictRule::Siblings, &context::Context::default(), sibling);
        Ok((objects * (BUCKET.len() + key_name(0).len() + state.encode().len())) as u64)
    }
}

impl CausalProtocol for Dataset {
    async fn read(&mut self, key: u32, _: bool) -> Result<Option<Context>, ErrorKind> {
        let name = key_name(key);
        let (name, options) = (object(&name), &RequestOptions::default());
        let result = match &self.route {
            Route::Balanced(nodes) => nodes.send(async |node| node.get(name, options).await).await,
            Route::Ring(client) => client.get(name, options).await,
        };
        match result.map_err(error_kind)? {
            Fetched::NotFound { .. } => Err(NOT_FOUND.into()),
            Fetched::Object(object) => Ok(object.head.context),
            Fetched::Siblings(siblings) => Ok(siblings.context),
        }
    }

    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        let version = self.next_version.fetch_add(1, Ordering::Relaxed);
        let value =
            NewObject { value: WriteId { key, version }.encode(value), ..NewObject::default() };
        let name = key_name(key);
        let (name, options) = (object(&name), &RequestOptions::default());
        let result = match &self.route {
            Route::Balanced(nodes) => {
                nodes.send(async |node| node.put(name, value.clone(), context, options).await).await
            }
            Route::Ring(client) => client.put(name, value, context, options).await,
        };
        let written = result.map_err(error_kind)?;
        self.acknowledged[key as usize].store(version, Ordering::Relaxed);
        Ok(written.context)
    }
}

fn error_kind(error: ClientError) -> ErrorKind {
    let class = if error.outcome() == Outcome::Refused { REFUSED } else { INDETERMINATE };
    match error {
        ClientError::Broken { .. } => DISCONNECTED.into(),
        ClientError::Problem(problem) => format!("{class}: {}", problem.slug).into(),
        other => format!("{class}: {other}").into(),
    }
}

pub(crate) struct WriteId {
    pub(crate) key: u32,
    version: u32,
}

impl WriteId {
    /// Builds a value by replacing the start of `random` with a header.
    fn encode(&self, random: &[u8]) -> Bytes {
        let body = [&self.key.to_be_bytes(), &self.version.to_be_bytes(), &random[16..]].concat();
        [MAGIC, &blake3::hash(&body).as_bytes()[..4], &body].concat().into()
    }

    /// Returns `None` unless `value` is intact.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let [_, key, version, ..] = value.strip_prefix(MAGIC)?.as_chunks().0 else { return None };
        let id = Self { key: u32::from_be_bytes(*key), version: u32::from_be_bytes(*version) };
        (id.encode(value) == value).then_some(id)
    }
}

pub(crate) fn require_intact(outcomes: &[ReadOutcome], phase: &str, report: &mut Report) {
    report.record(&format!("{phase}_reads"), outcomes.len());
    for (name, violation) in [("lost", ReadOutcome::Lost), ("corrupt", ReadOutcome::Corrupt)] {
        let count = outcomes.iter().filter(|&&outcome| outcome == violation).count();
        report.record(&format!("{phase}_reads_{name}"), count);
        report.require(count == 0, &format!("{phase} reads find no {name} write"));
    }
}

pub(crate) fn key_name(key: u32) -> String {
    format!("object/{key:09}")
}

pub(crate) fn object(key: &str) -> ObjectName<'_> {
    ObjectName { bucket: BUCKET, key: key.as_bytes() }
}

pub(crate) fn read_options(r: u8) -> RequestOptions {
    let quorum = QuorumOptions { r: Some(Level::Count(r)), ..QuorumOptions::default() };
    RequestOptions { quorum, timeout: None }
}
