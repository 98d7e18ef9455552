//! `stator cluster rescue`: sends a removed node's rows to a member, which decides about each (`Db::rescue`).

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_backup::restore::raise_versions;
use stator_backup::retry;
use stator_client::{
    Client, ClientError, Detail, MemberDocument, ObjectName, RescueRequest, RescueResponse,
    RescueSource,
};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::collect::COLLECT_PAUSE;
use stator_core::protocol::store::StoreError;
use stator_core::time::WallTime;
use stator_core::types::Seen;
use stator_db::has_value;
use stator_node::{OfflineObject, OfflineStore};
use stator_tool::owners::Owners;
use stator_tool::survey::query_all;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore};

use crate::cli::Connection;
use crate::connection::as_administrator;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

const CONCURRENCY: usize = 16;
/// Larger rows are sent one at a time, since they would only wait for the node's memory.
const MAX_BYTES_IN_FLIGHT: usize = 4 << 20;
/// The maximum number of objects to name for each kind of outcome. The rest are only counted.
const MAX_LISTED_OBJECTS: u64 = 20;

#[derive(Default, Serialize)]
struct Totals {
    /// Objects, members and hints that were checked.
    looked_at: u64,
    /// Rows that were restored.
    put_back: u64,
    /// Rows that the cluster has seen or superseded.
    known: u64,
    /// Those of the known rows that lose to a write that may never have seen them.
    superseded: u64,
    /// Those of the known rows that the node had deleted, but the cluster keeps.
    not_deleted: u64,
    /// Rows that were skipped because the cluster may have deleted them after the node's removal.
    doubtful: u64,
    failed: u64,
    /// Objects and hints so damaged that even their keys are unreadable.
    unreadable: u64,
    /// Whether a part of the directory was not read, so that its objects are in none of the counts.
    #[serde(rename = "incomplete")]
    is_incomplete: bool,
}

struct Rescue {
    client: Client,
    owners: Owners,
    source: RescueSource,
    removals: Option<usize>,
    with_doubtful: bool,
    /// How often each bucket was dropped.
    drops: Mutex<HashMap<BucketName, u64>>,
    heads_with_removals: HashSet<ObjectKey>,
    /// Whether damage may hide a removal from any set or map.
    has_missed_rows: bool,
    bytes_in_flight: Semaphore,
    has_failed_request: AtomicBool,
}

/// Restores the data that exists only in this data directory.
pub(super) async fn run(data: &Path, with_doubtful: bool, connection: Connection) -> CommandResult {
    let client = connection.admin_client().await?;
    client.ready().await?;
    let mut node_data = OfflineStore::open(data).map_err(|error| {
        Failure::new(error.to_string())
            .with_advice("stop the node, and name its data directory with --data")
    })?;
    if !with_doubtful && !node_data.has_known_owner() {
        let text = format!("the store is damaged, so it may not be {}'s", node_data.name);
        return Err(Failure::new(text)
            .with_advice("check that the right disk is mounted, and then add --with-doubtful"));
    }
    let members = client.cluster().await?.members;
    if members.iter().any(|member| member.id == node_data.id() && !member.is_removed()) {
        let text =
            format!("{} is a member of the cluster, so its data is not lost", node_data.name);
        return Err(Failure::new(text).with_advice("start the node again"));
    }
    let client = find_upgraded_member(client, &members).await?;
    let cluster = client.cluster_id().await?;
    let source = if cluster.as_ref().is_some_and(|id| *id != node_data.cluster.to_string()) {
        let text = format!("{} was a member of another cluster", node_data.name);
        if !with_doubtful {
            return Err(Failure::new(text).with_advice(
                "check --data and --endpoint; --with-doubtful copies its objects anyway, and may overwrite this cluster's",
            ));
        }
        anstream::eprintln!("warning: {text}");
        RescueSource::Foreign
    } else if members.iter().any(|member| member.share > 0.0 && node_data.has_removed(&member.id)) {
        RescueSource::Diverged
    } else {
        RescueSource::Member
    };
    if node_data.is_unfilled() {
        anstream::eprintln!(
            "warning: the store was waiting to be filled: if it replaced one that still exists, rescue that too"
        );
    }
    for warning in pause_collection(&client).await? {
        anstream::eprintln!(
            "warning: {warning}. A collection round there may make the remaining objects doubtful"
        );
    }
    // A thread of its own, since one read of a large store can block this task for minutes.
    let ((stop, stopped), seed) = (mpsc::channel(), client.clone());
    let renewals = tokio::task::spawn_blocking(move || renew_pause(&seed, &stopped));
    let result = restore(client, &mut node_data, source, with_doubtful, connection.json).await;
    drop(stop);
    renewals.await.expect("it doesn't panic");
    result
}

