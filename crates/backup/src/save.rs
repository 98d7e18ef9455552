//! Makes a backup: asks the nodes for what has changed, and writes it in packs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use stator_client::{Client, ClientError};
use stator_core::backup::{CopiedLeaf, Next, PartitionCopy};
use stator_core::identity::NodeId;
use stator_core::merkle::TreeSum;
use stator_core::object::{ObjectState, StrongState};
use stator_core::protocol::copy::CopyAnswer;
use stator_core::token::{Partition, PartitionCount};
use stator_tool::failure::Failure;
use stator_tool::text::ranges;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Look, is_denied};
use crate::format::{Backup, Contents, Leaf, Pack, PackEntry, Stored, Time};
use crate::outage::{Outage, OutageTimer, Reader};
use crate::paced::Pace;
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
/// A pack of which less than one such part is still needed is not kept: its objects are copied again.
const LEAST_PART: u64 = 4;
/// How many copies of a write may be missing: it is on W nodes, 2 by default.
const SPARE: usize = 1;
/// How long to wait for hints on their way before the first partition is read.
const SETTLING: Duration = Duration::from_secs(10);
/// The pause after a node has used up its budget for background work, and after a partition could not be read.
const BUSY: Duration = Duration::from_millis(20);
const AGAIN: Duration = Duration::from_secs(1);
/// How often what was copied is noted, in case this process is killed.
const NOTED_EVERY: Duration = Duration::from_mins(1);

/// A backup that is being made.
pub struct Saving {
    target: Arc<Target>,
    cluster: Cluster,
    state: Mutex<State>,
    outage: Mutex<OutageTimer>,
}

struct State {
    backup: Backup,
    contents: Contents,
    /// Objects for the next pack, and the leaves that they make up.
    open: Open,
    writing: JoinSet<Result<(Open, String, u64), Failure>>,
    /// Follows the speed at which the last full pack was filled.
    pace: Pace,
    noted: Instant,
    copied: u64,
    /// The last backup of the target, if it has no member in common with this one.
    of_another_cluster: Option<Time>,
}

#[derive(Default)]
struct Open {
    objects: Vec<Stored>,
    leaves: BTreeMap<(u32, u16), Leaf>,
    bytes: u64,
    /// When the first object arrived.
    since: Option<Instant>,
}

