//! Sends a removed node's rows to a member, which decides about each (`Db::rescue`).

pub mod handover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_client::human::counted;
use stator_client::{ClientError, Detail, ObjectName, RescueRequest, RescueResponse, RescueSource};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::offline::{OfflineObject, OfflineRows};
use stator_core::protocol::collect::COLLECT_PAUSE;
use stator_core::protocol::store::StoreError;
use stator_core::ring::RingVersion;
use stator_core::time::WallTime;
use stator_core::types::Seen;
use stator_db::has_value;
use tokio::sync::{Mutex, Semaphore};

use crate::bucket::Bucket;
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::keys::format_key;
use crate::owners::Owners;
use crate::survey::query_all;
use crate::versions;

const CONCURRENCY: usize = 16;
/// Larger rows are sent one at a time, since they would only wait for the node's memory.
const MAX_BYTES_IN_FLIGHT: usize = 4 << 20;
/// The maximum number of objects to name for each kind of outcome. The rest are only counted.
const MAX_LISTED_OBJECTS: u64 = 20;
const MAX_LISTED_BUCKETS: usize = 3;

#[derive(Default, Serialize)]
pub struct Totals {
    /// Objects, members and hints that were checked.
    pub looked_at: u64,
    /// Rows that were restored.
    pub put_back: u64,
    /// Rows that the cluster has seen or superseded.
    pub known: u64,
    /// Those of the known rows that lose to a write that may never have seen them.
    pub superseded: u64,
    /// Those of the known rows that the node had deleted, but the cluster keeps.
    pub not_deleted: u64,
    /// Rows that were skipped because the cluster may have deleted them after the node's removal.
    pub doubtful: u64,
    pub failed: u64,
    /// Objects and hints so damaged that even their keys are unreadable.
    pub unreadable: u64,
    /// Whether a part of the directory was not read, so that its objects are in none of the counts.
    #[serde(rename = "incomplete")]
    pub is_incomplete: bool,
    /// The first buckets in which the cluster may still differ from the node.
    #[serde(skip)]
    pub differing_buckets: BTreeSet<BucketName>,
}

/// Who has started a rescue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Operator,
    /// An operator who accepts that deleted data may return.
    WithDoubtful,
    /// The removed node itself, which was last a member of this ring. It changes no strong key.
    Handover(RingVersion),
}

/// Something that the operator should know at once.
#[derive(Debug)]
pub enum Notice {
    Warning(String),
    /// A row that the cluster may still differ from, and the reason.
    Row(String),
}

/// The result of a rescue that has sent every row.
pub struct Rescued {
    pub totals: Totals,
    /// Whether new versions of strong keys exceed those of the node.
    pub versions: Result<(), Failure>,
    /// Whether any row has failed for a reason that may pass.
    pub has_failed_request: bool,
}

struct Rescue<'a> {
    client: Remote,
    tell: &'a dyn Fn(Notice),
    owners: Owners,
    /// The ids of the cluster's members.
    members: Vec<String>,
    source: RescueSource,
    removals: Option<usize>,
    mode: Mode,
    /// How often each bucket was dropped.
    drops: Mutex<BTreeMap<BucketName, u64>>,
    heads_with_removals: BTreeSet<ObjectKey>,
    /// Whether damage may hide a removal from any set or map.
    has_missed_rows: bool,
    bytes_in_flight: Semaphore,
    has_failed_request: AtomicBool,
}

/// Restores the data that exists only on the node of this name.
pub async fn run(
    client: &Remote,
    name: &str,
    node_data: &mut OfflineRows,
    with_doubtful: bool,
    tell: &dyn Fn(Notice),
) -> Result<Rescued, Failure> {
    let source = find_source(client, name, node_data).await?;
    if source == RescueSource::Foreign {
        let text = format!("{name} was a member of another cluster");
        if !with_doubtful {
            return Err(Failure::new(text).with_advice(
                "check --data and --endpoint; --with-doubtful copies its objects anyway, and may overwrite this cluster's",
            ));
        }
        tell(Notice::Warning(text));
    }
    if node_data.is_unfilled() {
        let text = "the store was waiting to be filled: if it replaced one that still exists, rescue that too";
        tell(Notice::Warning(text.to_owned()));
    }
    let mode = if with_doubtful { Mode::WithDoubtful } else { Mode::Operator };
    rescue(client, node_data, source, mode, tell).await
}

async fn rescue(
    client: &Remote,
    node_data: &mut OfflineRows,
    source: RescueSource,
    mode: Mode,
    tell: &dyn Fn(Notice),
) -> Result<Rescued, Failure> {
    for failure in pause_collection(client).await? {
        tell(Notice::Warning(format!(
            "{failure}. A collection round there may make the remaining objects doubtful"
        )));
    }
    // A task of its own, since one read of a large store can block this one for minutes.
    let _renewals = client.spawn(renew_pause(client.clone()));
    let members = client.overview().await?.cluster.members;
    let remaining = members.into_iter().filter(|member| !member.is_removed());
    let rescue = Rescue {
        members: remaining.map(|member| member.id).collect(),
        client: client.clone(),
        tell,
        owners: Owners::discover(client).await?,
        source,
        removals: node_data.removals(),
        mode,
        drops: Mutex::default(),
        heads_with_removals: BTreeSet::new(),
        has_missed_rows: false,
        bytes_in_flight: Semaphore::new(MAX_BYTES_IN_FLIGHT),
        has_failed_request: AtomicBool::new(false),
    };
    send_rows(rescue, node_data).await
}

