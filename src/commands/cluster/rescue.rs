//! `stator cluster rescue`: copies data that only a removed node has back to the cluster.
//!
//! Invariant: nothing that was deleted comes back. The cluster's replicas know which writes of an object
//! they have seen, and forget that only in numbered collection rounds. A version that none of them has
//! seen is put again if its partition has had no round since the node was removed. After a round the
//! version may be a deleted one, and is left alone unless the operator asks for such versions too.
//! Typed objects are not put again but merged, row by row, and a node applies the same rule to each row.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_client::{
    Client, ClientError, Expiry, Fetched, ObjectName, ReplicaDocument, RequestOptions,
    RescueRequest, RescueResponse, StoredValue,
};
use stator_core::object::{ConflictRule, ObjectState, Sibling, Value};
use stator_core::time::WallTime;
use stator_core::types::{Head, Seen, member_value};
use stator_node::{OfflineObject, OfflineStore};
use stator_tool::owners::Owners;
use tokio::sync::Mutex;

use crate::cli::Connection;
use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

const JOBS: usize = 16;
/// How many objects are listed by name; further ones are only counted.
const NAMED: usize = 20;

#[derive(Default, Serialize)]
struct Totals {
    /// Objects, members and hints that were checked.
    looked_at: u64,
    /// Versions and rows of typed objects that were copied back.
    put_back: u64,
    /// Objects whose versions the cluster has all seen.
    known: u64,
    /// Versions that the cluster may have deleted since.
    doubtful: u64,
    failed: u64,
    /// Objects and hints of which not even the name can be read.
    unreadable: u64,
}

/// What to do with one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Known,
    Doubtful,
    PutBack,
}

struct Rescue {
    client: Client,
    owners: Owners,
    with_doubtful: bool,
    now: WallTime,
    drops: Mutex<HashMap<Vec<u8>, u64>>,
}

/// Copies data that only exists in this data directory back to the cluster.
pub(super) async fn run(data: &Path, with_doubtful: bool, connection: Connection) -> CommandResult {
    let client = connection.administrator().await?;
    client.ready().await?;
    let mut remains = OfflineStore::open(data).map_err(|error| {
        Failure::new(error.to_string())
            .with_advice("stop the node, and name its data directory with --data")
    })?;
    let members = client.cluster().await?.members;
    if members.iter().any(|member| member.id == remains.id() && member.state != "removed") {
        let text = format!("{} is a member of the cluster, so its data is not lost", remains.name);
        return Err(Failure::new(text).with_advice("start the node again"));
    }
    if let Some(gap) = remains.gap {
        anstream::eprintln!("warning: {gap}; the rest is rescued");
    }
    let owners = Owners::discover(&client).await?;
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = WallTime::from_millis(since_epoch.as_millis() as u64);
    let rescue = Rescue { client, owners, with_doubtful, now, drops: Mutex::default() };
    let mut totals = Totals::default();
    let mut named = Vec::new();
    loop {
        let unreadable =
            |error| Failure::new(format!("can't read the rest of the node's store: {error}"));
        let some = remains.next_batch().map_err(unreadable)?;
        if some.is_empty() {
            break;
        }
        totals.looked_at += some.len() as u64;
        let mut done =
            stream::iter(some).map(|object| rescue.bring_back(object)).buffer_unordered(JOBS);
        while let Some((name, outcome)) = done.next().await {
            let said = match outcome {
                Ok(found) => {
                    totals.put_back += found.put_back;
                    totals.doubtful += found.doubtful;
                    totals.known += u64::from(found.put_back + found.doubtful == 0);
                    (found.doubtful > 0).then(|| "the cluster may have deleted it since".to_owned())
                }
                Err(why) => {
                    totals.failed += 1;
                    Some(why)
                }
            };
            if let Some(why) = said.filter(|_| named.len() < NAMED) {
                named.push((name, why));
            }
        }
    }
    totals.unreadable = remains.unreadable;
    files::report_failures(&named);
    report(&totals, connection.json)
}

#[derive(Default)]
struct Found {
    put_back: u64,
    doubtful: u64,
}

