//! Creates a backup: fetches changed data from the nodes and writes it in packs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use stator_client::ClientError;
use stator_client::human::counted;
use stator_core::backup::{CopiedLeaf, CopyAction, PartitionCopy};
use stator_core::identity::NodeId;
use stator_core::merkle::TreeSum;
use stator_core::object::{ObjectState, StrongState};
use stator_core::protocol::copy::CopyAnswer;
use stator_core::time::Instant;
use stator_core::token::{Partition, PartitionCount};
use tokio::sync::Mutex;
use tokio::sync::oneshot;

use super::archive::{Archive, WriteRate};
use super::draft::{Draft, Source, start_draft};
use super::format::{Backup, Contents, Leaf, Pack, PackEntry, PackedObject, Time};
use super::nodes::{ClusterView, Nodes};
use super::outage::{Outage, OutageTimer, Reader};
use super::settings;
use crate::bucket::{count_drops, redis_database};
use crate::cluster::Remote;
use crate::cluster::is_unauthorized;
use crate::failure::Failure;
use crate::keys::format_key;
use crate::text::ranges;

/// Partitions copied concurrently per shard in the cluster. More than one, because a shard pauses between
/// pages.
const CONCURRENCY_PER_SHARD: usize = 2;
/// The minimum and maximum number of partitions copied concurrently.
const CONCURRENCY_BOUNDS: (usize, usize) = (8, 128);
/// A pack is written when it has this many bytes.
const PACK_BYTES: u64 = 16 << 20;
/// The limit on concurrent pack writes to the target.
const MAX_PACKS_IN_FLIGHT: usize = 3;
/// The maximum number of unavailable replicas in each region. Skipping one is safe because an acknowledged write is on W
/// nodes, 2 by default.
const MAX_MISSING_REPLICAS: usize = 1;
/// How long to wait for pending hints to be delivered before reading the first partition.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a node reports that its background budget is exhausted.
const BUSY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often progress is checkpointed, in case the process is killed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_mins(1);
/// The maximum number of restarts caused by concurrent backups and prunes.
const MAX_CONFLICTS: u32 = 30;
/// How long a failed or stopped backup waits for its last packs to be written. The final checkpoint gets the
/// same timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// A backup in progress.
pub struct BackupJob {
    host: Remote,
    target: Arc<dyn Archive>,
    cluster: Nodes,
    state: Mutex<State>,
    outage: Mutex<OutageTimer>,
}

struct State {
    host: Remote,
    draft: Draft,
    /// Objects for the next pack, and the leaves that they make up.
    open_pack: OpenPack,
    pack_writes: FuturesUnordered<oneshot::Receiver<Result<WrittenPack, Failure>>>,
    /// The write rate, based on how fast the last full pack was filled.
    pace: WriteRate,
    last_checkpoint: Instant,
    copied_bytes: u64,
    /// The number of objects read from the nodes but not yet written to the target.
    in_flight: usize,
    warnings: BTreeSet<String>,
}

#[derive(Default)]
struct OpenPack {
    objects: Vec<PackedObject>,
    leaves: BTreeMap<(u32, u16), Leaf>,
    bytes: u64,
    /// When the first object arrived.
    opened_at: Option<Instant>,
}

struct WrittenPack {
    entry: PackEntry,
    leaves: BTreeMap<(u32, u16), Leaf>,
    objects: usize,
    file_bytes: u64,
}

/// Backs up a cluster. Calls `progress` with the completed and total numbers of partitions.
pub async fn save(
    job: &BackupJob,
    progress: impl Fn(u32, u32),
) -> Result<(Backup, Contents), Failure> {
    job.cluster.check_permission().await?;
    let (mut previous_attempt, mut conflicts) = (None, 0);
    loop {
        let (backup, contents) = copy_cluster(job, previous_attempt, &progress).await?;
        let Err(conflict) = job.target.publish(&backup).await? else {
            if !backup.has_gaps() {
                job.record_completion().await;
            }
            return Ok((backup, contents));
        };
        if conflicts == MAX_CONFLICTS {
            return Err(Failure::new(format!(
                "the backup was restarted {conflicts} times: {conflict}"
            ))
            .with_advice("run fewer backups and prunes at a time, and check the target"));
        }
        job.outage.lock().await.report(Outage::Conflict(&conflict.to_string()));
        // Jitter keeps backups that started together from colliding again.
        let seconds = job.host.random() % u128::from(conflicts + 1);
        job.host.sleep(Duration::from_secs(seconds as u64)).await;
        // The next attempt gets a later timestamp as its name, so it needs a fresh view that includes all
        // writes up to that time.
        job.cluster.invalidate().await;
        (previous_attempt, conflicts) = (Some(backup), conflicts + 1);
    }
}

