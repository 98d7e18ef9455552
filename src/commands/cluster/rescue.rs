//! `stator cluster rescue`: copies data back into the cluster from a removed node that holds the only copy.
//!
//! The receiving node decides which rows are safe to merge. Those that the cluster may have deleted are skipped
//! unless the operator passes `--with-doubtful`. For values that it can't merge, [`classify_version`] decides.

mod receipts;

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_backup::restore::raise_versions;
use stator_client::{
    Client, ClientError, Conditions, Decided, EntryDocument, Expiry, Fetched, ObjectName,
    ReplicaDocument, RequestOptions, RescueRequest, RescueResponse, RingClient, RingOptions,
    StoredValue, VersionDocument,
};
use stator_core::object::{Cell, ConflictRule, ObjectKey, ObjectState, Sibling, Value};
use stator_core::protocol::collect::CollectRound;
use stator_core::time::WallTime;
use stator_core::types::{Head, Seen, member_value};
use stator_core::version::{Dot, VersionVector};
use stator_db::{Receipt, ReplicaSummary, VersionVerdict, classify_version};
use stator_node::{OfflineObject, OfflineStore};
use stator_tool::owners::Owners;
use tokio::sync::Mutex;

use self::receipts::Receipts;
use crate::cli::Connection;
use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

const CONCURRENCY: usize = 16;
const KEY_LOCKS: usize = 256;
/// The maximum number of failed objects to list by name. The rest are only counted.
const MAX_LISTED_FAILURES: usize = 20;
const MAY_BE_COUNTED: &str =
    "the cluster's counter may already include its increments: check it by hand";
const COPIED_ANOTHER_VALUE: &str =
    "an earlier rescue has copied another value of this key: check it by hand";

#[derive(Default, Serialize)]
struct Totals {
    /// Objects, members and hints that were checked.
    looked_at: u64,
    /// Versions and rows of typed objects that were copied back.
    put_back: u64,
    /// Objects whose versions are all already known to the cluster.
    known: u64,
    /// Versions that were skipped because the cluster may have deleted them after the node's removal.
    doubtful: u64,
    failed: u64,
    /// Objects and hints so damaged that even their keys are unreadable.
    unreadable: u64,
}

struct Rescue {
    client: Client,
    ring: RingClient,
    owners: Owners,
    receipts: Receipts,
    with_doubtful: bool,
    /// Whether the data is from another cluster, whose versions and drop counts mean nothing here.
    is_foreign: bool,
    now: WallTime,
    histories: Mutex<HashMap<Vec<u8>, BucketHistory>>,
    /// The collections of another cluster that this one lacked until now.
    new_collections: Mutex<HashSet<ObjectKey>>,
    /// A key may have a row and several hints. Each must be judged after the copy of the one before.
    key_locks: Vec<Mutex<()>>,
}

#[derive(Clone)]
struct BucketHistory {
    /// Objects that predate the last drop must stay deleted.
    drops: u64,
    /// The strong bucket that has replaced a Redis database. That counts as its last drop.
    replaced_by: Option<String>,
    is_last_write_wins: bool,
}