fn renew_pause(client: &Client, stopped: &Receiver<()>) {
    while stopped.recv_timeout(COLLECT_PAUSE / 6) == Err(RecvTimeoutError::Timeout) {
        // Safety doesn't depend on the pause: after a round, rows are skipped and named.
        let _ = Handle::current().block_on(pause_collection(client));
    }
}

/// Keeps the members from collecting, even the garbage that the rescue itself leaves. Returns the failures.
async fn pause_collection(client: &Client) -> Result<Vec<String>, ClientError> {
    let cluster = client.cluster_id().await?;
    let pause = async |node: Client| {
        let node = node.with_cluster(cluster.as_deref());
        node.pause_collection().await?;
        node.node(Detail::Sums).await
    };
    let survey = query_all(client, pause, |node| (&node.id, &node.name)).await?;
    let failures = survey.nodes.iter().filter(|node| node.member.is_up()).filter_map(|node| {
        Some(format!(
            "{} can't pause collection: {}",
            node.member.name,
            node.response.as_ref().err()?
        ))
    });
    Ok(failures.collect())
}

async fn restore(
    client: Client,
    node_data: &mut OfflineStore,
    source: RescueSource,
    with_doubtful: bool,
    json: bool,
) -> CommandResult {
    let mut rescue = Rescue {
        owners: Owners::discover(&client).await?,
        heads_with_removals: HashSet::new(),
        has_missed_rows: false,
        client,
        source,
        removals: node_data.removals(),
        with_doubtful,
        drops: Mutex::default(),
        bytes_in_flight: Semaphore::new(MAX_BYTES_IN_FLIGHT),
        has_failed_request: AtomicBool::new(false),
    };
    let (mut totals, mut max_version) = (Totals::default(), None);
    rescue.heads_with_removals = rescue.send_removals(node_data, &mut totals).await?;
    let applied_removals = totals.put_back;
    rescue.has_missed_rows = node_data.has_missed_rows();
    let mut raise_result = Ok(());
    loop {
        let batch = node_data.next_batch().map_err(read_error)?;
        if batch.is_empty() {
            break;
        }
        let highest = batch.iter().filter_map(highest_token).max();
        // Restored keys must get versions above their old ones.
        if with_doubtful && highest > max_version && raise_result.is_ok() {
            raise_result = rescue.raise_versions(highest).await;
        }
        max_version = max_version.max(highest);
        let mut results = stream::iter(batch)
            .map(async |object| match &raise_result {
                Err(failure) if object.key.bucket().is_strong() => {
                    (Err(failure.cause().to_owned()), object.key)
                }
                _ => (rescue.send(&object).await, object.key),
            })
            .buffer_unordered(CONCURRENCY);
        while let Some((result, key)) = results.next().await {
            totals.record(&key, &result);
        }
    }
    // The applied removals were sent again with the other members.
    totals.known = totals.known.saturating_sub(applied_removals);
    totals.unreadable = node_data.unreadable;
    // This counts as a collection round, so it waits until no row needs another attempt.
    if !with_doubtful && !rescue.has_failed_request.load(Relaxed) {
        raise_result = rescue.raise_versions(max_version).await;
    }
    for text in unread_data(node_data) {
        anstream::eprintln!("warning: {text}");
        totals.is_incomplete = true;
    }
    let result = report(&totals, json);
    let advice = "start all members, and run the command again";
    raise_result.map_err(|failure| failure.with_advice(advice)).and(result)
}

fn read_error(error: StoreError) -> Failure {
    Failure::new(format!("can't read the rest of the node's store: {error}"))
        .with_advice("check the disk, and run the command again")
}

/// Describes each part of the directory that a rescue doesn't read, and the way out.
fn unread_data(node_data: &OfflineStore) -> Vec<String> {
    let gap = node_data.gap.map(|gap| gap.to_string());
    let damage = gap.iter().chain(&node_data.damage).map(|reason| {
        format!("{reason}; the rest is rescued. Only another replica or a backup has the unreadable part")
    });
    let quarantined = node_data.quarantined_stores().into_iter().map(|path| {
        let path = path.display();
        format!("{path} is not read: to rescue it next, move `store` out of the directory, and give it that name")
    });
    damage.chain(quarantined).collect()
}

