//! Makes a backup: asks the nodes for what has changed, and writes it in packs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use stator_client::{Client, ClientError};
use stator_core::backup::{CopiedLeaf, CopyAction, PartitionCopy};
use stator_core::identity::NodeId;
use stator_core::merkle::TreeSum;
use stator_core::object::{ObjectState, StrongState};
use stator_core::protocol::copy::CopyAnswer;
use stator_core::token::{Partition, PartitionCount};
use stator_tool::failure::Failure;
use stator_tool::text::ranges;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, Look, is_denied};
use crate::format::{Backup, Contents, Leaf, Pack, PackEntry, Stored, Time};
use crate::outage::{Outage, OutageTimer, Reader};
use crate::paced::Pace;
use crate::publish::{Draft, Source, begin, publish};
use crate::seal::random;
use crate::settings;
use crate::target::Target;

/// How many partitions are copied at a time for each shard of the cluster, since each shard pauses between its pages ...
const PER_SHARD: usize = 2;
/// ... but at least and at most so many.
const AT_ONCE: (usize, usize) = (8, 128);
/// A pack is written when it has this many bytes.
const PACK_BYTES: u64 = 16 << 20;
/// How many packs may be on their way to the target.
const PACKS_AT_ONCE: usize = 3;
/// How many copies of a write may be missing: it is on W nodes, 2 by default.
const SPARE: usize = 1;
/// How long to wait for hints on their way before the first partition is read.
const SETTLING: Duration = Duration::from_secs(10);
/// The pause after a node has used up its budget for background work, and after a partition could not be read.
const BUSY: Duration = Duration::from_millis(20);
const AGAIN: Duration = Duration::from_secs(1);
/// How often what was copied is noted, in case this process is killed.
const NOTED_EVERY: Duration = Duration::from_mins(1);
/// How often a backup begins again because of other backups and prunes.
const MAX_CONFLICTS: u32 = 30;
/// How long a backup that has failed or was stopped waits for its last packs, and then for its note.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// A backup that is being made.
pub struct Saving {
    target: Arc<Target>,
    cluster: Cluster,
    state: Mutex<State>,
    outage: Mutex<OutageTimer>,
}

struct State {
    draft: Draft,
    /// Objects for the next pack, and the leaves that they make up.
    open: Open,
    writing: JoinSet<Result<WrittenPack, Failure>>,
    /// Follows the speed at which the last full pack was filled.
    pace: Pace,
    noted: Instant,
    copied: u64,
    /// Objects that were read from the nodes, and are not on the target yet.
    in_flight: usize,
    warnings: BTreeSet<String>,
}

#[derive(Default)]
struct Open {
    objects: Vec<Stored>,
    leaves: BTreeMap<(u32, u16), Leaf>,
    bytes: u64,
    /// When the first object arrived.
    since: Option<Instant>,
}

struct WrittenPack {
    entry: PackEntry,
    leaves: BTreeMap<(u32, u16), Leaf>,
    objects: usize,
    file_bytes: u64,
}

/// Backs up a cluster. Calls `progress` with the number of partitions that are done, and that of all.
pub async fn save(
    saving: &Saving,
    progress: impl Fn(u32, u32),
) -> Result<(Backup, Contents), Failure> {
    saving.cluster.check_rights().await?;
    let (mut attempt, mut conflicts) = (None, 0);
    loop {
        let (backup, contents) = copy_cluster(saving, attempt, &progress).await?;
        let Err(conflict) = publish(&saving.target, &backup).await? else {
            if backup.gaps.is_empty() {
                saving.record().await;
            }
            return Ok((backup, contents));
        };
        if conflicts == MAX_CONFLICTS {
            return Err(Failure::new(format!(
                "the backup has begun {conflicts} times: {conflict}"
            ))
            .try_next("run fewer backups and prunes at a time, and check the target"));
        }
        saving.outage.lock().await.report(Outage::Conflict(&conflict.to_string()));
        // Many backups that began together must not collide again.
        let [seconds] = random().map_err(Failure::new)?;
        sleep(Duration::from_secs((u32::from(seconds) % (conflicts + 1)).into())).await;
        // Its new name is a later time, so it must have the writes until then.
        saving.cluster.forget().await;
        (attempt, conflicts) = (Some(backup), conflicts + 1);
    }
}