/// Copies data that only exists in this data directory back to the cluster.
pub(super) async fn run(data: &Path, with_doubtful: bool, connection: Connection) -> CommandResult {
    let client = connection.admin_client().await?;
    client.ready().await?;
    let mut node_data = OfflineStore::open(data).map_err(|error| {
        Failure::new(error.to_string())
            .with_advice("stop the node, and name its data directory with --data")
    })?;
    let members = client.cluster().await?.members;
    if members.iter().any(|member| member.id == node_data.id() && !member.is_removed()) {
        let text =
            format!("{} is a member of the cluster, so its data is not lost", node_data.name);
        return Err(Failure::new(text).with_advice("start the node again"));
    }
    let is_foreign =
        client.cluster_id().await?.is_some_and(|id| id != node_data.cluster.to_string());
    if is_foreign {
        let text = format!("{} was a member of another cluster", node_data.name);
        if !with_doubtful {
            return Err(Failure::new(text).with_advice(
                "check --data and --endpoint; --with-doubtful copies its objects anyway, and may overwrite this cluster's",
            ));
        }
        anstream::eprintln!("warning: {text}");
    }
    if let Some(gap) = node_data.gap {
        anstream::eprintln!("warning: {gap}; the rest is rescued");
    }
    let owners = Owners::discover(&client).await?;
    let now = wall_time(SystemTime::now());
    let ring = RingClient::pinned(RingOptions::new(client.endpoint().clone()));
    let rescue = Rescue {
        receipts: Receipts::new(&client).await?,
        client,
        ring,
        owners,
        with_doubtful,
        is_foreign,
        now,
        histories: Mutex::default(),
        new_collections: Mutex::default(),
        key_locks: (0..KEY_LOCKS).map(|_| Mutex::default()).collect(),
    };
    let mut totals = Totals::default();
    let (mut failures, mut max_version) = (Vec::new(), None);
    // After a forced recovery of its own, the node's rounds don't show which collections it has missed.
    let has_diverged =
        members.iter().any(|member| member.share > 0.0 && node_data.has_removed(&member.id));
    loop {
        let read_error =
            |error| Failure::new(format!("can't read the rest of the node's store: {error}"));
        let batch = node_data.next_batch().map_err(read_error)?;
        if batch.is_empty() {
            break;
        }
        totals.looked_at += batch.len() as u64;
        max_version = max_version.max(batch.iter().filter_map(highest_token).max());
        let mut results = stream::iter(batch)
            .map(|object| if has_diverged { OfflineObject { round: 0, ..object } } else { object })
            .map(|object| rescue.rescue_object(object))
            .buffer_unordered(CONCURRENCY);
        while let Some((name, outcome)) = results.next().await {
            let problem = match outcome {
                Ok(counts) => {
                    totals.put_back += counts.restored;
                    totals.doubtful += counts.doubtful;
                    totals.known += u64::from(counts.restored + counts.doubtful == 0);
                    (counts.doubtful > 0)
                        .then(|| "the cluster may have deleted it since".to_owned())
                }
                Err(reason) => {
                    totals.failed += 1;
                    Some(reason)
                }
            };
            if let Some(reason) = problem.filter(|_| failures.len() < MAX_LISTED_FAILURES) {
                failures.push((name, reason));
            }
        }
    }
    totals.unreadable = node_data.unreadable;
    files::report_failures(&failures);
    if let Some(version) = max_version.filter(|_| is_foreign || has_diverged)
        && let Some(warning) = raise_versions(&rescue.client, version).await?
    {
        anstream::eprintln!("warning: {warning}");
    }
    report(&totals, connection.json)
}

/// An upper bound on a strong key's version and fence.
fn highest_token(object: &OfflineObject) -> Option<u64> {
    let state = object.state.as_ref().ok().filter(|_| object.key.bucket().is_strong())?;
    state.siblings().iter().map(|sibling| sibling.dot.counter).chain(object.fence).max()
}

#[derive(Default)]
struct RescueCounts {
    restored: u64,
    doubtful: u64,
}

/// A row with live plain values.
#[derive(Clone)]
struct PlainRow<'a> {
    object: &'a OfflineObject,
    state: &'a ObjectState,
    /// Last-write-wins if the row or its bucket is.
    rule: ConflictRule,
    /// Oldest first, so that the newest is copied last.
    versions: Vec<(&'a Sibling, &'a Value)>,
    /// Absent without access to them.
    receipts: Option<Vec<Receipt>>,
}

impl PlainRow<'_> {
    /// Whether the verdicts must be renewed after the attempt to write `started`.
    fn is_outdated_by(&self, current: Option<&[Receipt]>, started: &Receipt) -> bool {
        let Some(known) = &self.receipts else { return false };
        // Another rescue may have added one. If receipts can't be written, their absence doesn't rule out an earlier copy.
        let is_new = |receipt| receipt != started && !known.contains(receipt);
        current.is_none_or(|current| current.iter().any(is_new))
    }

    fn classify(&self, replicas: &[ReplicaSummary]) -> Vec<VersionVerdict> {
        let row = Seen { round: self.object.round, generation: None, state: self.state.clone() };
        let versions = self.versions.iter();
        versions
            .map(|(sibling, _)| {
                classify_version(sibling, &row, self.rule, self.receipts.as_deref(), replicas)
            })
            .collect()
    }
}