/// Returns `seed`, or another member if `seed` runs an earlier release.
async fn find_upgraded_member(seed: Client, members: &[MemberDocument]) -> Result<Client, Failure> {
    let key = ObjectKey::from_names("default", "probe").expect("both names are valid");
    let mut probe = RescueRequest::new(&key, &Seen::default());
    probe.source = Some(RescueSource::Member);
    match retry(|| seed.rescue(&probe)).await {
        Ok(_) => return Ok(seed),
        Err(ClientError::Problem(problem)) if matches!(problem.status, 400 | 404) => {}
        Err(error) => return Err(error.into()),
    }
    for member in members.iter().filter(|member| member.is_up()) {
        let Ok(endpoint) = seed.endpoint().of_member(&member.http) else { continue };
        let client = as_administrator(Client::new(endpoint))?;
        // Through a tunnel, a member's address may lead to another cluster's node.
        let is_member = client.node(Detail::Sums).await.is_ok_and(|node| node.id == member.id);
        if is_member && client.rescue(&probe).await.is_ok() {
            return Ok(client);
        }
    }
    Err(Failure::new("no reachable member can restore values with their original versions")
        .with_advice("upgrade one member to this release, and name it with --endpoint"))
}

/// An upper bound on a strong key's version and fence.
fn highest_token(object: &OfflineObject) -> Option<u64> {
    let state = object.state.as_ref().ok().filter(|_| object.key.bucket().is_strong())?;
    state.siblings().iter().map(|sibling| sibling.dot.counter).chain(object.fence).max()
}

impl Rescue {
    /// Makes new strong versions exceed those that the node has issued outside this cluster.
    async fn raise_versions(&self, highest: Option<u64>) -> Result<(), Failure> {
        if let Some(version) = highest.filter(|_| self.source != RescueSource::Member)
            && let Some(warning) = raise_versions(&self.client, version).await?
        {
            anstream::eprintln!("warning: {warning}");
        }
        Ok(())
    }

    /// Applies the removals of replacements. Returns the sets and maps that keep, or may keep, a removed member.
    async fn send_removals(
        &self,
        node_data: &mut OfflineStore,
        totals: &mut Totals,
    ) -> Result<HashSet<ObjectKey>, Failure> {
        let send = async |object: OfflineObject| (self.send_removal(&object).await, object.key);
        let mut heads = HashSet::new();
        loop {
            let batch = node_data.next_removals().map_err(read_error)?;
            if batch.is_empty() {
                return Ok(heads);
            }
            let mut results = stream::iter(batch).map(send).buffer_unordered(CONCURRENCY);
            while let Some((response, key)) = results.next().await {
                match response {
                    Some(RescueResponse::Known) => {}
                    Some(RescueResponse::Merged) => totals.put_back += 1,
                    _ => _ = heads.insert(key.head()),
                }
            }
        }
    }

    /// Returns `None` on any failure. The row is sent again with the other members, and reported then.
    async fn send_removal(&self, object: &OfflineObject) -> Option<RescueResponse> {
        if object.is_replaced {
            return self.send(object).await.ok();
        }
        // The outcome would only make the head doubtful.
        if self.with_doubtful {
            return Some(RescueResponse::Known);
        }
        let state = object.state.clone().ok()?;
        let mut request = RescueRequest::new(&object.key, &Seen { state, ..Seen::default() });
        request.source = Some(self.source);
        request.check_delete = true;
        retry(|| self.client.rescue(&request)).await.ok()
    }

    async fn send(&self, object: &OfflineObject) -> Result<RescueResponse, String> {
        let OfflineObject { key, round, head, fence, .. } = object;
        let state = match &object.state {
            Ok(state) => state,
            Err(reason) => return self.fail_unless_dropped(key, reason.clone()).await,
        };
        // A member that was deleted with its whole collection is reported through the head.
        let is_hidden = has_value(key, state, None) && !has_value(key, state, head.as_ref());
        if is_hidden {
            return Ok(RescueResponse::Known);
        }
        let bytes = state.encode().len();
        if bytes > RescueRequest::MAX_ROW_BYTES {
            let max = RescueRequest::MAX_ROW_BYTES >> 20;
            let reason =
                format!("it exceeds {max} MiB with its siblings: read it from the node itself");
            return self.fail_unless_dropped(key, reason).await;
        }
        let _permit =
            self.bytes_in_flight.acquire_many(bytes.min(MAX_BYTES_IN_FLIGHT) as u32).await;
        let row = Seen { round: *round, generation: None, state: state.clone() };
        let mut request = RescueRequest::new(key, &row);
        request.with_doubtful = self.with_doubtful;
        request.source = Some(self.source);
        request.removals = self.removals;
        request.fence = *fence;
        request.is_empty = object.is_empty;
        request.is_replaced = object.is_replaced;
        request.has_ignored_removal =
            self.has_missed_rows || self.heads_with_removals.contains(key);
        request.head_expires_at =
            head.as_ref().and_then(|head| head.expires_at).map(WallTime::as_millis);
        if key.bucket().is_strong() && !self.with_doubtful && has_value(key, state, None) {
            let name = ObjectName { bucket: key.bucket().as_bytes(), key: key.key().as_bytes() };
            let copies =
                self.owners.copies(name).await.map_err(|error| self.fail_request(error))?;
            request.cluster_round = copies.iter().map(|copy| copy.round).max();
        }
        match retry(|| self.client.rescue(&request)).await {
            Ok(RescueResponse::MayBeCounted) if self.with_doubtful => {
                Err("the cluster's counter may already include its increments: check it by hand"
                    .to_owned())
            }
            Err(ClientError::Problem(problem)) if problem.slug == "rescue-conflict" => {
                Err(problem.detail.clone())
            }
            result => result.map_err(|error| self.fail_request(error.to_string())),
        }
    }