/// Copies what has changed, and returns the manifest.
async fn copy_cluster(
    job: &BackupJob,
    previous_attempt: Option<Backup>,
    progress: &impl Fn(u32, u32),
) -> Result<(Backup, Contents), Failure> {
    let BackupJob { cluster, state, .. } = job;
    let skips_regions = cluster.check_region().await?;
    let snapshot = cluster.settle(SETTLE_TIMEOUT).await?;
    let count = snapshot.nodes.values().map(|node| node.document.ring_partitions).max();
    let count = count.and_then(|count| PartitionCount::new(u32::try_from(count).ok()?).ok());
    let Some(partitions) = count else {
        if let Some(region) = &cluster.region {
            return Err(Failure::new(format!("no node of region {region} can be reached"))
                .with_advice("name another region with --region"));
        }
        return Err(Failure::new("the node is not a member of a cluster yet")
            .with_advice("see `stator cluster status`"));
    };
    let members = snapshot.names.keys().map(|node| node.get()).collect();
    let drops_at_start = settings::read_drops(&snapshot).await?;
    let source = Source {
        now: Time::from_system_time(job.host.now()),
        partitions,
        cluster: snapshot.seed.cluster_id().await?.unwrap_or_default(),
        members,
        salt: job.host.random(),
    };
    let (draft, warnings) = start_draft(&*job.target, source, previous_attempt).await?;
    {
        let mut state = state.lock().await;
        state.draft = draft;
        state.warnings.extend(warnings);
    }
    let mut missing: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    let mut gaps = BTreeSet::new();
    let copies = partitions.all().map(|partition| async move {
        (partition.get(), job.copy_partition(partitions, partition).await)
    });
    let shards: usize = snapshot.nodes.values().map(|node| node.document.shards as usize).sum();
    let concurrency =
        (CONCURRENCY_PER_SHARD * shards).clamp(CONCURRENCY_BOUNDS.0, CONCURRENCY_BOUNDS.1);
    let mut copies = std::pin::pin!(stream::iter(copies).buffer_unordered(concurrency));
    let mut done = 0;
    while let Some((partition, result)) = copies.next().await {
        match result? {
            Ok(absent) => gaps.extend(absent),
            Err(absent) => drop(missing.insert(partition, absent)),
        }
        done += 1;
        progress(done, partitions.get());
    }
    state.lock().await.flush(&job.target).await?;
    let snapshot = job.snapshot(Reader::Settings).await?;
    if !missing.is_empty() {
        state.lock().await.checkpoint(&*job.target).await?;
        return Err(incomplete_error(&missing, &snapshot));
    }
    job.outage.lock().await.record_progress(Reader::Settings);
    let settings = settings::read(&snapshot).await?;
    let mut state = state.lock().await;
    let State { draft: Draft { backup, contents, .. }, copied_bytes, in_flight, .. } = &mut *state;
    if *in_flight > 0 {
        return Err(Failure::new(format!("{in_flight} objects were read but not stored"))
            .with_advice("run the backup again"));
    }
    backup.gaps = settings.gaps;
    if !snapshot.lost_partitions.is_empty() {
        backup.gaps.push(format!(
            "all owners had lost {}, and nobody has run `stator cluster acknowledge-loss`: objects may be missing",
            counted(snapshot.lost_partitions.len() as u64, "partition")
        ));
    }
    backup.skips_regions = skips_regions;
    backup.gaps.extend(cluster.region.iter().filter(|_| skips_regions).map(|region| {
        format!("only region {region} was read: recent writes in other regions, and to strong keys, may be missing")
    }));
    if !gaps.is_empty() && !settings.weak_buckets.is_empty() {
        backup.gaps.push(format!(
            "{} could not be read: writes that only one node has acknowledged may be missing in {}",
            snapshot.format_names(&gaps),
            settings.weak_buckets.join(", ")
        ));
    }
    let dropped = settings.drops.iter().filter(|drops| {
        let database = redis_database(&drops.bucket);
        let is_converted =
            settings.strong_databases.iter().flatten().any(|&number| Some(number) == database);
        count_drops(drops.count, is_converted)
            > drops_at_start.get(&drops.bucket).copied().unwrap_or(0)
    });
    backup.missing_buckets = dropped.map(|drops| drops.bucket.clone()).collect();
    backup.gaps.extend(backup.missing_buckets.iter().map(|bucket| {
        format!("{} was dropped during the backup, so its objects are missing", format_key(bucket))
    }));
    backup.strong_databases = settings.strong_databases;
    (backup.buckets, backup.users, backup.drops) =
        (settings.buckets, settings.users, settings.drops);
    backup.added_bytes = *copied_bytes;
    backup.remove_unused_packs(contents);
    backup.set_contents(contents);
    Ok((backup.clone(), contents.clone()))
}

