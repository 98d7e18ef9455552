//! Writes whole objects: siblings, and sets or maps of any size. A restore, an import and a copy differ only in
//! whether they keep, replace or compare what they find.
//!
//! Such an object takes several requests. The writer can mark it until the last one, by a provisional expiry on its
//! first value, so that a later restore can tell an unfinished object from a client's.

pub(crate) mod collection;
pub mod compare;
pub(crate) mod creation;
pub(crate) mod exclusive;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::types::{Document, Kind, Update, json};
use stator_client::{
    Conditions, Context, Decided, Expiry, ObjectName, StoredGet, StoredObject, StoredPut,
    StoredValue, human,
};
use stator_core::object::{BucketName, Container};
use stator_core::types::UNFINISHED;
use tokio::sync::Mutex;

use self::collection::{PART_BYTES, into_members, is_typed, split_into_parts};
use self::compare::parse_context;
use crate::bucket::Bucket;
use crate::cluster::{Attempts, Horizon, Remote, Reply};
use crate::drops::DropWatch;
use crate::failure::Failure;
use crate::pipeline::Pipeline;

/// Whether an object is marked while it is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marking {
    Marked,
    Unmarked,
}

/// An object's values, as its new bucket keeps them.
#[derive(Default)]
pub(crate) struct NewValues {
    /// A typed value comes first.
    pub(crate) values: Vec<StoredValue>,
    /// Whether older siblings were dropped because the bucket keeps only one value.
    pub(crate) newest_only: bool,
    /// Whether the bucket has a default TTL.
    pub(crate) has_ttl: bool,
}

impl NewValues {
    pub(crate) fn bytes(&self) -> u64 {
        self.values.iter().map(|value| value.value.len() as u64).sum()
    }
}

/// The bucket properties that affect a write.
#[derive(Clone, Copy)]
pub(crate) struct BucketRules {
    /// Whether the bucket keeps only one value per object.
    pub(crate) is_single_valued: bool,
    ttl: Option<Duration>,
    pub(crate) generation: u64,
}

/// The outcome of a conditional write to a strong key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conditional {
    Done,
    /// The key has this version, or 0 if it has no value.
    Refused {
        version: u64,
    },
}

pub struct Writer {
    cluster: Remote,
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) jobs: usize,
    yields_since: Option<Horizon>,
    pub(crate) update_attempts: Attempts,
    rules: Mutex<BTreeMap<Bytes, BucketRules>>,
    drops: DropWatch,
}

impl Writer {
    /// A writer with up to `jobs` requests under way.
    pub fn new(cluster: Remote, jobs: usize) -> Self {
        let pipeline = Arc::new(Pipeline::new(cluster.clone(), jobs));
        Self::with_pipeline(cluster, pipeline, jobs)
    }

    fn with_pipeline(cluster: Remote, pipeline: Arc<Pipeline>, jobs: usize) -> Self {
        Self {
            cluster,
            pipeline,
            jobs,
            yields_since: None,
            update_attempts: Attempts::Several,
            rules: Mutex::default(),
            drops: DropWatch::default(),
        }
    }

    pub(crate) const fn cluster(&self) -> &Remote {
        &self.cluster
    }

    /// A writer that replaces nothing which others have written since that time.
    pub(crate) fn yielding(&self, since: Horizon) -> Self {
        let pipeline = Arc::clone(&self.pipeline);
        let writer = Self::with_pipeline(self.cluster.yielding(since), pipeline, self.jobs);
        Self { yields_since: Some(since), ..writer }
    }

    /// See [`Pipeline::request`].
    pub(crate) async fn request<T, F: Future<Output = Reply<T>>>(
        &self,
        attempt: impl FnMut() -> F,
    ) -> Reply<T> {
        Box::pin(self.pipeline.request(attempt)).await
    }

    /// Must precede the first write to a bucket.
    pub(crate) async fn watch_drops(&self, bucket: &Bytes) -> Reply<()> {
        self.drops.watch(&self.cluster, bucket).await
    }

    /// Fails if stored objects have been dropped with their bucket.
    pub async fn check_drops(&self) -> Result<(), Failure> {
        self.drops.check(&self.cluster).await
    }

    /// Selects the values that the bucket would keep.
    pub(crate) async fn adapt(
        &self,
        bucket: &Bytes,
        mut values: Vec<StoredValue>,
    ) -> Reply<NewValues> {
        let now = self.cluster.now();
        values.retain(|value| !matches!(value.expiry, Expiry::At(at) if at <= now));
        if values.is_empty() {
            return Ok(NewValues::default());
        }
        for value in &mut values {
            // Clamp the expiry as it will be stored, so that a second import finds it unchanged.
            if let Expiry::At(at) = &mut value.expiry {
                *at = human::clamp_time(*at);
            }
        }
        let BucketRules { is_single_valued, ttl, .. } = self.rules(bucket).await?;
        let newest_only = is_single_valued && values.len() > 1;
        if newest_only {
            // RFC 3339 in UTC sorts chronologically. On a tie, the last value wins.
            let newest = values.into_iter().max_by(|a, b| a.written_at.cmp(&b.written_at));
            values = newest.into_iter().collect();
        }
        for value in
            values.iter_mut().filter(|value| BucketName::is_strong_name(bucket) && is_typed(value))
        {
            // A strong key stores a counter as plain digits.
            if value.meta.get("type").is_some_and(|kind| kind == Kind::Counter.name())
                && value.meta.len() == 1
            {
                (value.content_type, value.meta) = Default::default();
            }
        }
        // A typed value replaces all existing values, so it is written first.
        values.sort_by_key(|value| !is_typed(value));
        Ok(NewValues { values, newest_only, has_ttl: ttl.is_some() })
    }