impl Rescue {
    async fn rescue_object(&self, object: OfflineObject) -> (String, Result<RescueCounts, String>) {
        let (bucket, key) = (object.key.bucket().as_bytes(), object.key.key().as_bytes());
        let member = object.key.member().map(|(_, name)| format!(", member {}", format_key(&name)));
        let display_name =
            format!("{}/{}{}", format_key(bucket), format_key(key), member.unwrap_or_default());
        let _lock = self.key_locks[object.key.token().get() as usize % KEY_LOCKS].lock().await;
        let result = self.put_unseen(ObjectName { bucket, key }, &object).await;
        (display_name, result)
    }

    async fn put_unseen(
        &self,
        name: ObjectName<'_>,
        object: &OfflineObject,
    ) -> Result<RescueCounts, String> {
        let history = self.history(name.bucket).await.map_err(|error| error.to_string())?;
        let generation = object.key.generation().0;
        if let Some(strong) = history.replaced_by.filter(|_| history.drops == generation + 1) {
            return self
                .put_converted(ObjectName { bucket: strong.as_bytes(), ..name }, object)
                .await;
        }
        if history.drops != generation {
            if self.is_foreign {
                return Err("its bucket was dropped in one of the two clusters".to_owned());
            }
            if history.drops < generation {
                return Err("the cluster has missed a drop of its bucket: export anything that you still need from it, and drop it".to_owned());
            }
            return Ok(RescueCounts::default());
        }
        let state = object.state.as_ref().map_err(Clone::clone)?;
        let live = |sibling| Some((sibling, Sibling::live(sibling, self.now)?));
        let mut versions: Vec<_> = state.siblings().iter().filter_map(live).collect();
        versions.sort_by_key(|(sibling, _)| (sibling.stamp, sibling.dot));
        let is_typed = has_typed_value(object, state, self.now);
        if versions.is_empty() && !is_typed {
            return self.put_fence(name, object.fence).await;
        }
        let rule =
            if history.is_last_write_wins { ConflictRule::LastWriteWins } else { state.rule() };
        let is_last_write_wins = rule == ConflictRule::LastWriteWins;
        let receipts =
            if self.keeps_receipts(&object.key) && (!versions.is_empty() || is_last_write_wins) {
                self.receipts.read(&object.key).await?
            } else {
                Some(Vec::new())
            };
        let has_receipts = receipts.as_ref().is_some_and(|receipts| !receipts.is_empty());
        if is_typed {
            if self.is_foreign && self.may_count_twice(name, &object.key, state).await? {
                return Err(MAY_BE_COUNTED.to_owned());
            }
            // The copy has a new time, so it would hide the merged row.
            if has_receipts && is_last_write_wins {
                return Err(COPIED_ANOTHER_VALUE.to_owned());
            }
            // The merge would include the plain values beside the typed one.
            if !self.with_doubtful && !versions.is_empty() && (has_receipts || receipts.is_none()) {
                return Ok(RescueCounts { restored: 0, doubtful: 1 });
            }
            return self.count_merge(self.merge(object, state).await);
        }
        let row = PlainRow { object, state, rule, versions, receipts };
        // The expiry of a typed value beside it must not reach the cluster's. Nor may a conflict rule that drops siblings.
        let mut can_merge = self.keeps_receipts(&object.key)
            && (history.is_last_write_wins || !is_last_write_wins)
            && Head::from_state(state).value.is_none()
            && !has_receipts;
        if can_merge && row.receipts.is_none() && !self.with_doubtful {
            can_merge =
                !row.classify(&self.replicas(name).await?).contains(&VersionVerdict::Doubtful);
        }
        if can_merge {
            match self.merge(object, state).await {
                // The nodes are too old, the row is too large, or the user lacks the `cluster` permission.
                Err(ClientError::Problem(problem))
                    if matches!(problem.status, 400 | 403 | 404 | 413) => {}
                response => return self.count_merge(response),
            }
        }
        self.copy_versions(name, &row).await
    }

