//! Stores the objects of an import. It replaces only its own earlier writes, and never deletes.
//!
//! ```text
//! decision   what happens to one object
//! replace    a write that spares those which its read has missed
//! target     a bucket, and whether it may be imported into
//! journal    what earlier imports have written there
//! errors     whether an error ends the import
//! totals     counts, and the exit status
//! ```

mod decision;
mod errors;
mod journal;
mod replace;
mod target;
mod totals;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use stator_client::{ClientError, KeysQuery, ObjectName, Outcome, StoredObject, StoredValue};
use stator_core::object::BucketName;
use tokio::sync::Mutex;

pub use self::decision::Mode;
use self::decision::{Case, Conflict, Decision};
pub use self::errors::{Buckets, StoreError};
pub(crate) use self::errors::{Triage, is_denied};
pub use self::journal::{BlockFile, JournalFolder};
use self::journal::{Entry, Slot};
use self::replace::{Change, Reading};
pub use self::target::io_failure;
use self::target::{Found, IfLocked, Target};
pub use self::totals::Totals;
use crate::bucket::{self, Bucket, Differences, Reach, RestorePlan, SavedBucket};
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::keys::format_key;
use crate::progress::Progress;
use crate::writer::collection::{is_one_request, is_typed};
use crate::writer::compare::hash;
use crate::writer::{NewValues, Writer};
use crate::{pipeline, versions};

/// Objects that share one of this many locks are stored in their order.
const LOCKS: usize = 1 << 13;

/// An object read from the source.
#[derive(Clone, Debug, Default)]
pub struct Object {
    pub bucket: Bytes,
    pub key: Bytes,
    pub values: Vec<StoredValue>,
    /// The version that it had as a strong key.
    pub version: Option<u64>,
}

/// The outcome of storing an object.
pub enum StoreOutcome {
    Put {
        bytes: u64,
        /// Whether older siblings were dropped because the bucket keeps only one value.
        newest_only: bool,
    },
    /// The bucket has these values already.
    Skipped,
    /// The key isn't missing, and the user has asked only for those that are.
    Kept,
    Expired,
}

impl From<&NewValues> for StoreOutcome {
    fn from(object: &NewValues) -> Self {
        Self::Put { bytes: object.bytes(), newest_only: object.newest_only }
    }
}

/// Where an import's objects come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    File,
    /// A file in which each key may occur only once.
    Records,
    /// A dump, which counts as an earlier state of any Redis.
    RedisDump,
    /// A live Redis with this address, and its bucket. It has all its keys, so those that it lacks were deleted.
    Redis {
        address: String,
        bucket: Bytes,
    },
}

impl Origin {
    fn id(&self) -> u32 {
        match self {
            Self::File | Self::Records => 0,
            Self::RedisDump => 1,
            Self::Redis { address, .. } => (hash(&[address.as_bytes()]) as u32).max(2),
        }
    }
}

pub struct Options {
    /// The number of requests at a time.
    pub jobs: usize,
    pub mode: Mode,
    pub buckets: Buckets,
    pub origin: Origin,
    pub journals: Box<dyn JournalFolder>,
}

pub struct Importer<'a> {
    writer: Writer,
    options: Options,
    progress: &'a dyn Progress,
    triage: Triage,
    /// Marks the entries of the keys that this run finds in its source.
    mark: Entry,
    targets: RefCell<BTreeMap<Bytes, Rc<Target>>>,
    /// Held while a bucket is opened.
    opening: Mutex<()>,
    locks: Vec<Mutex<()>>,
    /// New versions of strong keys exceed this, once it is set.
    version_floor: Mutex<Option<u64>>,
}

impl<'a> Importer<'a> {
    pub fn new(cluster: &Remote, options: Options, progress: &'a dyn Progress) -> Self {
        let run = if matches!(options.origin, Origin::Records | Origin::Redis { .. }) {
            (cluster.random() as u32).max(1)
        } else {
            0
        };
        Self {
            writer: Writer::new(cluster.with_confirmed_reads(), options.jobs),
            triage: Triage::new("import", options.buckets),
            mark: Entry { origin: options.origin.id(), run, ..Entry::default() },
            options,
            progress,
            targets: RefCell::default(),
            opening: Mutex::default(),
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
            version_floor: Mutex::default(),
        }
    }

    /// Gives a bucket the properties and versions of an export. One that is in use keeps its properties.
    pub async fn prepare(&self, name: &Bytes, saved: SavedBucket) -> Result<(), Failure> {
        let cluster = self.writer.cluster();
        let target = self.target(name).await?;
        let current = Bucket::fetch(cluster, name).await?;
        let defaults = Bucket::defaults(cluster).await?;
        let reach = if target.was_empty { Reach::Unset } else { Reach::Nothing };
        // The node refuses more regions than it has.
        let plan =
            RestorePlan { name, current: &current, defaults: &defaults, regions: u64::MAX, reach };
        let mut differences = Differences::default();
        let settings = plan.settings(saved.settings, &mut differences);
        if !settings.is_empty() && differences.errors.is_empty() {
            plan.apply(cluster, &settings, &mut differences).await?;
        }
        if saved.is_database {
            bucket::show_database(cluster, name, &mut differences).await?;
        }
        differences.warnings.iter().for_each(|text| self.progress.warn(text));
        differences.check()?;
        self.raise_versions(name, saved.versions_above).await
    }

