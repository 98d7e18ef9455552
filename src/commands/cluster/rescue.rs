//! `stator cluster rescue`: copies data back into the cluster from a removed node that holds the only copy.
//!
//! The receiving node decides which rows are safe to merge. Those that the cluster may have deleted are skipped
//! unless the operator passes `--with-doubtful`. For values that it can't merge, [`classify_version`] decides.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_client::{
    Client, ClientError, Conditions, Decided, Expiry, Fetched, ObjectName, ReplicaDocument,
    RequestOptions, RescueRequest, RescueResponse, RingClient, RingOptions, StoredValue,
    VersionDocument,
};
use stator_core::object::{Cell, ObjectState, Sibling, Value};
use stator_core::protocol::collect::CollectRound;
use stator_core::time::WallTime;
use stator_core::types::{Head, Seen, member_value};
use stator_core::version::{Dot, VersionVector};
use stator_db::{ReplicaSummary, VersionVerdict, classify_version};
use stator_node::{OfflineObject, OfflineStore};
use stator_tool::owners::Owners;
use tokio::sync::Mutex;

use crate::cli::Connection;
use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

const CONCURRENCY: usize = 16;
/// The maximum number of failed objects to list by name. The rest are only counted.
const MAX_LISTED_FAILURES: usize = 20;
const MAY_BE_COUNTED: &str =
    "the cluster's counter may already include its increments: check it by hand";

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
    with_doubtful: bool,
    /// Whether the data is from another cluster, whose versions and drop counts mean nothing here.
    is_foreign: bool,
    now: WallTime,
    drop_counts: Mutex<HashMap<Vec<u8>, u64>>,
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
        client,
        ring,
        owners,
        with_doubtful,
        is_foreign,
        now,
        drop_counts: Mutex::default(),
    };
    let mut totals = Totals::default();
    let mut failures = Vec::new();
    loop {
        let read_error =
            |error| Failure::new(format!("can't read the rest of the node's store: {error}"));
        let batch = node_data.next_batch().map_err(read_error)?;
        if batch.is_empty() {
            break;
        }
        totals.looked_at += batch.len() as u64;
        let mut results = stream::iter(batch)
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
    report(&totals, connection.json)
}

#[derive(Default)]
struct RescueCounts {
    restored: u64,
    doubtful: u64,
}

impl Rescue {
    async fn rescue_object(&self, object: OfflineObject) -> (String, Result<RescueCounts, String>) {
        let (bucket, key) = (object.key.bucket().as_bytes(), object.key.key().as_bytes());
        let member = object.key.member().map(|(_, name)| format!(", member {}", format_key(&name)));
        let display_name =
            format!("{}/{}{}", format_key(bucket), format_key(key), member.unwrap_or_default());
        let result = self.put_unseen(ObjectName { bucket, key }, &object).await;
        (display_name, result)
    }

    async fn put_unseen(
        &self,
        name: ObjectName<'_>,
        object: &OfflineObject,
    ) -> Result<RescueCounts, String> {
        if self.drop_count(name.bucket).await.map_err(|error| error.to_string())?
            != object.key.generation().0
        {
            if self.is_foreign {
                return Err("its bucket was dropped in one of the two clusters".to_owned());
            }
            return Ok(RescueCounts::default());
        }
        let state = object.state.as_ref().map_err(Clone::clone)?;
        if has_typed_value(object, state, self.now) {
            if self.is_foreign && self.may_count_twice(name, state).await? {
                return Err(MAY_BE_COUNTED.to_owned());
            }
            return self.count_merge(self.merge(object, state).await);
        }
        let mut counts = RescueCounts::default();
        let live: Vec<(&Sibling, &Value)> = (state.siblings().iter())
            .filter_map(|sibling| Some((sibling, sibling.live(self.now)?)))
            .collect();
        if live.is_empty() {
            return Ok(counts);
        }
        // The expiry of a typed value beside it must not reach the cluster's.
        if !self.is_foreign
            && !object.key.bucket().is_strong()
            && Head::from_state(state).value.is_none()
        {
            match self.merge(object, state).await {
                // The nodes are too old, the row is too large, or the user lacks the `cluster` permission.
                Err(ClientError::Problem(problem))
                    if matches!(problem.status, 400 | 403 | 404 | 413) => {}
                response => return self.count_merge(response),
            }
        }
        let replicas = self.owners.copies(name).await?;
        let is_decided_strong = object.key.bucket().is_strong()
            && replicas.iter().any(|replica| replica.state.is_some());
        let replicas: Vec<_> = replicas.iter().map(summarize).collect::<Result<_, _>>()?;
        for (sibling, value) in live {
            match classify_version(sibling, state.rule(), CollectRound(object.round), &replicas) {
                VersionVerdict::Known => {}
                // For example, a write that failed on the removed node can be later than the key's last acknowledged one.
                _ if is_decided_strong => {
                    return Err(
                        "the cluster has another state of this strong key: check it by hand"
                            .to_owned(),
                    );
                }
                VersionVerdict::Doubtful if !self.with_doubtful => counts.doubtful += 1,
                VersionVerdict::Doubtful | VersionVerdict::Restore => {
                    let was_stored =
                        self.put(name, value).await.map_err(|error| error.to_string())?;
                    counts.restored += u64::from(was_stored);
                }
            }
        }
        Ok(counts)
    }