impl Rescue {
    async fn bring_back(&self, object: OfflineObject) -> (String, Result<Found, String>) {
        let (bucket, key) = (object.key.bucket().as_bytes(), object.key.key().as_bytes());
        let member = object.key.member().map(|(_, name)| format!(", member {}", format_key(&name)));
        let shown =
            format!("{}/{}{}", format_key(bucket), format_key(key), member.unwrap_or_default());
        let found = self.put_unseen(ObjectName { bucket, key }, &object).await;
        (shown, found)
    }

    async fn put_unseen(
        &self,
        name: ObjectName<'_>,
        object: &OfflineObject,
    ) -> Result<Found, String> {
        if self.drops(name.bucket).await.map_err(|error| error.to_string())?
            != object.key.generation().0
        {
            return Ok(Found::default());
        }
        let state = object.state.as_ref().map_err(Clone::clone)?;
        if has_typed_value(object, state, self.now) {
            return self.merge(object, state).await;
        }
        let mut found = Found::default();
        let live: Vec<(&Sibling, &Value)> = (state.siblings().iter())
            .filter_map(|sibling| Some((sibling, sibling.live(self.now)?)))
            .collect();
        if live.is_empty() {
            return Ok(found);
        }
        let replicas = self.owners.copies(name).await?;
        for (sibling, value) in live {
            match judge(sibling, state.rule(), object.round, &replicas) {
                Verdict::Known => {}
                Verdict::Doubtful if !self.with_doubtful => found.doubtful += 1,
                Verdict::Doubtful | Verdict::PutBack => {
                    let put = self.put(name, value).await.map_err(|error| error.to_string())?;
                    found.put_back += u64::from(put);
                }
            }
        }
        Ok(found)
    }

    /// How often a bucket was dropped. Objects from before the last drop stay deleted.
    async fn drops(&self, bucket: &[u8]) -> Result<u64, ClientError> {
        let mut known = self.drops.lock().await;
        if let Some(drops) = known.get(bucket) {
            return Ok(*drops);
        }
        let found = stator_backup::retry(|| self.client.bucket(bucket)).await?;
        let drops = found.get("drops").and_then(serde_json::Value::as_u64).unwrap_or(0);
        Ok(*known.entry(bucket.to_vec()).or_insert(drops))
    }