    /// Stores an object. Those with the same key are stored in the order in which their futures are first polled.
    pub async fn store(&self, object: Object) -> Result<StoreOutcome, StoreError> {
        let _turn = self.locks[hash(&[&object.key]) as usize % LOCKS].lock().await;
        let result = self.try_store(object).await;
        if matches!(result, Err(StoreError::Fatal(_))) {
            self.writer.pipeline.stop();
        }
        result
    }

    /// Ends an import whose source has ended with `result`.
    pub async fn finish(
        &self,
        totals: &mut Totals,
        mut result: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let has_ended = result.is_ok() && totals.indeterminate == 0;
        // After another failure, a key may lack the mark of this run although the source has it.
        if let Origin::Redis { bucket, .. } = &self.options.origin
            && result.is_ok()
            && totals.failed == totals.conflicts
            && self.options.mode != Mode::Add
        {
            result = self.name_deleted(bucket, totals).await;
        }
        for target in self.targets.take().values() {
            result = result.and(target.close(has_ended, self.progress));
        }
        result?;
        self.writer.check_drops().await
    }

    async fn target(&self, name: &Bytes) -> Result<Rc<Target>, StoreError> {
        let known = || self.targets.borrow().get(name).cloned();
        if let Some(target) = known() {
            return Ok(target);
        }
        let _opening = self.opening.lock().await;
        match known() {
            Some(target) => Ok(target),
            None => Box::pin(self.open(name)).await,
        }
    }

    async fn open(&self, name: &Bytes) -> Result<Rc<Target>, StoreError> {
        let cluster = self.writer.cluster();
        let fetch = async {
            self.writer.pipeline.check()?;
            self.writer.watch_drops(name).await?;
            Found::fetch(cluster, name).await
        };
        let found = fetch.await.map_err(|error| self.triage.classify(name, error))?;
        let if_locked =
            if self.targets.borrow().is_empty() { IfLocked::Wait } else { IfLocked::Fail };
        let journals = (&*self.options.journals, if_locked);
        let target =
            Target::open(cluster, name, &found, journals, self.options.mode, self.progress).await;
        let target = Rc::new(target.map_err(StoreError::Fatal)?);
        self.targets.borrow_mut().insert(name.clone(), Rc::clone(&target));
        Ok(target)
    }

    async fn try_store(&self, object: Object) -> Result<StoreOutcome, StoreError> {
        let Object { bucket, key, values, version } = object;
        let classify = |error| self.triage.classify(&bucket, error);
        let target = self.target(&bucket).await?;
        let source = self.writer.adapt(&bucket, values).await.map_err(classify)?;
        if source.values.is_empty() {
            return Ok(StoreOutcome::Expired);
        }
        let name = ObjectName { bucket: &bucket, key: &key };
        let cluster = self.writer.cluster();
        let mut slot = target.get(&key).map_err(StoreError::Fatal)?;
        if self.options.origin == Origin::Records && slot.entry.run == self.mark.run {
            return Err(StoreError::refused(format!(
                "an earlier record has the key {:?} too, and is kept: choose a --key-field that is unique",
                format_key(&key)
            )));
        }
        let entry = Entry { origin: self.mark.origin, run: self.mark.run, ..slot.entry };
        let decide = |found: &StoredObject| {
            let case = Case {
                entry,
                source: &source,
                found: &found.values,
                is_in_use: target.is_in_use,
                now: cluster.now(),
            };
            case.decide(self.options.mode)
        };
        let read = || Reading::take(&self.writer, name, target.read_quorum, &source);
        let mut reading = read().await.map_err(classify)?;
        if self.options.mode != Mode::Overwrite
            && let Some(time) = reading.settling_time(name, &source, cluster.now())
            && decide(&reading.found) == Decision::Write
        {
            cluster.sleep(time).await;
            reading = Box::pin(read()).await.map_err(classify)?;
        }
        let found = &reading.found;
        let decision = decide(found);
        let outcome = match decision {
            Decision::Write => {
                self.raise_versions(&bucket, version).await.map_err(StoreError::Fatal)?;
                let mut source = source;
                for value in source.values.iter_mut().filter(|value| is_typed(value)) {
                    value.expiry =
                        self.writer.resolve(&bucket, value.expiry).await.map_err(classify)?;
                }
                let change = Change { bucket: &bucket, name, source: &source, reading: &reading };
                return self.write(&target, &mut slot, entry, change).await;
            }
            Decision::Equal => Ok(StoreOutcome::Skipped),
            Decision::Keep => Ok(StoreOutcome::Kept),
            Decision::Conflict(conflict) => Err(conflict_error(&key, conflict)),
        };
        let is_own = decision == Decision::Equal
            && (self.options.mode == Mode::Overwrite || entry.owns(&found.values));
        let entry = match decision {
            _ if is_own => entry.adopting(&found.values),
            Decision::Keep | Decision::Conflict(Conflict::Deleted) if found.values.is_empty() => {
                entry.deleted(&source.values)
            }
            _ => entry.leaving(&found.values),
        };
        target.set(&mut slot, entry).map_err(StoreError::Fatal)?;
        outcome
    }

