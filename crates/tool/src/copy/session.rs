//! One run of a copy: reads the source's changes, applies them in batches, and keeps the journal.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use stator_client::human::{counted, name_list};
use stator_client::{
    ChangeEvent, ClientError, KeysQuery, ObjectName, Outcome, Since, StoredValue, Tokens,
};

use super::decision::Decision;
use super::journal::{Entry, Hash, Header, Journal, JournalFile};
use super::target::{KeyChange, Plan, Target};
use super::tokens::TokenCopy;
use crate::bucket::Bucket;
use crate::cluster::{Attempts, Remote};
use crate::failure::Failure;
use crate::import::{Buckets, StoreError, Totals, Triage, is_denied};
use crate::keys::format_key;
use crate::progress::Progress;
use crate::writer::Writer;
use crate::writer::collection::is_one_request;
use crate::writer::compare::hash;
use crate::{pipeline, repairs};

/// The number of keys at which a batch is applied.
const MAX_BATCH_KEYS: usize = 1024;
/// The total value size at which a batch is applied.
const MAX_BATCH_BYTES: usize = 32 << 20;

/// A key that changes in the target between each read and write counts as a conflict.
const MAX_PLANS: usize = 3;

/// How long a batch that isn't full may wait while the feed goes on.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// A copy from one bucket to another.
pub struct BucketCopy {
    pub client: Remote,
    pub source: Bytes,
    pub target: Bytes,
    pub jobs: usize,
    /// Whether to keep following changes after catching up.
    pub follow: bool,
    /// Whether the source's values also replace versions that the copy has not written.
    pub overwrite: bool,
    /// Whether to finish without waiting for hints and repairs.
    pub skip_repairs: bool,
    pub open_journal: OpenJournal,
}

/// Opens the journal's file for the copy with this id. Returns `None` if there is no place for one.
pub type OpenJournal = Box<dyn Fn(u128) -> Result<Option<Box<dyn JournalFile>>, Failure>>;

impl BucketCopy {
    async fn buckets(&self) -> Result<[Bucket; 2], ClientError> {
        Ok([
            Bucket::fetch(&self.client, &self.source).await?,
            Bucket::fetch(&self.client, &self.target).await?,
        ])
    }

    async fn open_journal(
        &self,
        drops: [u64; 2],
        progress: &impl Progress,
    ) -> Result<Journal, Failure> {
        let cluster = self
            .client
            .retry(|| self.client.cluster_id())
            .await?
            .unwrap_or_else(|| self.client.endpoint().to_string());
        let header =
            Header { copy: hash(&[cluster.as_bytes(), &self.source, &self.target]), drops };
        let Some(file) = (self.open_journal)(header.copy)? else {
            progress.warn("this copy can't be resumed, since there is no folder for its state: pass --state-file");
            return Ok(Journal::in_memory(header));
        };
        Journal::open(file, header)
    }

    /// Returns `None` if the user may not list the target.
    async fn is_target_empty(&self) -> Result<Option<bool>, ClientError> {
        match self.client.is_empty(&self.target).await {
            Err(error) if is_denied(&error) => Ok(None),
            result => result.map(Some),
        }
    }
}

pub(super) struct Session<'a, P> {
    copy: &'a BucketCopy,
    totals: &'a mut Totals,
    progress: &'a P,
    target: Target,
    triage: Triage,
    journal: Journal,
    tokens: Option<TokenCopy>,
    drops: [u64; 2],
    /// The source's `w`. This many unreachable members can hide an acknowledged write.
    write_quorum: u64,
    /// After a failure, the journal keeps an earlier position, so that the next run retries the key.
    position: Option<String>,
    /// The last change of each key, so that a batch never writes one key twice concurrently.
    batch: BTreeMap<Bytes, Vec<StoredValue>>,
    batch_bytes: usize,
    /// The keys that the listing of the target can skip.
    visited: BTreeSet<Hash>,
    /// The keys whose last change was not applied.
    failed: BTreeSet<Hash>,
    needs_listing: bool,
    /// Whether the journal knew keys at the start, which the source may have lost since.
    has_earlier_run: bool,
}