    async fn merge(&self, object: &OfflineObject, state: &ObjectState) -> Result<Found, String> {
        let row = Seen { round: object.round, generation: None, state: state.clone() };
        let mut request = RescueRequest::new(&object.key, &row);
        request.with_doubtful = self.with_doubtful;
        match stator_backup::retry(|| self.client.rescue(&request)).await {
            Ok(RescueResponse::Known) => Ok(Found::default()),
            Ok(RescueResponse::Merged) => Ok(Found { put_back: 1, doubtful: 0 }),
            Ok(RescueResponse::MayBeCounted) if self.with_doubtful => {
                Err("the cluster's counter may already include its increments: check it by hand"
                    .to_owned())
            }
            Ok(_) => Ok(Found { put_back: 0, doubtful: 1 }),
            Err(ClientError::Problem(problem)) if problem.status == 404 => {
                Err("this node can't rescue typed objects: upgrade it, or name another one"
                    .to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Puts a value beside the existing ones, unless the same value is there already, for instance from
    /// an earlier run.
    async fn put(&self, name: ObjectName<'_>, value: &Value) -> Result<bool, ClientError> {
        let options = RequestOptions::default();
        let is_there = match self.client.get(name, &options).await? {
            Fetched::Object(object) => object.value == value.bytes,
            Fetched::Siblings(held) => {
                held.siblings.iter().any(|held| !held.deleted && held.value == value.bytes)
            }
            Fetched::NotFound { .. } => false,
        };
        if is_there {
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
        match stator_backup::retry(|| self.client.store(name, value.clone(), None)).await {
            // It has expired during the rescue.
            Err(_) if matches!(expiry, Expiry::At(at) if at <= SystemTime::now()) => Ok(false),
            stored => stored.map(|_| true),
        }
    }
}

/// Whether readers of the removed node would see a typed value or a member in this row.
fn has_typed_value(object: &OfflineObject, state: &ObjectState, now: WallTime) -> bool {
    let Some((container, _)) = object.key.member() else {
        return Head::from_state(state).live(now).is_some();
    };
    let head = object.head.as_ref();
    head.is_none_or(|head| head.container(now) == Some(container))
        && member_value(state, head.map(|head| head.floor).unwrap_or_default()).is_some()
}

/// Decides about a version whose partition was at this collection round, given the replicas' reports.
fn judge(
    sibling: &Sibling,
    rule: ConflictRule,
    round: u64,
    replicas: &[ReplicaDocument],
) -> Verdict {
    let actor = sibling.dot.actor.to_string();
    let states = || replicas.iter().filter_map(|replica| replica.state.as_ref());
    let is_seen = states().any(|state| {
        let entry = state.vector.iter().find(|entry| entry.actor == actor);
        entry.is_some_and(|entry| entry.counter >= sibling.dot.counter)
    });
    let written = Duration::from_millis(sibling.stamp.wall().as_millis());
    let is_later = |text: &str| {
        let at = humantime::parse_rfc3339(text).ok();
        at.is_some_and(|at| at >= SystemTime::UNIX_EPOCH + written)
    };
    let is_overwritten = rule == ConflictRule::LastWriteWins
        && states().flat_map(|state| &state.siblings).any(|held| is_later(&held.written_at));
    if is_seen || is_overwritten {
        Verdict::Known
    } else if replicas.iter().any(|replica| replica.round > round) {
        Verdict::Doubtful
    } else {
        Verdict::PutBack
    }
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
    let nameless = match totals.unreadable {
        0 => String::new(),
        some => format!(", {some} of them so damaged that their names are unknown"),
    };
    let text = format!("{lost} objects could not be restored{nameless}");
    Err(Failure::new(text).with_advice("run the command again: restored objects are skipped"))
}

#[cfg(test)]
mod tests {
    use stator_client::{EntryDocument, StateDocument, VersionDocument};
    use stator_core::identity::ActorId;
    use stator_core::object::Content;
    use stator_core::time::Stamp;
    use stator_core::version::Dot;

    use super::*;

    fn version(actor: u64, counter: u64) -> Sibling {
        let dot = Dot { actor: ActorId::new(actor), counter };
        Sibling { dot, stamp: Stamp::at(WallTime::from_millis(5_000)), content: Content::Tombstone }
    }

    fn replica(round: u64, seen: &[(u64, u64)], written_at: &str) -> ReplicaDocument {
        let entry = |&(actor, counter): &(u64, u64)| EntryDocument {
            actor: ActorId::new(actor).to_string(),
            counter,
        };
        let held =
            VersionDocument { written_at: written_at.to_owned(), ..VersionDocument::default() };
        let state = StateDocument {
            vector: seen.iter().map(entry).collect(),
            siblings: vec![held],
            ..StateDocument::default()
        };
        let state = (!seen.is_empty()).then_some(state);
        ReplicaDocument { round, state, counts: true, ..ReplicaDocument::default() }
    }

    #[test]
    fn what_can_not_be_read_is_a_failure() {
        let totals = Totals { unreadable: 2, ..Totals::default() };
        let failure = report(&totals, false).expect_err("two objects are lost");
        assert!(failure.to_string().starts_with("2 objects"), "{failure}");
    }

    #[test]
    fn only_what_nobody_has_seen_or_can_have_forgotten_is_put_back() {
        let (early, late) = ("1970-01-01T00:00:01Z", "1970-01-01T00:00:09Z");
        let by = |rule, replicas: &[ReplicaDocument]| judge(&version(7, 3), rule, 4, replicas);
        let siblings = |replicas: &[ReplicaDocument]| by(ConflictRule::Siblings, replicas);
        assert_eq!(siblings(&[replica(4, &[], early)]), Verdict::PutBack);
        assert_eq!(siblings(&[replica(4, &[(7, 2)], late)]), Verdict::PutBack);
        assert_eq!(
            siblings(&[replica(4, &[], early), replica(9, &[(7, 3)], early)]),
            Verdict::Known
        );
        assert_eq!(siblings(&[replica(4, &[], early), replica(5, &[], early)]), Verdict::Doubtful);
        let lww = |replicas: &[ReplicaDocument]| by(ConflictRule::LastWriteWins, replicas);
        assert_eq!(lww(&[replica(4, &[(8, 1)], late)]), Verdict::Known);
        assert_eq!(lww(&[replica(4, &[(8, 1)], early)]), Verdict::PutBack);
    }
}