    /// A strong key is never copied twice, nor is a member ever copied. Another cluster's objects would double in number.
    fn keeps_receipts(&self, key: &ObjectKey) -> bool {
        !self.is_foreign && !key.bucket().is_strong() && !key.is_member()
    }

    async fn replicas(&self, name: ObjectName<'_>) -> Result<Vec<ReplicaSummary>, String> {
        self.owners.copies(name).await?.iter().map(summarize).collect()
    }

    /// With last-write-wins, a copy would overwrite a later write that only an absent owner has.
    async fn check_owners_are_up(&self, name: ObjectName<'_>) -> Result<(), String> {
        let location = self.client.locate(name).await.map_err(|error| error.to_string())?;
        match location.primaries.iter().find(|owner| owner.state == "down") {
            Some(owner) => Err(format!(
                "{} is down and may have a later value: start or remove it",
                owner.name
            )),
            None => Ok(()),
        }
    }

    /// Restores values as new writes.
    async fn copy_versions(
        &self,
        name: ObjectName<'_>,
        row: &PlainRow<'_>,
    ) -> Result<RescueCounts, String> {
        let PlainRow { object, state, .. } = row;
        let replicas = self.replicas(name).await?;
        let (mut values, mut skipped) = (Vec::new(), Vec::new());
        for (&(sibling, value), verdict) in row.versions.iter().zip(row.classify(&replicas)) {
            match verdict {
                // A restore writes old values with new times.
                VersionVerdict::Known
                    if self.is_foreign && !self.has_bytes(name, value).await? =>
                {
                    return Err(
                        "the cluster has another value, which may be older: check it by hand"
                            .to_owned(),
                    );
                }
                VersionVerdict::Known => {}
                VersionVerdict::Ambiguous => return Err(COPIED_ANOTHER_VALUE.to_owned()),
                // For example, a write that failed on the removed node can be later than the key's last acknowledged one.
                _ if object.key.bucket().is_strong() && self.has_state(name).await? => {
                    return Err(
                        "the cluster has another state of this strong key: check it by hand"
                            .to_owned(),
                    );
                }
                VersionVerdict::Doubtful
                    if !self.with_doubtful && !self.has_copy(name, value).await? =>
                {
                    skipped.push(sibling.dot);
                }
                VersionVerdict::Doubtful | VersionVerdict::Restore => values.push(value),
            }
        }
        let is_last_write_wins = row.rule == ConflictRule::LastWriteWins;
        if is_last_write_wins && !values.is_empty() && !object.key.bucket().is_strong() {
            self.check_owners_are_up(name).await?;
        }
        let mut counts = RescueCounts { restored: 0, doubtful: skipped.len() as u64 };
        let needs_receipt = !values.is_empty() && self.keeps_receipts(&object.key);
        let (vector, written_at) = (state.vector().clone(), state.newest_stamp().wall());
        let cluster = ReplicaSummary::joined_vector(&replicas);
        let started =
            Receipt { vector, skipped, written_at, cluster, is_finished: false, copy: None };
        // Written first, in case the command is interrupted after a copy.
        let has_receipt = needs_receipt && self.receipts.write(&object.key, &started).await?;
        if needs_receipt {
            let receipts = if has_receipt { self.receipts.read(&object.key).await? } else { None };
            if row.is_outdated_by(receipts.as_deref(), &started) {
                return Box::pin(self.copy_versions(name, &PlainRow { receipts, ..row.clone() }))
                    .await;
            }
        }
        for value in &values {
            counts.restored += u64::from(self.put(name, value, object.fence).await?);
        }
        let Some(newest) = values.last().filter(|_| has_receipt) else { return Ok(counts) };
        let replicas = self.replicas(name).await?;
        let cluster = ReplicaSummary::joined_vector(&replicas);
        // The copy's dot is unknown if only fallbacks have it, or if a client has already replaced it.
        let is_visible = (counts.restored == 0 || !started.cluster.includes(&cluster))
            && (!is_last_write_wins || self.has_copy(name, newest).await?);
        if is_visible {
            let versions = replicas.iter().flat_map(|replica| replica.versions.iter().copied());
            let copy =
                versions.max_by_key(|&(dot, time)| (time, dot)).filter(|_| is_last_write_wins);
            self.receipts
                .write(&object.key, &Receipt { cluster, is_finished: true, copy, ..started })
                .await?;
        }
        Ok(counts)
    }