    pub(crate) async fn rules(&self, name: &Bytes) -> Reply<BucketRules> {
        let mut cache = self.rules.lock().await;
        if let Some(rules) = cache.get(name) {
            return Ok(*rules);
        }
        let bucket = Bucket::fetch(&self.cluster, name).await?;
        let rules = BucketRules {
            is_single_valued: bucket.is_single_valued(),
            ttl: bucket.ttl(),
            generation: bucket.generation(),
        };
        cache.insert(name.clone(), rules);
        Ok(rules)
    }

    /// Reads an object that probably resembles `values`, which keeps the responses to batches small.
    pub(crate) async fn read(
        &self,
        name: ObjectName<'_>,
        r: Option<u8>,
        values: &[StoredValue],
    ) -> Reply<StoredObject> {
        let bytes = values.iter().map(|value| value.value.len()).sum();
        match self.pipeline.get(StoredGet::new(name, r), bytes).await {
            Some(object) => Ok(object),
            None => self.request(|| self.cluster.get(name, r)).await,
        }
    }

    /// The values as the bucket has stored them, after [`Self::replace`] has returned `context`.
    pub(crate) async fn read_back(
        &self,
        name: ObjectName<'_>,
        r: Option<u8>,
        object: &NewValues,
        context: Option<&Context>,
    ) -> Reply<Vec<StoredValue>> {
        // A node adds nothing to such a value but its time, which the context has.
        if let [value] = &object.values[..]
            && value.meta.is_empty()
            && !is_typed(value)
            && !BucketName::is_strong_name(name.bucket)
            && let Some(expiry) = match value.expiry {
                Expiry::OfBucket if !object.has_ttl => Some(Expiry::Never),
                Expiry::OfBucket | Expiry::After(_) => None,
                fixed => Some(fixed),
            }
            && let Some(context) = context.and_then(parse_context)
            && !context.is_typed
        {
            let time = UNIX_EPOCH + Duration::from_millis(context.stamp.wall().as_millis());
            let written_at = Some(human::rfc3339(time));
            return Ok(vec![StoredValue { written_at, expiry, ..value.clone() }]);
        }
        Ok(self.read(name, r, &object.values).await?.values)
    }

    /// Replaces the versions that `context` covers. Each sibling is written with that context, so that they don't
    /// replace each other. Returns a context that covers the first value.
    pub(crate) async fn replace(
        &self,
        name: ObjectName<'_>,
        values: &[StoredValue],
        context: Option<&Context>,
        marking: Marking,
    ) -> Reply<Option<Context>> {
        match values {
            [value] if !is_typed(value) => self.put(name, value, context).await,
            _ => Box::pin(self.replace_in_steps(name, values, context, marking)).await,
        }
    }

    async fn replace_in_steps(
        &self,
        name: ObjectName<'_>,
        values: &[StoredValue],
        context: Option<&Context>,
        marking: Marking,
    ) -> Reply<Option<Context>> {
        let Some((first, siblings)) = values.split_first() else { return Ok(None) };
        let mut parts = parts_of(name.bucket, first, marking).into_iter();
        let mut head = first.clone();
        let is_split = parts.len() > 0;
        if let Some(part) = parts.next() {
            head.value = json::write(&part).into();
        }
        let is_marked = marking == Marking::Marked && (is_split || !siblings.is_empty());
        if is_marked {
            head.expiry = provisional_expiry(first);
        }
        let head_context = self.put(name, &head, context).await?;
        let mut expiry = first.expiry;
        if is_split && !is_marked {
            // The node has turned a time to live into a time. Without a value, that time has passed already.
            let stored = self.read(name, None, values).await?.values;
            let Some(stored) = stored.iter().find(|value| is_typed(value)) else { return Ok(None) };
            expiry = stored.expiry;
        }
        // Only the first step can be exclusive, since the others would meet it.
        let yielding = self.yields_since.map(|since| self.yielding(since.shared()));
        let writer = yielding.as_ref().unwrap_or(self);
        writer.update(name, &parts.map(Update::with_members_of).collect::<Vec<_>>()).await?;
        writer.put_all(name, siblings, context).await?;
        if is_marked && !is_typed(first) {
            writer.put(name, first, head_context.as_ref()).await?;
        } else if is_marked || is_split && expiry != Expiry::Never {
            // If an unmarked collection has expired midway, its later parts have created it again without an expiry.
            writer.expire(name, expiry).await?;
        }
        Ok(head_context)
    }