impl<'a, P: Progress> Session<'a, P> {
    pub(super) async fn start(
        copy: &'a BucketCopy,
        totals: &'a mut Totals,
        progress: &'a P,
    ) -> Result<Self, Failure> {
        let (client, [source, target]) = (&copy.client, copy.buckets().await?);
        let drops = [&source, &target].map(Bucket::generation);
        let tokens = TokenCopy::start(client, [&copy.source, &copy.target], progress).await?;
        let mut journal = copy.open_journal(drops, progress).await?;
        if copy.is_target_empty().await? == Some(true) {
            // The application may have deleted the last key, or an operator may have emptied the target.
            journal.forget_sources()?;
        } else if copy.overwrite || journal.checkpoint.position.is_none() {
            (journal.checkpoint.position, journal.checkpoint.needs_listing) = (None, true);
        } else {
            progress.note("the copy resumes from its saved position; --overwrite would compare all objects again");
        }
        Ok(Self {
            target: Target {
                client: client.with_confirmed_reads(),
                writer: Writer::new(client.with_confirmed_reads(), copy.jobs),
                bucket: copy.target.clone(),
                read_quorum: target.overlapping_r(client).await?,
                overwrite: copy.overwrite,
            },
            triage: Triage::new("copy", Buckets::One),
            tokens,
            has_earlier_run: !journal.is_empty(),
            write_quorum: source.w().unwrap_or(0).max(1),
            position: journal.checkpoint.position.clone(),
            needs_listing: journal.checkpoint.needs_listing,
            batch: BTreeMap::new(),
            batch_bytes: 0,
            visited: BTreeSet::new(),
            failed: BTreeSet::new(),
            copy,
            totals,
            progress,
            journal,
            drops,
        })
    }

    /// Applies all changes so far. The inner error says that some may be out of reach. A thorough pass
    /// also waits for repairs, and carries over the tokens of deleted strong keys, which the feed omits.
    pub(super) async fn pass(&mut self, is_thorough: bool) -> Result<Result<(), Failure>, Failure> {
        if is_thorough && !self.copy.skip_repairs {
            // Read first, so that the nodes log the repairs.
            self.read_feed().await?;
            if let Err(pending) = repairs::wait(&self.copy.client, self.progress).await {
                return Ok(Err(pending));
            }
        }
        let unreachable = self.read_feed().await?;
        if unreachable.len() as u64 >= self.write_quorum {
            let message = format!(
                "the copy is not complete, since {} can't be reached",
                name_list(unreachable)
            );
            return Ok(Err(
                Failure::new(message).with_advice("start these nodes, and run the copy again")
            ));
        }
        if self.needs_listing {
            self.check_target_keys().await?;
        }
        if is_thorough && self.tokens.is_some() {
            self.copy_tombstones().await?;
        }
        if let Some(tokens) = self.tokens.as_mut().filter(|_| is_thorough) {
            tokens.raise_above_all(&self.copy.client).await?;
        }
        // A copy that ends with writes in doubt must be run again before applications use its target.
        if self.copy.follow || self.totals.indeterminate == 0 {
            self.journal.mark_in_use()?;
        }
        Ok(Ok(()))
    }