fn incomplete_error(missing: &BTreeMap<u32, BTreeSet<NodeId>>, snapshot: &ClusterView) -> Failure {
    let numbers = ranges(&missing.keys().copied().collect::<Vec<_>>());
    let nodes: BTreeSet<NodeId> = missing.values().flatten().copied().collect();
    let noun = if missing.len() == 1 { "partition" } else { "partitions" };
    let remedy = if !nodes.is_empty() && nodes.iter().all(|node| snapshot.has_damage(*node)) {
        "wait until other replicas have repaired them. If there are none, replace or delete the objects that the \
         node's log names, or stop it and run `stator accept-loss`. Then"
    } else {
        "start these nodes, or remove them from the cluster, and"
    };
    Failure::new(format!(
        "too few copies could be read of {noun} {numbers}: {}",
        snapshot.explain_missing(&nodes)
    ))
    .with_advice(format!(
        "{remedy} run the backup again: what was copied is kept{}",
        if nodes.is_disjoint(&snapshot.survey.distant) {
            ""
        } else {
            ". To read only one region, use --region"
        }
    ))
}

impl BackupJob {
    /// Prepares a backup. It waits up to `timeout` for required nodes, and passes each outage to `report`.
    pub fn new(
        client: Remote,
        target: Arc<dyn Archive>,
        timeout: Duration,
        report: impl Fn(Outage<'_>) + Send + 'static,
    ) -> Self {
        let state = State {
            host: client.clone(),
            draft: Draft::default(),
            open_pack: OpenPack::default(),
            pack_writes: FuturesUnordered::new(),
            pace: WriteRate::default(),
            last_checkpoint: client.instant(),
            copied_bytes: 0,
            in_flight: 0,
            warnings: BTreeSet::new(),
        };
        Self {
            host: client.clone(),
            target,
            cluster: Nodes::new(client),
            state: Mutex::new(state),
            outage: Mutex::new(OutageTimer::new(timeout, report)),
        }
    }

    /// Reads only the nodes of this region, if one is given.
    #[must_use]
    pub fn with_region(mut self, region: Option<String>) -> Self {
        self.cluster.region = region;
        self
    }

    /// Copies the changes in a partition. The inner result holds the unavailable nodes, and is `Err` if there
    /// were too many.
    async fn copy_partition(
        &self,
        partitions: PartitionCount,
        id: Partition,
    ) -> Result<Result<BTreeSet<NodeId>, BTreeSet<NodeId>>, Failure> {
        let partition = id.get();
        let reader = Reader::Partition(partition);
        let mut snapshot = match self.cluster.cached_view().await {
            Some(snapshot) => snapshot,
            None => self.snapshot(reader).await?,
        };
        let mut is_first_attempt = true;
        loop {
            let leaf_sums = {
                let state = self.state.lock().await;
                state
                    .draft
                    .contents
                    .partitions
                    .get(&partition)
                    .map(super::format::PartitionContents::sums)
            };
            let leaf_sums = leaf_sums.unwrap_or_default();
            let root = leaf_sums.iter().fold(TreeSum::default(), |root, &leaf| root.plus(leaf));
            if snapshot.all_match_root(partition, &root.to_string()) {
                self.outage.lock().await.record_progress(reader);
                return Ok(Ok(BTreeSet::new()));
            }
            let owners = snapshot.owners(partition);
            let survey = Arc::clone(&snapshot.survey);
            let mut copy =
                PartitionCopy::new(partitions, id, owners, survey, MAX_MISSING_REPLICAS, leaf_sums);
            let mut has_copied = false;
            let missing = loop {
                match copy.step() {
                    CopyAction::Send(node, request) => {
                        let response = snapshot.send(node, &request).await?;
                        let is_busy =
                            response.as_ref().is_some_and(|reply| reply.answer == CopyAnswer::Busy);
                        copy.on_response(node, response);
                        if is_busy {
                            self.host.sleep(BUSY_DELAY).await;
                        }
                    }
                    CopyAction::Store(leaves) => {
                        if leaves.iter().any(|leaf| !leaf.objects.is_empty()) {
                            self.outage.lock().await.record_progress(reader);
                        }
                        has_copied = true;
                        self.add_leaves(partition, copy.round().0, leaves).await?;
                    }
                    CopyAction::Done => {
                        if !copy.missing().is_empty() {
                            // Refresh the snapshot, so that later partitions skip nodes that are down and use
                            // those that are back.
                            self.snapshot(reader).await?;
                        }
                        self.outage.lock().await.record_progress(reader);
                        return Ok(Ok(copy.missing().clone()));
                    }
                    CopyAction::Missing(missing) => break missing,
                }
            };
            if has_copied {
                // Flush first, so that a pending pack can't overwrite the newer leaves that the retry reads.
                self.state.lock().await.flush(&self.target).await?;
            }
            // Retry the first failure immediately: the snapshot may just have been stale.
            if !std::mem::take(&mut is_first_attempt)
                && !self.wait_for_retry(reader, &snapshot.explain_missing(&missing)).await
            {
                return Ok(Err(missing));
            }
            snapshot = self.snapshot(reader).await?;
        }
    }

    /// Returns a recent snapshot of the cluster, waiting if no node responds.
    async fn snapshot(&self, reader: Reader) -> Result<ClusterView, ClientError> {
        loop {
            match self.cluster.poll().await {
                Err(error)
                    if !is_unauthorized(&error)
                        && self.wait_for_retry(reader, "no node answers").await => {}
                result => return result,
            }
        }
    }

    /// Sleeps before a retry. Returns `false` if the outage timeout has expired.
    async fn wait_for_retry(&self, reader: Reader, cause: &str) -> bool {
        let may_retry = self.outage.lock().await.may_retry(reader, cause, self.host.instant());
        if may_retry {
            self.host.sleep(RETRY_DELAY).await;
        }
        may_retry
    }

    /// Adds copied leaves to the open pack, writing packs and checkpoints as they become due.
    async fn add_leaves(
        &self,
        partition: u32,
        round: u64,
        leaves: Vec<CopiedLeaf>,
    ) -> Result<(), Failure> {
        let mut state = self.state.lock().await;
        for leaf in leaves {
            state.add_leaf(partition, round, leaf);
            let opened_at = *state.open_pack.opened_at.get_or_insert(self.host.instant());
            if state.open_pack.bytes >= PACK_BYTES {
                state.pace =
                    WriteRate::for_arrivals(state.open_pack.bytes, self.host.elapsed(opened_at));
                state.start_pack_write(&self.target).await?;
            }
        }
        if self.host.elapsed(state.last_checkpoint) >= CHECKPOINT_INTERVAL {
            state.last_checkpoint = self.host.instant();
            // The checkpoint omits in-flight packs, since waiting for them would stall all partitions.
            let (backup, pace) = (state.partial_manifest(), state.pace);
            drop(state);
            self.target.write_checkpoint(backup, pace).await?;
        }
        Ok(())
    }

    /// Notifies the nodes that the backup is complete. The backup is valid even if this fails.
    async fn record_completion(&self) {
        let warning = match self.cluster.record_backup().await {
            Ok(()) => return,
            // Older versions lack this route, but they also lack the metric, so no warning is needed.
            Err(ClientError::Problem(problem)) if problem.status == 405 => return,
            Err(error) => format!("the backup is complete, but no node's metrics show it: {error}"),
        };
        self.state.lock().await.warnings.insert(warning);
    }

    /// Warnings about the target, to show to the user.
    pub async fn warnings(&self) -> BTreeSet<String> {
        self.state.lock().await.warnings.clone()
    }

    /// Shuts down a failed or stopped backup, and checkpoints its progress unless the target hangs.
    pub async fn stop(&self) {
        let mut state = self.state.lock().await;
        // Best effort: both steps only reduce the work of the next backup.
        let _ = self.host.timeout(STOP_TIMEOUT, state.flush(&self.target)).await;
        state.pack_writes.clear();
        let _ = self.host.timeout(STOP_TIMEOUT, state.checkpoint(&*self.target)).await;
    }
}

impl State {
    fn add_leaf(&mut self, partition: u32, round: u64, copied: CopiedLeaf) {
        let contents = self.draft.contents.partitions.entry(partition).or_default();
        contents.max_version = contents.max_version.max(round);
        let leaf = copied.leaf.get();
        if copied.objects.is_empty() {
            contents.leaves.remove(&leaf);
            return;
        }
        self.in_flight += copied.objects.len();
        let mut entry = Leaf { sum: copied.sum, pack: 0, objects: 0, bytes: 0 };
        for (key, state) in copied.objects {
            entry.bytes += state.as_bytes().len() as u64;
            if let Ok(strong) = StrongState::decode(state.as_bytes()) {
                let highest = strong.version.max(strong.fence).max(strong.ballot.round);
                contents.max_version = contents.max_version.max(highest);
            }
            let versions = ObjectState::decode(state.as_bytes()).unwrap_or_default();
            entry.objects += u32::from(versions.has_values() && !key.is_member());
            let (bucket, key) = key.encoded_parts();
            self.open_pack.objects.push(PackedObject {
                bucket: bucket.clone(),
                key: key.clone(),
                state: state.as_bytes().clone(),
            });
        }
        self.open_pack.bytes += entry.bytes;
        self.open_pack.leaves.insert((partition, leaf), entry);
    }