/// Fails if the node is still a member.
async fn find_source(
    client: &Remote,
    name: &str,
    node_data: &OfflineRows,
) -> Result<RescueSource, Failure> {
    let members = client.overview().await?.cluster.members;
    if members.iter().any(|member| member.id == node_data.id() && !member.is_removed()) {
        let text = format!("{name} is a member of the cluster, so its data is not lost");
        return Err(Failure::new(text).with_advice("start the node again"));
    }
    Ok(if client.cluster_id().await?.is_some_and(|id| id != node_data.cluster.to_string()) {
        RescueSource::Foreign
    } else if members.iter().any(|member| member.share > 0.0 && node_data.has_removed(&member.id)) {
        RescueSource::Diverged
    } else {
        RescueSource::Member
    })
}

async fn renew_pause(client: Remote) {
    loop {
        client.sleep(COLLECT_PAUSE / 6).await;
        // Safety doesn't depend on the pause: after a round, rows are skipped and named.
        let _ = pause_collection(&client).await;
    }
}

/// Keeps the members from collecting, even the garbage that the rescue itself leaves. Returns the failures.
async fn pause_collection(client: &Remote) -> Result<Vec<String>, ClientError> {
    let cluster = client.cluster_id().await?;
    let pause = |node: Remote| {
        // A member's address may lead to another cluster, unlike the endpoint.
        let is_seed = node.endpoint() == client.endpoint();
        let node =
            if is_seed { node } else { node.at(node.endpoint().clone(), cluster.as_deref()) };
        async move {
            node.pause_collection().await?;
            Ok(node.node_report(Detail::Sums).await?.node)
        }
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

async fn send_rows(
    mut rescue: Rescue<'_>,
    node_data: &mut OfflineRows,
) -> Result<Rescued, Failure> {
    let tell = rescue.tell;
    let with_doubtful = rescue.mode == Mode::WithDoubtful;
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
                _ => (rescue.send(node_data, &object).await, object.key),
            })
            .buffer_unordered(CONCURRENCY);
        while let Some((result, key)) = results.next().await {
            totals.record(&key, &result, tell);
        }
    }
    // The applied removals were sent again with the other members.
    totals.known = totals.known.saturating_sub(applied_removals);
    totals.unreadable = node_data.unreadable;
    // This counts as a collection round, so it waits until no row needs another attempt.
    let has_failed_request = rescue.has_failed_request.load(Relaxed);
    if !with_doubtful && !has_failed_request {
        raise_result = rescue.raise_versions(max_version).await;
    }
    let advice = "start all members, and run the command again";
    let versions = raise_result.map_err(|failure| failure.with_advice(advice));
    Ok(Rescued { totals, versions, has_failed_request })
}

fn read_error(error: StoreError) -> Failure {
    Failure::new(format!("can't read the rest of the node's store: {error}"))
        .with_advice("check the disk, and run the command again")
}

/// An upper bound on a strong key's version and fence.
fn highest_token(object: &OfflineObject) -> Option<u64> {
    let state = object.state.as_ref().ok().filter(|_| object.key.bucket().is_strong())?;
    state.siblings().iter().map(|sibling| sibling.dot.counter).chain(object.fence).max()
}