    /// Returns the unreachable members.
    async fn read_feed(&mut self) -> Result<Vec<String>, Failure> {
        let BucketCopy { client, source, .. } = self.copy;
        let open = |since| client.changes(source, since);
        let mut changes = open(self.position.clone().map_or(Since::Beginning, Since::Position));
        let mut missing = Vec::new();
        let mut flushed_at = client.instant();
        loop {
            match changes.next().await.transpose() {
                Ok(Some(ChangeEvent::Put { key, object })) => self.push(key, object.values).await?,
                Ok(Some(ChangeEvent::Delete { key })) => self.push(key, Vec::new()).await?,
                Ok(Some(ChangeEvent::Position { position, unreachable, .. })) => {
                    // It is saved with the next batch, which has all changes before it.
                    self.position = Some(position);
                    missing = unreachable;
                    if client.elapsed(flushed_at) >= FLUSH_INTERVAL {
                        self.flush().await?;
                        flushed_at = client.instant();
                    }
                }
                Ok(None) => return self.flush().await.map(|()| missing),
                Err(ClientError::Problem(problem)) if problem.status == 410 => {
                    self.flush().await?;
                    self.progress.note(
                        "the source's change feed has a gap, so all objects are compared again",
                    );
                    (self.position, self.needs_listing, self.visited) =
                        (None, true, BTreeSet::new());
                    changes = open(Since::Beginning);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn save(&mut self) -> Result<(), Failure> {
        if self.totals.failed == 0 {
            self.journal.checkpoint.position.clone_from(&self.position);
            self.journal.checkpoint.needs_listing = self.needs_listing;
        }
        self.journal.sync()
    }

    /// Finds the keys that were deleted from the source while the copy had no position.
    async fn check_target_keys(&mut self) -> Result<(), Failure> {
        let copy = self.copy;
        let mut keys =
            pin!(copy.client.listing(self.target.client.keys(&copy.target, KeysQuery::default())));
        let (mut foreign_count, mut example) = (0, None);
        loop {
            let key = match keys.try_next().await {
                Ok(Some(key)) if self.visited.contains(&hash(&[&key])) => continue,
                Ok(Some(key)) => key,
                Ok(None) => break,
                Err(error) if is_denied(&error) => {
                    if self.has_earlier_run || self.journal.checkpoint.has_earlier_copy {
                        return Err(Failure::new(
                            "keys from an earlier copy may stay in the target",
                        )
                        .with_advice("looking for them requires the list permission there"));
                    }
                    break;
                }
                Err(error) => return Err(error.into()),
            };
            if self.journal.get(&key).is_some() || self.journal.checkpoint.has_earlier_copy {
                self.push_current(key).await?;
            } else {
                foreign_count += 1;
                example.get_or_insert(key);
            }
        }
        if let Some(key) = example {
            self.progress.warn(&format!(
                "the target keeps {} that the source doesn't have, such as {}",
                counted(foreign_count, "key"),
                format_key(&key)
            ));
        }
        self.flush().await?;
        (self.needs_listing, self.visited) = (false, BTreeSet::new());
        self.journal.checkpoint.has_earlier_copy &= self.totals.failed > 0;
        self.save()
    }

    async fn copy_tombstones(&mut self) -> Result<(), Failure> {
        let query = KeysQuery { include: Some("tombstone".to_owned()), ..KeysQuery::default() };
        let BucketCopy { client, source, .. } = self.copy;
        let mut keys = pin!(client.listing(client.keys(source, query)));
        while let Some(key) = keys.try_next().await? {
            self.push_current(key).await?;
        }
        self.flush().await
    }

    async fn push_current(&mut self, key: Bytes) -> Result<(), Failure> {
        let name = ObjectName { bucket: &self.copy.source, key: &key };
        let object = self.copy.client.retry(|| self.copy.client.get(name, None)).await?;
        self.push(key, object.values).await
    }

    async fn push(&mut self, key: Bytes, values: Vec<StoredValue>) -> Result<(), Failure> {
        if self.needs_listing {
            self.visited.insert(hash(&[&key]));
        }
        self.batch_bytes += values.iter().map(|value| value.value.len()).sum::<usize>();
        self.batch.insert(key, values);
        if self.batch.len() >= MAX_BATCH_KEYS || self.batch_bytes >= MAX_BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Fails if either bucket was dropped. A dropped source must not look as if all its keys were deleted.
    async fn check_drops(&self) -> Result<(), Failure> {
        let drops = self.copy.buckets().await?.map(|bucket| bucket.generation());
        let (source, target) = (format_key(&self.copy.source), format_key(&self.copy.target));
        if drops[0] != self.drops[0] {
            return Err(Failure::new(format!(
                "the copy has stopped, since {source} was dropped; {target} keeps what was copied"
            )));
        }
        if drops[1] != self.drops[1] {
            return Err(Failure::new(format!("the copy has stopped, since {target} was dropped"))
                .with_advice("run the copy again to create it anew"));
        }
        Ok(())
    }

    /// Takes the batch, and records its values before they are written, in case the process dies meanwhile.
    async fn prepare_batch(&mut self) -> Result<Vec<KeyChange>, Failure> {
        let (copy, batch) = (self.copy, std::mem::take(&mut self.batch));
        let is_in_use = self.journal.checkpoint.is_in_use;
        self.target.writer.update_attempts =
            if is_in_use { Attempts::One } else { Attempts::Several };
        let read = async |(key, values): (Bytes, _)| {
            let name = ObjectName { bucket: &copy.source, key: &key };
            let tokens = if self.tokens.is_some() {
                copy.client.retry(|| copy.client.tokens(name)).await?
            } else {
                Tokens::default()
            };
            let (object, entry) = (
                self.target.writer.adapt(&copy.target, values).await?,
                self.journal.get(&key).cloned(),
            );
            Ok::<_, ClientError>((
                KeyChange { key, object, fence: tokens.fence, entry, is_in_use },
                tokens.version,
            ))
        };
        let (changes, versions): (Vec<_>, Vec<_>) =
            stream::iter(batch).map(read).buffer_unordered(copy.jobs).try_collect().await?;
        if let Some(tokens) = &mut self.tokens {
            tokens.max_version = versions.into_iter().fold(tokens.max_version, u64::max);
            tokens.raise_above_seen(&copy.client).await;
        }
        for change in &changes {
            let (entry, values) = (change.entry.as_ref(), &change.object.values);
            if let Some(intent) = Entry::with_intent(entry, values, change.time(copy.client.now()))
            {
                self.journal.set(&change.key, Some(intent))?;
            }
        }
        self.batch_bytes = 0;
        self.journal.sync().map(|()| changes)
    }

    /// Applies the batch, and saves the position.
    async fn flush(&mut self) -> Result<(), Failure> {
        self.check_drops().await?;
        if !self.batch.is_empty() {
            self.apply_batch().await?;
        }
        self.save()
    }

    async fn apply_batch(&mut self) -> Result<(), Failure> {
        let changes = self.prepare_batch().await?;
        let Self { copy, totals, progress, target, triage, journal, failed, .. } = self;
        let journal = RefCell::new(journal);
        let tasks = stream::iter(&changes)
            .map(async |change| (apply(target, &journal, change).await, change));
        let mut results = pin!(pipeline::run(tasks, copy.jobs));
        while let Some((result, change)) = results.next().await {
            totals.read += 1;
            progress.advance(1);
            let had_failed = failed.remove(&hash(&[&change.key]));
            totals.failed -= u64::from(had_failed);
            let failure = match result? {
                Ok((decision, entry)) => {
                    let mut journal = journal.borrow_mut();
                    journal.set(&change.key, entry)?;
                    journal.checkpoint.has_earlier_copy |= change.entry.is_none()
                        && !change.object.values.is_empty()
                        && decision != Decision::Replace;
                    if decision == Decision::Keep
                        && change.object.values.is_empty()
                        && change
                            .entry
                            .as_ref()
                            .is_some_and(|entry| entry.is_live(copy.client.now()))
                    {
                        progress.warn(&format!("{} is gone from the source, but stays in the target, where it may have changed", format_key(&change.key)));
                    }
                    let Err(conflict) = count(decision, change, totals) else { continue };
                    conflict
                }
                Err(error) => triage.classify(&copy.target, error),
            };
            totals.add_failure(&failure);
            failed.insert(hash(&[&change.key]));
            match failure {
                StoreError::Fatal(failure) => return Err(failure),
                _ if had_failed => {}
                other => other
                    .reason()
                    .into_iter()
                    .for_each(|reason| progress.failed(&format_key(&change.key), reason)),
            }
        }
        Ok(())
    }
}

/// A change's decision, and the key's new entry.
type Applied = Result<(Decision, Option<Entry>), ClientError>;

/// Applies one change. The outer error is the journal's.
async fn apply(
    target: &Target,
    journal: &RefCell<&mut Journal>,
    change: &KeyChange,
) -> Result<Applied, Failure> {
    for _ in 0..MAX_PLANS {
        let plan = match target.plan(change).await {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(applied) = execute(target, journal, change, plan).await? {
            return Ok(applied);
        }
    }
    Ok(Ok((Decision::Conflict, change.entry.clone())))
}

/// Executes a plan, and notes in the journal whether its write may have happened. Returns `None` if the plan is outdated.
async fn execute(
    target: &Target,
    journal: &RefCell<&mut Journal>,
    change: &KeyChange,
    mut plan: Plan,
) -> Result<Option<Applied>, Failure> {
    let (key, values) = (&change.key, &change.object.values);
    if plan.writes() {
        let intent = journal.borrow().get(key).cloned();
        if let Some(intent) = intent.clone() {
            journal.borrow_mut().set_now(key, intent.with_write_sent(values, change.is_in_use))?;
        }
        match target.execute(change, &mut plan).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                if error.outcome() == Outcome::Refused && is_one_request(values) {
                    journal.borrow_mut().set(key, intent)?;
                }
                return Ok(Some(Err(error)));
            }
        }
    }
    Ok(Some(target.finish(change, plan).await))
}

/// Counts a key's outcome, unless it is a conflict.
fn count(decision: Decision, change: &KeyChange, totals: &mut Totals) -> Result<(), StoreError> {
    let is_deleted = change.object.values.is_empty();
    match decision {
        Decision::Replace => totals.add(&(&change.object).into()),
        Decision::Delete | Decision::Equal if is_deleted => totals.deleted += 1,
        Decision::Delete | Decision::Equal | Decision::Keep => totals.skipped += 1,
        Decision::FenceBlocked => {
            return Err(StoreError::refused(format!(
                "the target has another writer's value and a lower fence: write it once with `Stator-Fence: {}`, or delete it",
                change.fence
            )));
        }
        Decision::Conflict => {
            let advice = if is_deleted {
                "the source has no value: delete it if it is stale, or keep it with --overwrite"
            } else {
                "the source has a different value: make the two equal, or replace it with --overwrite"
            };
            return Err(StoreError::refused(format!(
                "the target's state is not one that this copy wrote, and {advice}"
            )));
        }
    }
    Ok(())
}