    /// Records the write first, in case the process dies meanwhile.
    async fn write(
        &self,
        target: &Target,
        slot: &mut Slot,
        entry: Entry,
        change: Change<'_>,
    ) -> Result<StoreOutcome, StoreError> {
        let Change { bucket, name, source, .. } = change;
        if self.triage.is_full(bucket) {
            return Err(StoreError::NotSent);
        }
        let mut set = |entry| target.set(slot, entry).map_err(StoreError::Fatal);
        let intent = entry.intending(&source.values);
        set(intent)?;
        let context = match change.send(&self.writer, self.options.mode).await {
            Ok(Ok(context)) => context,
            Ok(Err(conflict)) => return set(entry).and(Err(conflict_error(name.key, conflict))),
            Err(error) => {
                if error.outcome() == Outcome::Refused && is_one_request(&source.values) {
                    set(entry)?;
                }
                return Err(self.triage.classify(bucket, error));
            }
        };
        match self.writer.read_back(name, target.read_quorum, source, context.as_ref()).await {
            Ok(stored) => {
                set(intent.settled(&source.values, &stored))?;
                // A typed value merges with a write that its replica didn't have yet, so only the result shows that.
                let is_mixed = change.reading.found.values.iter().any(is_typed)
                    && !stored.is_empty()
                    && !intent.has_written(&source.values, &stored);
                if is_mixed && self.options.mode != Mode::Overwrite {
                    return Err(conflict_error(name.key, Conflict::Mixed));
                }
            }
            // It is stored, and the next import recognises it by its values.
            Err(_) => set(intent.leaving(&source.values))?,
        }
        Ok(StoreOutcome::from(source))
    }

    /// Makes the new versions of a strong bucket exceed one that its source has had.
    async fn raise_versions(&self, bucket: &[u8], version: Option<u64>) -> Result<(), Failure> {
        let Some(version) = version else { return Ok(()) };
        if !BucketName::is_strong_name(bucket) {
            return Ok(());
        }
        let mut floor = self.version_floor.lock().await;
        if floor.is_some_and(|floor| version <= floor) {
            return Ok(());
        }
        self.writer.pipeline.check()?;
        let raised = Box::pin(versions::raise_with_margin(self.writer.cluster(), version)).await;
        let excess = raised.map_err(|failure| {
            Failure::new(format!(
                "{} could repeat its source's fencing tokens: {failure}",
                format_key(bucket)
            ))
            .with_advice(
                "import it with the cluster and monitor permissions, while all members are up",
            )
        })?;
        if let Some(excess) = excess {
            return Err(Failure::new(excess));
        }
        *floor = Some(version.saturating_add(versions::VERSION_MARGIN));
        Ok(())
    }

    /// Names the keys that an earlier import has brought from this Redis, and that it no longer has.
    async fn name_deleted(&self, bucket: &Bytes, totals: &mut Totals) -> Result<(), Failure> {
        let target = self.target(bucket).await?;
        if !target.is_known {
            return Ok(());
        }
        let cluster = self.writer.cluster();
        let check = async |key: Result<Bytes, Failure>| {
            let key = key?;
            let mut slot = target.get(&key)?;
            let entry = slot.entry;
            let is_from_here = [self.mark.origin, Origin::RedisDump.id()].contains(&entry.origin);
            if !is_from_here || entry.run == self.mark.run {
                return Ok(None);
            }
            let name = ObjectName { bucket, key: &key };
            let found = self.writer.read(name, target.read_quorum, &[]).await?;
            if !entry.owns(&found.values) {
                return Ok(None);
            }
            // We advise deleting this key. If Redis creates it again, that delete must not block its import.
            target.set(&mut slot, Entry { expires_at: 0, ..entry })?;
            Ok::<_, Failure>(Some(key))
        };
        let keys = cluster.listing(cluster.keys(bucket, KeysQuery::default())).map_err(
            |error: ClientError| {
                Failure::new(format!(
                    "the keys that Redis has deleted since the last import are unknown: {error}"
                ))
                .with_advice("this needs the list permission; --add leaves it out")
            },
        );
        let mut results = pin!(pipeline::run(keys.map(check), self.options.jobs));
        while let Some(result) = results.next().await {
            if let Some(key) = result? {
                totals.gone += 1;
                self.progress
                    .failed(&format_key(&key), "Redis has deleted it since an earlier import");
            }
        }
        Ok(())
    }
}

fn conflict_error(key: &[u8], conflict: Conflict) -> StoreError {
    StoreError::Conflict(format!("the key {} {conflict}", format_key(key)))
}