    /// Whether a row has increments for a key that this cluster has too. A restore writes a total under new ids.
    async fn may_count_twice(
        &self,
        name: ObjectName<'_>,
        state: &ObjectState,
    ) -> Result<bool, String> {
        let has_increments =
            state.entries().iter().any(|entry| matches!(entry.cell, Cell::Count(_)));
        Ok(has_increments
            && self.owners.copies(name).await?.iter().any(|copy| copy.state.is_some()))
    }

    /// Fetches and caches the number of times a bucket has been dropped. Objects that predate the last drop
    /// must stay deleted.
    async fn drop_count(&self, bucket: &[u8]) -> Result<u64, ClientError> {
        let mut cache = self.drop_counts.lock().await;
        if let Some(drops) = cache.get(bucket) {
            return Ok(*drops);
        }
        let properties = stator_backup::retry(|| self.client.bucket(bucket)).await?;
        let drops = properties.get("drops").and_then(serde_json::Value::as_u64).unwrap_or(0);
        Ok(*cache.entry(bucket.to_vec()).or_insert(drops))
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

    /// Stores a value as a new sibling, unless an equal value already exists, e.g. from an earlier run.
    async fn put(&self, name: ObjectName<'_>, value: &Value) -> Result<bool, ClientError> {
        let options = RequestOptions::default();
        let exists = match self.client.get(name, &options).await? {
            Fetched::Object(object) => object.value == value.bytes,
            Fetched::Siblings(existing) => existing
                .siblings
                .iter()
                .any(|sibling| !sibling.deleted && sibling.value == value.bytes),
            Fetched::NotFound { .. } => false,
        };
        if exists {
            return Ok(false);
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let metadata = &value.metadata;
        let expires_at = metadata.expires_at.map(|at| Duration::from_millis(at.as_millis()));
        let value = StoredValue {
            value: value.bytes.clone(),
            content_type: Some(text(&metadata.content_type)).filter(|kind| !kind.is_empty()),
            meta: metadata.user.iter().map(|(name, value)| (text(name), text(value))).collect(),
            written_at: None,
            expiry: expires_at.map_or(Expiry::Never, |at| Expiry::At(SystemTime::UNIX_EPOCH + at)),
        };
        let expiry = value.expiry;
        let result = if name.bucket.starts_with(b"strong.") {
            let bucket = self.ring.strong(name.bucket.to_vec());
            let create = || bucket.store_if(name.key, value.clone(), Conditions::version(0));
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
            result => result,
        }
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
    let (mut vector, mut last_written_at) = (VersionVector::new(), None);
    if let Some(state) = &replica.state {
        for entry in &state.vector {
            let actor = entry.actor.parse().map_err(|_| invalid(&entry.actor))?;
            vector.observe(Dot { actor, counter: entry.counter });
        }
        for VersionDocument { written_at, .. } in &state.siblings {
            let time = humantime::parse_rfc3339(written_at).map_err(|_| invalid(written_at))?;
            last_written_at = last_written_at.max(Some(wall_time(time)));
        }
    }
    Ok(ReplicaSummary { round: CollectRound(replica.round), vector, last_written_at })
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
        let expected = ReplicaSummary {
            round: CollectRound(4),
            vector: VersionVector::from_entries([(ActorId::new(0x1f), 3)]),
            last_written_at: Some(WallTime::from_millis(9_250)),
        };
        assert_eq!(summarize(&replica("000000000000001f", &times)), Ok(expected));
        assert!(summarize(&replica("n1", &times)).is_err());
        assert!(summarize(&replica("1f", &["yesterday"])).is_err());
    }
}