    /// Starts writing the open pack.
    async fn start_pack_write(&mut self, target: &Arc<dyn Archive>) -> Result<(), Failure> {
        while self.pack_writes.len() >= MAX_PACKS_IN_FLIGHT {
            self.finish_pack_write().await?;
        }
        let OpenPack { objects, leaves, bytes, .. } = std::mem::take(&mut self.open_pack);
        if objects.is_empty() {
            return Ok(());
        }
        let (target, pace) = (Arc::clone(target), self.pace);
        let pack = Pack { objects, salt: self.draft.salt.clone() };
        self.pack_writes.push(self.host.spawn(async move {
            let objects = pack.objects.len();
            let (name, file_bytes) = target.write_pack(pack, pace).await?;
            Ok(WrittenPack { entry: PackEntry { name, bytes }, leaves, objects, file_bytes })
        }));
        Ok(())
    }

    async fn flush(&mut self, target: &Arc<dyn Archive>) -> Result<(), Failure> {
        self.start_pack_write(target).await?;
        while !self.pack_writes.is_empty() {
            self.finish_pack_write().await?;
        }
        Ok(())
    }

    /// Waits for one pack write to finish. Only then do its leaves become part of the backup.
    async fn finish_pack_write(&mut self) -> Result<(), Failure> {
        let Some(written) = self.pack_writes.next().await else { return Ok(()) };
        let written =
            written.map_err(|error| Failure::new(format!("can't write a pack: {error}")))??;
        let pack = self.draft.backup.packs.len() as u32;
        self.draft.backup.packs.push(written.entry);
        self.copied_bytes += written.file_bytes;
        self.in_flight -= written.objects;
        for ((partition, leaf), entry) in written.leaves {
            let contents = self.draft.contents.partitions.entry(partition).or_default();
            contents.leaves.insert(leaf, Leaf { pack, ..entry });
        }
        Ok(())
    }

    /// Records the packs written so far, so that the next backup can resume from them. Does nothing if no
    /// pack was written, which preserves the previous starting point.
    async fn checkpoint(&self, target: &dyn Archive) -> Result<(), Failure> {
        if self.copied_bytes == 0 {
            return Ok(());
        }
        target.write_checkpoint(self.partial_manifest(), WriteRate::default()).await
    }

    fn partial_manifest(&self) -> Backup {
        let mut backup = self.draft.backup.clone();
        backup.set_contents(&self.draft.contents);
        backup
    }
}