/// Copies what has changed, and returns the manifest.
async fn copy_cluster(
    saving: &Saving,
    attempt: Option<Backup>,
    progress: &impl Fn(u32, u32),
) -> Result<(Backup, Contents), Failure> {
    let Saving { cluster, state, .. } = saving;
    let look = cluster.settle(SETTLING).await?;
    let count = look.nodes.values().map(|node| node.document.ring_partitions).max();
    let count = count.and_then(|count| PartitionCount::new(u32::try_from(count).ok()?).ok());
    let Some(partitions) = count else {
        return Err(Failure::new("the node is not a member of a cluster yet")
            .try_next("see `stator cluster status`"));
    };
    let members = look.names.keys().map(|node| node.get()).collect();
    let source = Source { now: Time::now(), partitions, members };
    let (draft, warnings) = begin(&saving.target, source, attempt).await?;
    {
        let mut state = state.lock().await;
        state.draft = draft;
        state.warnings.extend(warnings);
    }
    let mut missing: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    let mut gaps = BTreeSet::new();
    let copies = partitions.all().map(|partition| async move {
        (partition.get(), saving.copy((partitions, partition)).await)
    });
    let shards: usize = look.nodes.values().map(|node| node.document.shards as usize).sum();
    let at_once = (PER_SHARD * shards).clamp(AT_ONCE.0, AT_ONCE.1);
    let mut copies = std::pin::pin!(stream::iter(copies).buffer_unordered(at_once));
    let mut done = 0;
    while let Some((partition, copied)) = copies.next().await {
        match copied? {
            Ok(absent) => gaps.extend(absent),
            Err(absent) => drop(missing.insert(partition, absent)),
        }
        done += 1;
        progress(done, partitions.get());
    }
    state.lock().await.write_all(&saving.target).await?;
    let look = saving.look(Reader::Settings).await?;
    if !missing.is_empty() {
        state.lock().await.suspend(&saving.target).await?;
        return Err(incomplete(&missing, &look));
    }
    saving.outage.lock().await.renew(Reader::Settings);
    let settings = settings::read(&look.first).await?;
    let mut state = state.lock().await;
    let State { draft: Draft { backup, contents, .. }, copied, in_flight, .. } = &mut *state;
    if *in_flight > 0 {
        return Err(Failure::new(format!("{in_flight} objects were read but not stored"))
            .try_next("run the backup again"));
    }
    backup.gaps = settings.gaps;
    if !gaps.is_empty() && !settings.weak.is_empty() {
        backup.gaps.push(format!(
            "{} could not be read: writes that only one node has acknowledged may be missing in {}",
            look.named(&gaps),
            settings.weak.join(", ")
        ));
    }
    (backup.buckets, backup.users, backup.drops) =
        (settings.buckets, settings.users, settings.drops);
    backup.added_bytes = *copied;
    backup.without_unused_packs(contents);
    backup.set_contents(contents);
    Ok((backup.clone(), contents.clone()))
}

fn incomplete(missing: &BTreeMap<u32, BTreeSet<NodeId>>, look: &Look) -> Failure {
    let numbers = ranges(&missing.keys().copied().collect::<Vec<_>>());
    let nodes: BTreeSet<NodeId> = missing.values().flatten().copied().collect();
    let which = if missing.len() == 1 { "partition" } else { "partitions" };
    Failure::new(format!(
        "too few copies could be read of {which} {numbers}: {}",
        look.why_missing(&nodes)
    ))
    .try_next(
        "start these nodes, or remove them from the cluster, and run the backup again: what was copied is kept",
    )
}