    /// Rescues an object of a Redis database that was made strong. That dropped its tombstones, so all are doubtful.
    async fn put_converted(
        &self,
        name: ObjectName<'_>,
        object: &OfflineObject,
    ) -> Result<RescueCounts, String> {
        let state = object.state.as_ref().map_err(Clone::clone)?;
        let newest = state.siblings().iter().max_by_key(|sibling| sibling.stamp);
        match (newest.and_then(|sibling| sibling.live(self.now)), has_typed_value(object, state, self.now)) {
            (None, false) => Ok(RescueCounts::default()),
            _ if !self.with_doubtful => Ok(RescueCounts { restored: 0, doubtful: 1 }),
            (Some(value), false) => {
                let is_stored = !self.has_state(name).await? && self.put(name, value, None).await?;
                Ok(RescueCounts { restored: is_stored.into(), doubtful: 0 })
            }
            (_, true) => Err("its database was made strong: rescue it into a new cluster, and export it from there".to_owned()),
        }
    }

    /// Restores the fence of a strong key without a value, so that it still refuses stale writers.
    async fn put_fence(
        &self,
        name: ObjectName<'_>,
        fence: Option<u64>,
    ) -> Result<RescueCounts, String> {
        if fence.is_none() || self.has_state(name).await? {
            return Ok(RescueCounts::default());
        }
        let bucket = self.ring.strong(name.bucket.to_vec());
        let delete = || bucket.delete_if(name.key, Conditions { version: Some(0), fence });
        stator_backup::retry(delete).await.map_err(|error| error.to_string())?;
        Ok(RescueCounts { restored: 1, doubtful: 0 })
    }

    /// Whether any owner has a value or a tombstone.
    async fn has_state(&self, name: ObjectName<'_>) -> Result<bool, String> {
        Ok(self.owners.copies(name).await?.iter().any(|copy| copy.state.is_some()))
    }

    /// Whether a row has increments for a key that this cluster has too. A restore writes a total under new ids.
    async fn may_count_twice(
        &self,
        name: ObjectName<'_>,
        key: &ObjectKey,
        state: &ObjectState,
    ) -> Result<bool, String> {
        if state.has_collection_head() && !key.is_member() && !self.has_state(name).await? {
            self.new_collections.lock().await.insert(key.clone());
        }
        if key.is_member() && self.new_collections.lock().await.contains(&key.head()) {
            return Ok(false);
        }
        let has_increments =
            state.entries().iter().any(|entry| matches!(entry.cell, Cell::Count(_)));
        Ok(has_increments && self.has_state(name).await?)
    }

    async fn history(&self, bucket: &[u8]) -> Result<BucketHistory, ClientError> {
        let mut cache = self.histories.lock().await;
        if let Some(history) = cache.get(bucket) {
            return Ok(history.clone());
        }
        let properties = stator_backup::retry(|| self.client.bucket(bucket)).await?;
        let drops = properties.get("drops").and_then(serde_json::Value::as_u64).unwrap_or(0);
        let is_last_write_wins = properties.get("conflicts").is_some_and(|rule| rule == "lww");
        let replaced_by =
            properties.get("replaced_by").and_then(|name| Some(name.as_str()?.to_owned()));
        Ok(cache
            .entry(bucket.to_vec())
            .or_insert(BucketHistory { drops, replaced_by, is_last_write_wins })
            .clone())
    }