    fn fail_request(&self, reason: String) -> String {
        self.has_failed_request.store(true, Relaxed);
        reason
    }

    /// A row that can't be sent is no loss if its bucket was dropped since.
    async fn fail_unless_dropped(
        &self,
        key: &ObjectKey,
        reason: String,
    ) -> Result<RescueResponse, String> {
        let mut drops = self.drops.lock().await;
        if !drops.contains_key(key.bucket()) {
            let properties = retry(|| self.client.bucket(key.bucket().as_bytes())).await;
            let properties = properties.map_err(|error| error.to_string())?;
            let count = properties.get("drops").and_then(serde_json::Value::as_u64).unwrap_or(0);
            // Making a database strong counts as a drop, but its rows can still be rescued.
            let is_replaced =
                properties.get("replaced_by").is_some_and(serde_json::Value::is_string);
            drops.insert(key.bucket().clone(), count.saturating_sub(is_replaced.into()));
        }
        let is_dropped =
            self.source != RescueSource::Foreign && drops[key.bucket()] > key.generation().0;
        if is_dropped { Ok(RescueResponse::Known) } else { Err(reason) }
    }
}

impl Totals {
    /// Counts a row, and names it if the cluster may still differ from it.
    fn record(&mut self, key: &ObjectKey, result: &Result<RescueResponse, String>) {
        self.looked_at += 1;
        let (count, label, reason) = match result {
            Ok(RescueResponse::Known) => return self.known += 1,
            Ok(RescueResponse::Merged) => return self.put_back += 1,
            Ok(RescueResponse::Superseded) => {
                self.known += 1;
                (&mut self.superseded, "superseded", "it loses to a write in the cluster")
            }
            Ok(RescueResponse::DeleteIgnored) => {
                self.known += 1;
                (
                    &mut self.not_deleted,
                    "not deleted",
                    "the cluster keeps a value that is gone on the node",
                )
            }
            Ok(_) => (&mut self.doubtful, "skipped", "it may bring back deleted data"),
            Err(reason) => (&mut self.failed, "failed", reason.as_str()),
        };
        *count += 1;
        if *count <= MAX_LISTED_OBJECTS {
            anstream::eprintln!("{label}: {}: {reason}", display_name(key));
        }
    }
}

fn display_name(key: &ObjectKey) -> String {
    let (bucket, name) = (format_key(key.bucket().as_bytes()), format_key(key.key().as_bytes()));
    let member = key.member().map(|(_, name)| format!(", member {}", format_key(&name)));
    format!("{bucket}/{name}{}", member.unwrap_or_default())
}

fn report(totals: &Totals, json: bool) -> CommandResult {
    if json {
        output::json(totals)?;
    } else {
        output::line(&format!(
            "objects read: {}; versions restored: {}; known to the cluster: {}",
            totals.looked_at, totals.put_back, totals.known
        ))?;
        if totals.superseded > 0 {
            output::line(&format!(
                "superseded: {} of the known. They lose to writes that may never have \
                 seen them. To read them, rescue the node into a new cluster",
                totals.superseded
            ))?;
        }
        if totals.not_deleted > 0 {
            output::line(&format!(
                "not deleted: {} of the known. They were deleted or have expired on the node, but a \
                 rescue applies no deletes. Check them by hand",
                totals.not_deleted
            ))?;
        }
        if totals.doubtful > 0 {
            output::line(&format!(
                "skipped: {}. The cluster may have deleted them since the node was removed, or they \
                 would prolong removed members. To restore them as well, add --with-doubtful",
                totals.doubtful
            ))?;
        }
    }
    let lost = totals.failed + totals.unreadable;
    if lost == 0 && totals.is_incomplete {
        return Err(Failure::new(
            "a part of the directory was not read, so objects may be missing",
        )
        .with_advice("see the warnings above"));
    }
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
    use super::*;

    #[test]
    fn unreadable_objects_fail_rescue() {
        let totals = Totals { unreadable: 2, ..Totals::default() };
        let failure = report(&totals, false).expect_err("two objects are lost");
        assert!(failure.to_string().starts_with("2 objects"), "{failure}");
    }
}