/// Backs up a cluster. Calls `progress` with the number of partitions that are done, and that of all.
pub async fn save(
    saving: &Saving,
    progress: impl Fn(u32, u32),
) -> Result<(Backup, Contents), Failure> {
    let Saving { cluster, state, .. } = saving;
    cluster.check_rights().await?;
    let look = cluster.settle(SETTLING).await?;
    let count = look.nodes.values().map(|node| node.document.ring_partitions).max();
    let count = count.and_then(|count| PartitionCount::new(u32::try_from(count).ok()?).ok());
    let Some(partitions) = count else {
        return Err(Failure::new("the node is not a member of a cluster yet")
            .try_next("see `stator cluster status`"));
    };
    saving.begin_with_the_last(partitions, &look).await?;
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
        saving.suspend().await?;
        return Err(incomplete(&missing, &look));
    }
    saving.outage.lock().await.renew(Reader::Settings);
    let settings = settings::read(&look.first).await?;
    let mut state = state.lock().await;
    let State { backup, contents, copied, .. } = &mut *state;
    backup.gaps = settings.gaps;
    if !gaps.is_empty() && !settings.weak.is_empty() {
        backup.gaps.push(format!(
            "{} could not be read: writes that only one node has acknowledged may be missing in {}",
            look.named(&gaps),
            settings.weak.join(", ")
        ));
    }
    (backup.buckets, backup.users) = (settings.buckets, settings.users);
    backup.added_bytes = *copied;
    backup.without_unused_packs(contents);
    backup.set_contents(contents);
    saving.target.finish(backup).await?;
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
            backup: Backup::new(Time::now(), 1),
            contents: Contents::default(),
            open: Open::default(),
            writing: JoinSet::new(),
            pace: Pace::default(),
            noted: Instant::now(),
            copied: 0,
            of_another_cluster: None,
        };
        Self {
            target: Arc::new(target),
            cluster: Cluster::new(client),
            state: Mutex::new(state),
            outage: Mutex::new(OutageTimer::new(timeout, report)),
        }
    }

    /// Begins with what the last backup has, or the one that was interrupted.
    async fn begin_with_the_last(
        &self,
        partitions: PartitionCount,
        look: &Look,
    ) -> Result<(), Failure> {
        let time = self.target.backups().await?.last().copied();
        let last = match time {
            Some(time) => Some(self.target.backup(time).await?),
            None => None,
        };
        let unfinished = self.target.unfinished(time).await;
        let mut state = self.state.lock().await;
        state.backup = Backup::new(Time::after(time), partitions.get());
        state.backup.members = look.names.keys().map(|node| node.get()).collect();
        let is_foreign = |last: &&Backup| last.is_of_another_cluster(&state.backup);
        state.of_another_cluster = last.as_ref().filter(is_foreign).map(Backup::began);
        let base = unfinished.or(last).filter(|base| base.partitions() == Some(partitions));
        let Some(base) = base else { return Ok(()) };
        let Some(mut contents) = base.contents() else { return Ok(()) };
        let present: BTreeSet<String> =
            self.target.packs().await?.into_iter().map(|(name, ..)| name).collect();
        let mut used = vec![0_u64; base.packs.len()];
        contents.leaves().for_each(|(_, _, leaf)| used[leaf.pack as usize] += leaf.bytes);
        let is_worn = |pack: u32| {
            let entry = &base.packs[pack as usize];
            used[pack as usize].saturating_mul(LEAST_PART) < entry.bytes
                || !present.contains(&entry.name)
        };
        for kept in contents.partitions.values_mut() {
            kept.leaves.retain(|_, leaf| !is_worn(leaf.pack));
        }
        state.backup.packs = base.packs;
        state.contents = contents;
        Ok(())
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
                    Next::Ask(node, asked) => {
                        let answer = look.ask(node, &asked).await?;
                        let is_busy =
                            answer.as_ref().is_some_and(|reply| reply.answer == CopyAnswer::Busy);
                        copy.answered(node, answer);
                        if is_busy {
                            sleep(BUSY).await;
                        }
                    }
                    Next::Keep(leaves) => {
                        if leaves.iter().any(|leaf| !leaf.objects.is_empty()) {
                            self.outage.lock().await.renew(reader);
                        }
                        has_kept = true;
                        self.keep(partition, copy.round().0, leaves).await?;
                    }
                    Next::Done => {
                        if !copy.missing().is_empty() {
                            // The next partitions need not wait for a node that is gone, nor lack one that is back.
                            self.look(reader).await?;
                        }
                        self.outage.lock().await.renew(reader);
                        return Ok(Ok(copy.missing().clone()));
                    }
                    Next::Missing(missing) => break missing,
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

    /// The backup before this one, if it is of another cluster.
    pub async fn of_another_cluster(&self) -> Option<Time> {
        self.state.lock().await.of_another_cluster
    }

    /// Notes what was copied, for the next backup. If that is nothing, the next one begins where this one did.
    pub async fn suspend(&self) -> Result<(), Failure> {
        let mut state = self.state.lock().await;
        state.write_all(&self.target).await?;
        if state.copied == 0 {
            return Ok(());
        }
        self.target.suspend(state.unfinished(), Pace::default()).await
    }
}

impl State {
    fn keep(&mut self, partition: u32, round: u64, copied: CopiedLeaf) {
        let kept = self.contents.partitions.entry(partition).or_default();
        kept.highest = kept.highest.max(round);
        let leaf = copied.leaf.get();
        if copied.objects.is_empty() {
            kept.leaves.remove(&leaf);
            return;
        }
        let mut entry = Leaf { sum: copied.sum, pack: 0, objects: 0, bytes: 0 };
        for (key, state) in copied.objects {
            entry.bytes += state.as_bytes().len() as u64;
            if let Ok(strong) = StrongState::decode(state.as_bytes()) {
                let highest = strong.version.max(strong.fence).max(strong.ballot.round);
                kept.highest = kept.highest.max(highest);
            }
            let versions = ObjectState::decode(state.as_bytes()).unwrap_or_default();
            entry.objects += u32::from(versions.has_values() && !key.is_member());
            let (bucket, key) = key.spelling();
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
        let mut open = std::mem::take(&mut self.open);
        if open.objects.is_empty() {
            return Ok(());
        }
        let (target, pace) = (Arc::clone(target), self.pace);
        self.writing.spawn(async move {
            let objects = std::mem::take(&mut open.objects);
            let (name, size) = target.write_pack(Pack { objects }, pace).await?;
            Ok((open, name, size))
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
        let (open, name, size) = written.map_err(|error| Failure::new(error.to_string()))??;
        let pack = self.backup.packs.len() as u32;
        self.backup.packs.push(PackEntry { name, bytes: open.bytes });
        self.copied += size;
        for ((partition, leaf), entry) in open.leaves {
            let kept = self.contents.partitions.entry(partition).or_default();
            kept.leaves.insert(leaf, Leaf { pack, ..entry });
        }
        Ok(())
    }

    fn unfinished(&self) -> Backup {
        let mut backup = self.backup.clone();
        backup.set_contents(&self.contents);
        backup
    }
}