    async fn merge(
        &self,
        object: &OfflineObject,
        state: &ObjectState,
    ) -> Result<RescueResponse, ClientError> {
        let row = Seen { round: object.round, generation: None, state: state.clone() };
        let mut request = RescueRequest::new(&object.key, &row);
        request.with_doubtful = self.with_doubtful;
        stator_backup::retry(|| self.client.rescue(&request)).await
    }

    fn count_merge(
        &self,
        response: Result<RescueResponse, ClientError>,
    ) -> Result<RescueCounts, String> {
        match response {
            Ok(RescueResponse::Known) => Ok(RescueCounts::default()),
            Ok(RescueResponse::Merged) => Ok(RescueCounts { restored: 1, doubtful: 0 }),
            Ok(RescueResponse::MayBeCounted) if self.with_doubtful => {
                Err(MAY_BE_COUNTED.to_owned())
            }
            Ok(_) => Ok(RescueCounts { restored: 0, doubtful: 1 }),
            Err(ClientError::Problem(problem)) if problem.status == 404 => {
                Err("this node can't rescue typed objects: upgrade it, or name another one"
                    .to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    async fn has_bytes(&self, name: ObjectName<'_>, value: &Value) -> Result<bool, String> {
        let fetched = self.client.get(name, &RequestOptions::default()).await;
        Ok(match fetched.map_err(|error| error.to_string())? {
            Fetched::Object(object) => object.value == value.bytes,
            Fetched::Siblings(existing) => existing
                .siblings
                .iter()
                .any(|sibling| !sibling.deleted && sibling.value == value.bytes),
            Fetched::NotFound { .. } => false,
        })
    }

    /// Whether the cluster has the value with the same type, metadata and expiry.
    async fn has_copy(&self, name: ObjectName<'_>, value: &Value) -> Result<bool, String> {
        let object = self.client.get_stored(name).await.map_err(|error| error.to_string())?;
        let original = stored_value(value);
        Ok(object.values.iter().any(|copy| {
            (&copy.value, &copy.meta, copy.expiry)
                == (&original.value, &original.meta, original.expiry)
                && (original.content_type.is_none() || copy.content_type == original.content_type)
        }))
    }

    /// Stores a value as a new sibling, unless an equal value already exists, e.g. from an earlier run.
    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &Value,
        fence: Option<u64>,
    ) -> Result<bool, String> {
        if self.has_copy(name, value).await? {
            return Ok(false);
        }
        let value = stored_value(value);
        let expiry = value.expiry;
        let result = if name.bucket.starts_with(b"strong.") {
            let bucket = self.ring.strong(name.bucket.to_vec());
            let create =
                || bucket.store_if(name.key, value.clone(), Conditions { version: Some(0), fence });
            stator_backup::retry(create)
                .await
                .map(|decided| matches!(decided, Decided::Done { .. }))
        } else {
            stator_backup::retry(|| self.client.store(name, value.clone(), None))
                .await
                .map(|_| true)
        };
        match result {
            // The value expired during the rescue.
            Err(_) if matches!(expiry, Expiry::At(at) if at <= SystemTime::now()) => Ok(false),
            result => result.map_err(|error| error.to_string()),
        }
    }
}

fn stored_value(value: &Value) -> StoredValue {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let metadata = &value.metadata;
    let expires_at = metadata.expires_at.map(|at| Duration::from_millis(at.as_millis()));
    StoredValue {
        value: value.bytes.clone(),
        content_type: Some(text(&metadata.content_type)).filter(|kind| !kind.is_empty()),
        meta: metadata.user.iter().map(|(name, value)| (text(name), text(value))).collect(),
        written_at: None,
        expiry: expires_at.map_or(Expiry::Never, |at| Expiry::At(SystemTime::UNIX_EPOCH + at)),
    }
}

/// Whether this row holds a typed value or collection member that is live according to the removed node's
/// data.
fn has_typed_value(object: &OfflineObject, state: &ObjectState, now: WallTime) -> bool {
    let Some((container, _)) = object.key.member() else {
        return Head::from_state(state).live(now).is_some();
    };
    let head = object.head.as_ref();
    head.is_none_or(|head| head.container(now) == Some(container))
        && member_value(state, head.map(|head| head.floor).unwrap_or_default()).is_some()
}

/// Parses a replica's report. Fails on any invalid entry, since ignoring one could resurrect deleted data.
fn summarize(replica: &ReplicaDocument) -> Result<ReplicaSummary, String> {
    let invalid = |text: &str| format!("{} reported an invalid version: {text:?}", replica.name);
    let parse_dot = |entry: &EntryDocument| -> Result<Dot, String> {
        let actor = entry.actor.parse().map_err(|_| invalid(&entry.actor))?;
        Ok(Dot { actor, counter: entry.counter })
    };
    let (mut vector, mut versions) = (VersionVector::new(), Vec::new());
    if let Some(state) = &replica.state {
        for entry in &state.vector {
            vector.observe(parse_dot(entry)?);
        }
        for VersionDocument { dot, written_at, .. } in &state.siblings {
            let time = humantime::parse_rfc3339(written_at).map_err(|_| invalid(written_at))?;
            versions.push((parse_dot(dot)?, wall_time(time)));
        }
    }
    Ok(ReplicaSummary { round: CollectRound(replica.round), vector, versions })
}

fn wall_time(time: SystemTime) -> WallTime {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime::from_millis(since_epoch.as_millis() as u64)
}

fn report(totals: &Totals, json: bool) -> CommandResult {
    if json {
        output::json(totals)?;
    } else {
        output::line(&format!(
            "objects read: {}; versions restored: {}; known to the cluster: {}",
            totals.looked_at, totals.put_back, totals.known
        ))?;
        if totals.doubtful > 0 {
            output::line(&format!(
                "skipped: {}. The cluster has no record of them, and may have deleted them since \
                 the node was removed. To restore them as well, add --with-doubtful",
                totals.doubtful
            ))?;
        }
    }
    let lost = totals.failed + totals.unreadable;
    if lost == 0 {
        return Ok(Exit::Success);
    }
    let detail = match totals.unreadable {
        0 => String::new(),
        count => format!(", {count} of them so damaged that their names are unknown"),
    };
    let text = format!("{lost} objects could not be restored{detail}");
    Err(Failure::new(text).with_advice("run the command again: restored objects are skipped"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stator_core::identity::ActorId;

    use super::*;

    /// Builds a replica report in the format that released versions send.
    fn replica(actor: &str, times: &[&str]) -> ReplicaDocument {
        let dot = json!({ "actor": actor, "counter": 3 });
        let version = |time| json!({ "dot": dot, "written_at": time, "deleted": false });
        let document = json!({
            "name": "n1", "id": "a1", "partition": 0, "is_replica": true, "counts": true, "round": 4,
            "state": {
                "digest": "", "bytes": 0, "conflicts": "siblings", "vector": [dot],
                "siblings": times.iter().map(version).collect::<Vec<_>>(), "siblings_count": times.len(),
            },
        });
        serde_json::from_value(document).expect("a valid report")
    }

    #[test]
    fn unreadable_objects_fail_rescue() {
        let totals = Totals { unreadable: 2, ..Totals::default() };
        let failure = report(&totals, false).expect_err("two objects are lost");
        assert!(failure.to_string().starts_with("2 objects"), "{failure}");
    }

    #[test]
    fn summarize_parses_ids_and_times_strictly() {
        let times = ["1970-01-01T00:00:09.250Z", "1970-01-01T00:00:01.000Z"];
        let dot = Dot { actor: ActorId::new(0x1f), counter: 3 };
        let expected = ReplicaSummary {
            round: CollectRound(4),
            vector: VersionVector::from_entries([(ActorId::new(0x1f), 3)]),
            versions: [9_250, 1_000].map(|millis| (dot, WallTime::from_millis(millis))).into(),
        };
        assert_eq!(summarize(&replica("000000000000001f", &times)), Ok(expected));
        assert!(summarize(&replica("n1", &times)).is_err());
        assert!(summarize(&replica("1f", &["yesterday"])).is_err());
    }
}