impl Saving {
    /// Prepares a backup, which waits so long for nodes that are needed, and reports why.
    pub fn new(
        client: Client,
        target: Target,
        timeout: Duration,
        report: impl Fn(Outage<'_>) + Send + 'static,
    ) -> Self {
        let state = State {
            draft: Draft::default(),
            open: Open::default(),
            writing: JoinSet::new(),
            pace: Pace::default(),
            noted: Instant::now(),
            copied: 0,
            in_flight: 0,
            warnings: BTreeSet::new(),
        };
        Self {
            target: Arc::new(target),
            cluster: Cluster::new(client),
            state: Mutex::new(state),
            outage: Mutex::new(OutageTimer::new(timeout, report)),
        }
    }

    /// Copies what has changed in a partition. Returns the nodes that were missing; they are an error if that are too
    /// many.
    async fn copy(
        &self,
        place: (PartitionCount, Partition),
    ) -> Result<Result<BTreeSet<NodeId>, BTreeSet<NodeId>>, Failure> {
        let partition = place.1.get();
        let reader = Reader::Partition(partition);
        let mut look = match self.cluster.last_look().await {
            Some(look) => look,
            None => self.look(reader).await?,
        };
        let mut is_first = true;
        loop {
            let own = {
                let state = self.state.lock().await;
                state
                    .draft
                    .contents
                    .partitions
                    .get(&partition)
                    .map(super::format::PartitionContents::sums)
            };
            let own = own.unwrap_or_default();
            let root = own.iter().fold(TreeSum::default(), |root, &leaf| root.plus(leaf));
            if look.all_have(partition, &root.to_string()) {
                self.outage.lock().await.renew(reader);
                return Ok(Ok(BTreeSet::new()));
            }
            let owners = look.owners(partition);
            let survey = Arc::clone(&look.survey);
            let mut copy = PartitionCopy::new(place, owners, survey, SPARE, own);
            let mut has_kept = false;
            let missing = loop {
                match copy.step() {
                    CopyAction::Send(node, asked) => {
                        let answer = look.ask(node, &asked).await?;
                        let is_busy =
                            answer.as_ref().is_some_and(|reply| reply.answer == CopyAnswer::Busy);
                        copy.on_response(node, answer);
                        if is_busy {
                            sleep(BUSY).await;
                        }
                    }
                    CopyAction::Store(leaves) => {
                        if leaves.iter().any(|leaf| !leaf.objects.is_empty()) {
                            self.outage.lock().await.renew(reader);
                        }
                        has_kept = true;
                        self.keep(partition, copy.round().0, leaves).await?;
                    }
                    CopyAction::Done => {
                        if !copy.missing().is_empty() {
                            // The next partitions need not wait for a node that is gone, nor lack one that is back.
                            self.look(reader).await?;
                        }
                        self.outage.lock().await.renew(reader);
                        return Ok(Ok(copy.missing().clone()));
                    }
                    CopyAction::Missing(missing) => break missing,
                }
            };
            if has_kept {
                // What is read again must not be overtaken by its pack.
                self.state.lock().await.write_all(&self.target).await?;
            }
            // The first look may only have been out of date.
            if !std::mem::take(&mut is_first)
                && !self.wait(reader, &look.why_missing(&missing)).await
            {
                return Ok(Err(missing));
            }
            look = self.look(reader).await?;
        }
    }

    /// A recent look at the cluster. Waits if no node answers.
    async fn look(&self, reader: Reader) -> Result<Look, ClientError> {
        loop {
            match self.cluster.look().await {
                Err(error) if !is_denied(&error) && self.wait(reader, "no node answers").await => {}
                looked => return looked,
            }
        }
    }

    /// Pauses before another attempt. Returns false if the backup has waited long enough.
    async fn wait(&self, reader: Reader, cause: &str) -> bool {
        let lasts = self.outage.lock().await.may_retry(reader, cause, Instant::now());
        if lasts {
            sleep(AGAIN).await;
        }
        lasts
    }

    /// Takes the new contents of leaves.
    async fn keep(
        &self,
        partition: u32,
        round: u64,
        leaves: Vec<CopiedLeaf>,
    ) -> Result<(), Failure> {
        let mut state = self.state.lock().await;
        for leaf in leaves {
            state.keep(partition, round, leaf);
            let since = *state.open.since.get_or_insert_with(Instant::now);
            if state.open.bytes >= PACK_BYTES {
                state.pace = Pace::for_arrivals(state.open.bytes, since.elapsed());
                state.write(&self.target).await?;
            }
        }
        if state.noted.elapsed() >= NOTED_EVERY {
            state.noted = Instant::now();
            // Without the packs on their way, since all partitions would have to wait for them.
            let (backup, pace) = (state.unfinished(), state.pace);
            drop(state);
            self.target.suspend(backup, pace).await?;
        }
        Ok(())
    }

    /// Tells the nodes that the backup is complete. It is valid without that.
    async fn record(&self) {
        let warning = match self.cluster.record_backup().await {
            Ok(()) => return,
            // Older versions have no such route, and no metric that could go stale.
            Err(ClientError::Problem(problem)) if problem.status == 405 => return,
            Err(error) => format!("the backup is complete, but no node's metrics show it: {error}"),
        };
        self.state.lock().await.warnings.insert(warning);
    }

    /// What the user should know about the target.
    pub async fn warnings(&self) -> BTreeSet<String> {
        self.state.lock().await.warnings.clone()
    }

    /// Ends a backup that has failed or was stopped. Notes what was copied, unless the target hangs.
    pub async fn stop(&self) {
        let mut state = self.state.lock().await;
        // Both steps only save work for the next backup.
        let _ = timeout(STOP_TIMEOUT, state.write_all(&self.target)).await;
        state.writing.shutdown().await;
        let _ = timeout(STOP_TIMEOUT, state.suspend(&self.target)).await;
    }
}

impl State {
    fn keep(&mut self, partition: u32, round: u64, copied: CopiedLeaf) {
        let kept = self.draft.contents.partitions.entry(partition).or_default();
        kept.highest = kept.highest.max(round);
        let leaf = copied.leaf.get();
        if copied.objects.is_empty() {
            kept.leaves.remove(&leaf);
            return;
        }
        self.in_flight += copied.objects.len();
        let mut entry = Leaf { sum: copied.sum, pack: 0, objects: 0, bytes: 0 };
        for (key, state) in copied.objects {
            entry.bytes += state.as_bytes().len() as u64;
            if let Ok(strong) = StrongState::decode(state.as_bytes()) {
                let highest = strong.version.max(strong.fence).max(strong.ballot.round);
                kept.highest = kept.highest.max(highest);
            }
            let versions = ObjectState::decode(state.as_bytes()).unwrap_or_default();
            entry.objects += u32::from(versions.has_values() && !key.is_member());
            let (bucket, key) = key.encoded_parts();
            self.open.objects.push(Stored {
                bucket: bucket.clone(),
                key: key.clone(),
                state: state.as_bytes().clone(),
            });
        }
        self.open.bytes += entry.bytes;
        self.open.leaves.insert((partition, leaf), entry);
    }