impl Rescue<'_> {
    /// Makes new strong versions exceed those that the node has issued outside this cluster.
    async fn raise_versions(&self, highest: Option<u64>) -> Result<(), Failure> {
        if let Some(version) = highest.filter(|_| self.source != RescueSource::Member)
            && let Some(warning) = versions::raise_with_margin(&self.client, version).await?
        {
            (self.tell)(Notice::Warning(warning));
        }
        Ok(())
    }

    /// Applies the removals of replacements. Returns the sets and maps that keep, or may keep, a removed member.
    async fn send_removals(
        &self,
        node_data: &mut OfflineRows,
        totals: &mut Totals,
    ) -> Result<BTreeSet<ObjectKey>, Failure> {
        let mut heads = BTreeSet::new();
        loop {
            let batch = node_data.next_removals().map_err(read_error)?;
            if batch.is_empty() {
                return Ok(heads);
            }
            let send = async |object: OfflineObject| {
                (self.send_removal(node_data, &object).await, object.key)
            };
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
    async fn send_removal(
        &self,
        node_data: &OfflineRows,
        object: &OfflineObject,
    ) -> Option<RescueResponse> {
        if object.is_replaced {
            return self.send(node_data, object).await.ok();
        }
        // The outcome would only make the head doubtful.
        if self.mode == Mode::WithDoubtful {
            return Some(RescueResponse::Known);
        }
        let state = object.state.clone().ok()?;
        let mut request = RescueRequest::new(&object.key, &Seen { state, ..Seen::default() });
        request.source = Some(self.source);
        request.check_delete = true;
        self.client.retry(|| self.client.rescue(&request)).await.ok()
    }

    async fn send(
        &self,
        node_data: &OfflineRows,
        object: &OfflineObject,
    ) -> Result<RescueResponse, String> {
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
        request.with_doubtful = self.mode == Mode::WithDoubtful;
        let doubts_orphan = match self.mode {
            Mode::Handover(_) => true,
            // An operator who has given up a whole partition wants it back as it was, as from a backup.
            Mode::Operator => node_data.is_in_small_bucket(key),
            Mode::WithDoubtful => false,
        };
        request.is_orphaned = doubts_orphan && node_data.may_be_orphaned(key, &self.members);
        request.source = Some(self.source);
        request.removals = self.removals;
        match self.mode {
            // Without its fence and the cluster's round, a strong key is only compared.
            Mode::Handover(ring) => request.handover_from = Some(ring.0),
            Mode::Operator | Mode::WithDoubtful => request.fence = *fence,
        }
        request.is_empty = object.is_empty;
        request.is_replaced = object.is_replaced;
        request.has_ignored_removal =
            self.has_missed_rows || self.heads_with_removals.contains(key);
        request.head_expires_at =
            head.as_ref().and_then(|head| head.expires_at).map(WallTime::as_millis);
        if key.bucket().is_strong() && self.mode == Mode::Operator && has_value(key, state, None) {
            let name = ObjectName { bucket: key.bucket().as_bytes(), key: key.key().as_bytes() };
            let copies =
                self.owners.copies(name).await.map_err(|error| self.fail_request(error))?;
            request.cluster_round = copies.iter().map(|copy| copy.round).max();
        }
        match self.client.retry(|| self.client.rescue(&request)).await {
            Ok(RescueResponse::MayBeCounted) if self.mode == Mode::WithDoubtful => {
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
            let bucket = Bucket::fetch(&self.client, key.bucket().as_bytes()).await;
            drops.insert(key.bucket().clone(), bucket.map_err(|error| error.to_string())?.drops());
        }
        let is_dropped =
            self.source != RescueSource::Foreign && drops[key.bucket()] > key.generation().0;
        if is_dropped { Ok(RescueResponse::Known) } else { Err(reason) }
    }
}

impl Totals {
    /// Fails unless the cluster has everything that the node had, or something newer.
    pub fn check(&self) -> Result<(), Failure> {
        let lost = self.failed + self.unreadable;
        let (text, advice) = if lost > 0 {
            let detail = match self.unreadable {
                0 => String::new(),
                count => format!(", {count} of them so damaged that their names are unknown"),
            };
            let text = format!("{lost} objects could not be restored{detail}");
            (text, "run the command again: restored objects are skipped")
        } else if self.is_incomplete {
            let text = "a part of the directory was not read, so objects may be missing";
            (text.to_owned(), "see the warnings above")
        } else if self.doubtful > 0 {
            let text = format!("{} skipped", counted(self.doubtful, "object"));
            (text, "check them, and add --with-doubtful to restore them")
        } else if self.not_deleted > 0 {
            let text = format!("{} not applied", counted(self.not_deleted, "delete"));
            (text, "check those objects, and delete them by hand")
        } else {
            return Ok(());
        };
        Err(Failure::new(text).with_advice(advice))
    }

    /// Counts a row, and names it if the cluster may still differ from it.
    fn record(
        &mut self,
        key: &ObjectKey,
        result: &Result<RescueResponse, String>,
        tell: &dyn Fn(Notice),
    ) {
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
        if result != &Ok(RescueResponse::Superseded)
            && self.differing_buckets.len() < MAX_LISTED_BUCKETS
        {
            self.differing_buckets.insert(key.bucket().clone());
        }
        if *count <= MAX_LISTED_OBJECTS {
            tell(Notice::Row(format!("{label}: {}: {reason}", display_name(key))));
        }
    }
}

fn display_name(key: &ObjectKey) -> String {
    let (bucket, name) = (format_key(key.bucket().as_bytes()), format_key(key.key().as_bytes()));
    let member = key.member().map(|(_, name)| format!(", member {}", format_key(&name)));
    format!("{bucket}/{name}{}", member.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_is_left_out_fails_a_rescue() {
        for totals in [
            Totals { unreadable: 2, ..Totals::default() },
            Totals { doubtful: 2, ..Totals::default() },
            Totals { not_deleted: 2, ..Totals::default() },
        ] {
            let failure = totals.check().expect_err("two objects differ");
            assert!(failure.cause().starts_with("2 "), "{failure}");
        }
        assert!(Totals { superseded: 2, ..Totals::default() }.check().is_ok());
    }
}