    fn has_passed(&self, expiry: Expiry) -> bool {
        matches!(expiry, Expiry::At(at) if at <= self.cluster.now())
    }

    pub(crate) async fn update(&self, name: ObjectName<'_>, updates: &[Update]) -> Reply<()> {
        for update in updates {
            self.request(|| self.cluster.update(name, update, self.update_attempts)).await?;
        }
        Ok(())
    }

    /// The time that an expiry means for a write that is made now.
    pub(crate) async fn resolve(&self, bucket: &Bytes, expiry: Expiry) -> Reply<Expiry> {
        let ttl = match expiry {
            Expiry::OfBucket => self.rules(bucket).await?.ttl,
            Expiry::After(ttl) => Some(ttl),
            fixed => return Ok(fixed),
        };
        let end = ttl.and_then(|ttl| self.cluster.now().checked_add(ttl));
        Ok(end.map_or(Expiry::Never, |end| Expiry::At(human::clamp_time(end))))
    }

    /// Sets a typed value's expiry.
    pub(crate) async fn expire(&self, name: ObjectName<'_>, expiry: Expiry) -> Reply<()> {
        let at = if let Expiry::At(at) = expiry { Some(at) } else { None };
        self.request(|| self.cluster.expire(name, at)).await
    }

    pub(crate) async fn put_all(
        &self,
        name: ObjectName<'_>,
        values: &[StoredValue],
        context: Option<&Context>,
    ) -> Reply<()> {
        for value in values {
            self.put(name, value, context).await?;
        }
        Ok(())
    }

    /// Stores a value and returns a context that covers it, or `None` if the value has expired in the meantime.
    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Reply<Option<Context>> {
        let mut put = StoredPut::new(name, value.clone());
        put.context = context.cloned();
        let result = match self.pipeline.put(put, self.yields_since).await {
            Some(result) => result,
            None => self.request(|| self.cluster.put(name, value, context)).await,
        };
        match result {
            Err(_) if self.has_passed(value.expiry) => Ok(None),
            result => result,
        }
    }

    /// Stores a strong key's value, or deletes it.
    pub(crate) async fn write_if(
        &self,
        name: ObjectName<'_>,
        value: Option<&StoredValue>,
        conditions: Conditions,
    ) -> Reply<Conditional> {
        if let Some(value) = value {
            let mut put = StoredPut::new(name, value.clone());
            put.conditions = conditions;
            if let Some(result) = self.pipeline.put(put, None).await {
                return result.map(|_| Conditional::Done);
            }
        }
        match self.request(|| self.cluster.write_if(name, value, conditions)).await {
            Ok(Decided::Done { .. }) => Ok(Conditional::Done),
            Ok(Decided::Refused { version, .. }) => Ok(Conditional::Refused { version }),
            Err(_) if value.is_some_and(|value| self.has_passed(value.expiry)) => {
                Ok(Conditional::Done)
            }
            Err(error) => Err(error),
        }
    }
}

/// The parts of a set or map, or none if it counts as one write. Even a small one has several rows, so a mark must
/// cover it.
fn parts_of(bucket: &[u8], value: &StoredValue, marking: Marking) -> Vec<Document> {
    let is_small = marking == Marking::Unmarked && value.value.len() <= PART_BYTES;
    if is_small {
        return Vec::new();
    }
    let members = members_of(bucket, value).filter(|(_, members)| members.len() > 1);
    members
        .map(|(container, members)| split_into_parts(container, members.iter()))
        .unwrap_or_default()
}

/// The members of a set or map that has a row for each. A strong key stores any collection as one value.
fn members_of(
    bucket: &[u8],
    value: &StoredValue,
) -> Option<(Container, BTreeMap<Bytes, Document>)> {
    if !is_typed(value) || BucketName::is_strong_name(bucket) {
        return None;
    }
    let document = json::read(&value.value).ok()?;
    Some((document.kind().container()?, into_members(document)))
}

/// The expiry that marks the first value of an unfinished object. For typed values it is a constant, because
/// the next restore may use a newer backup.
fn provisional_expiry(first: &StoredValue) -> Expiry {
    match first.expiry {
        Expiry::At(at) if !is_typed(first) => Expiry::At(at + Duration::from_millis(1)),
        _ => Expiry::At(UNIX_EPOCH + Duration::from_millis(UNFINISHED.as_millis())),
    }
}

pub(crate) fn is_unfinished_typed(value: &StoredValue) -> bool {
    is_typed(value) && value.expiry == provisional_expiry(value)
}

/// Whether `existing` is a provisional value left by an interrupted restore.
pub(crate) fn is_provisional(existing: &StoredValue, values: &[StoredValue]) -> bool {
    let is_provisional_of = |value: &StoredValue| {
        existing.value == value.value && existing.expiry == provisional_expiry(value)
    };
    is_unfinished_typed(existing) || values.iter().any(is_provisional_of)
}