    /// Begins to write the open pack.
    async fn write(&mut self, target: &Arc<Target>) -> Result<(), Failure> {
        while self.writing.len() >= PACKS_AT_ONCE {
            self.written().await?;
        }
        let Open { objects, leaves, bytes, .. } = std::mem::take(&mut self.open);
        if objects.is_empty() {
            return Ok(());
        }
        let (target, pace) = (Arc::clone(target), self.pace);
        let pack = Pack { objects, salt: self.draft.salt.clone() };
        self.writing.spawn(async move {
            let objects = pack.objects.len();
            let (name, file_bytes) = target.write_pack(pack, pace).await?;
            Ok(WrittenPack { entry: PackEntry { name, bytes }, leaves, objects, file_bytes })
        });
        Ok(())
    }

    async fn write_all(&mut self, target: &Arc<Target>) -> Result<(), Failure> {
        self.write(target).await?;
        while !self.writing.is_empty() {
            self.written().await?;
        }
        Ok(())
    }

    /// Waits for a pack to be on the target. Only then are its leaves part of the backup.
    async fn written(&mut self) -> Result<(), Failure> {
        let Some(written) = self.writing.join_next().await else { return Ok(()) };
        let written =
            written.map_err(|error| Failure::new(format!("can't write a pack: {error}")))??;
        let pack = self.draft.backup.packs.len() as u32;
        self.draft.backup.packs.push(written.entry);
        self.copied += written.file_bytes;
        self.in_flight -= written.objects;
        for ((partition, leaf), entry) in written.leaves {
            let kept = self.draft.contents.partitions.entry(partition).or_default();
            kept.leaves.insert(leaf, Leaf { pack, ..entry });
        }
        Ok(())
    }

    /// Notes what is on the target, for the next backup. If that is nothing, the next one begins where this one did.
    async fn suspend(&self, target: &Target) -> Result<(), Failure> {
        if self.copied == 0 {
            return Ok(());
        }
        target.suspend(self.unfinished(), Pace::default()).await
    }

    fn unfinished(&self) -> Backup {
        let mut backup = self.draft.backup.clone();
        backup.set_contents(&self.draft.contents);
        backup
    }
}
