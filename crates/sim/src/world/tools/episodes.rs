//! An episode runs one tool on buckets of its own, and states what they must hold at the end of the run.
//!
//! Each episode takes the exit status from the code that the command uses. A tool that exits with 0 has every write that was acknowledged before it began. It replaces no later
//! write and revives no deleted value, unless that is its job. Two things excuse it, as in the manual: a write to the
//! key that may still take effect, and a disk that is lost meanwhile.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use parking_lot::Mutex;
use stator_client::BucketSettings;
use stator_core::object::{BucketName, ConflictRule, Generation};
use stator_core::quorum::QuorumMode;
use stator_core::ring::view::View;
use stator_core::time::Instant;
use stator_tool::backup::format::Backup;
use stator_tool::backup::{BackupJob, save};
use stator_tool::cluster::Remote;
use stator_tool::copy::BucketCopy;
use stator_tool::failure::Failure;
use stator_tool::import;
use stator_tool::progress::Progress;
use stator_tool::rescue;
use stator_tool::restore::{self, Restore};
use stator_tool::selector::Selector;
use stator_tool::writer::Writer;

use super::application::{Application, Bounds, Calls, Consistency, Expectation, KEYS, name};
use super::connection::{Connection, Doubts, Process};
use super::executor::Terminal;
use super::storage::{Files, Folder, Remains, StateFile};
use super::{claims, transfers, values};
use crate::network::Site;
use crate::rng::Chance;
use crate::world::World;

const MAX_RUNS: usize = 6;
pub(super) const JOBS: usize = 3;
/// Long enough for the requests of a killed run to end.
const RERUN_DELAY: Duration = Duration::from_secs(3);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Episode {
    pub(super) terminal: Terminal,
    number: usize,
    site: Site,
    doubts: Doubts,
    last_item: Rc<Cell<u32>>,
    started_at: Cell<Instant>,
}

pub(in crate::world) struct Silent;

impl Progress for Silent {
    fn advance(&self, _: u64) {}
    fn failed(&self, _: &str, _: &str) {}
    fn note(&self, _: &str) {}
    fn warn(&self, _: &str) {}
}

/// Fails as a command does if it has left something out.
fn require(is_complete: bool) -> Result<(), Failure> {
    if is_complete { Ok(()) } else { Err(Failure::new("it has reported a gap")) }
}

impl Episode {
    pub(super) fn new(terminal: Terminal, number: usize, site: Site) -> Self {
        let started_at = Cell::default();
        Self {
            terminal,
            number,
            site,
            doubts: Doubts::default(),
            last_item: Rc::default(),
            started_at,
        }
    }

    pub(super) async fn run(self, has_regions: bool) {
        self.started_at.set(self.terminal.now());
        // Reads in one region don't see the latest writes of another, so the ledger knows less there.
        let choice = self.terminal.rng().below(if has_regions { 4 } else { 15 });
        match choice {
            0 => claims::verify(&self).await,
            1 => claims::status(&self).await,
            2 => claims::safe_to_stop(&self).await,
            3 | 4 => self.restore_into().await,
            5 => self.restore_in_place().await,
            6 => self.roll_back().await,
            7 | 8 => transfers::import_twice(&self).await,
            9 => transfers::export(&self).await,
            10..=12 => self.copy().await,
            _ => self.rescue().await,
        };
    }

    fn process(&self, waits: u64) -> Process {
        Process::new(self.terminal.clone(), self.site, self.doubts.clone(), waits)
    }

    /// A connection for a process that isn't killed.
    pub(super) async fn connect(&self) -> Connection {
        Connection::open(Arc::new(self.process(u64::MAX))).await
    }

    fn any_of(&self, choices: &[Consistency]) -> Consistency {
        *self.terminal.rng().pick(choices)
    }

    fn any_consistency(&self) -> Consistency {
        self.any_of(&[Consistency::Sloppy, Consistency::Strict, Consistency::Strong])
    }

    fn restorable(&self) -> Consistency {
        self.any_of(&[self.any_consistency(), self.any_consistency(), Consistency::LastWriteWins])
    }

    /// For a tool that must see a value to replace it.
    pub(super) fn overlapping(&self) -> Consistency {
        self.any_of(&[Consistency::Strict, Consistency::Strict, Consistency::Strong])
    }

    fn application(&self, role: &str, consistency: Consistency) -> Application {
        let prefix = if consistency == Consistency::Strong { "strong." } else { "" };
        let bucket = values::bucket(format!("{prefix}{role}-{}", self.number).as_bytes());
        let process = Arc::new(self.process(u64::MAX));
        Application::new(bucket, consistency, process, Rc::clone(&self.last_item))
    }

    /// Creates a bucket, and waits until every node knows its properties.
    pub(super) async fn create(
        &self,
        role: &str,
        consistency: Consistency,
        n: Option<u8>,
    ) -> Option<Application> {
        let application = self.application(role, consistency);
        let conflicts =
            (consistency == Consistency::LastWriteWins).then_some(ConflictRule::LastWriteWins);
        let is_strict = consistency == Consistency::Strict || conflicts.is_some();
        let mode = is_strict.then_some(QuorumMode::Strict);
        self.connect()
            .await
            .configure(application.bucket.clone(), n, conflicts, mode)
            .await
            .ok()?;
        let bucket = application.bucket.clone();
        let is_known = move |view: &View| view.buckets.contains_key(&bucket);
        self.wait_until(move |world| world.holds_in_all_views(&is_known)).await;
        Some(application)
    }

    /// Drops a bucket, and waits until every node knows that.
    pub(super) async fn drop_bucket(&self, application: &Application) -> Option<()> {
        let bucket = application.bucket.clone();
        self.connect().await.drop_bucket(bucket.clone()).await.ok()?;
        let is_dropped = move |view: &View| view.lifecycles.generation(&bucket) > Generation::FIRST;
        self.wait_until(move |world| world.holds_in_all_views(&is_dropped)).await;
        application.forget();
        Some(())
    }

    async fn wait_until(&self, condition: impl Fn(&mut World) -> bool + Clone + Send + 'static) {
        while !self.terminal.in_world(condition.clone()).await {
            self.terminal.sleep(Duration::from_millis(500)).await;
        }
    }

    /// Runs a tool, and kills it now and then, until it succeeds. Also returns the start of the last run.
    pub(super) async fn until_success<T>(
        &self,
        rescued_bucket: Option<&BucketName>,
        tool: impl AsyncFn(Connection) -> Result<T, Failure>,
    ) -> Option<(T, Instant)> {
        for _ in 0..MAX_RUNS {
            let max_waits = *self.terminal.rng().pick(&[20, 60, 200, u64::MAX / 2, u64::MAX / 2]);
            let mut process = self.process(self.terminal.rng().between(1, max_waits));
            process.rescued_bucket = rescued_bucket.cloned();
            let process = Arc::new(process);
            let connection = Connection::open(Arc::clone(&process)).await;
            let started_at = self.terminal.now();
            let result = process.run(tool(connection)).await;
            process.kill();
            match result {
                Some(Ok(output)) => return Some((output, started_at)),
                Some(Err(_)) => self.terminal.in_world(|world| world.stats.tools_failed += 1).await,
                None => self.terminal.in_world(|world| world.stats.tools_killed += 1).await,
            }
            self.terminal.sleep(RERUN_DELAY).await;
        }
        None
    }

    pub(super) fn excuse_doubts(&self, bucket: &BucketName, bounds: &mut Bounds) {
        let is_in_doubt = |key: &&str| self.doubts.contains(&values::key(name(bucket, key)));
        bounds.excused.extend(KEYS.into_iter().filter(is_in_doubt));
    }

    /// Records a fault, unless a disk has been lost since the episode began.
    pub(super) async fn report(&self, violation: Option<String>) -> Option<()> {
        let started_at = self.started_at.get();
        let record = move |world: &mut World| {
            world.stats.tool_runs_checked += 1;
            (world.data_loss_at <= started_at).then(|| world.history.tools.extend(violation))
        };
        self.terminal.in_world(record).await
    }

    pub(super) async fn expect(
        &self,
        tool: &'static str,
        bucket: &BucketName,
        mut bounds: Bounds,
    ) -> Option<()> {
        self.excuse_doubts(bucket, &mut bounds);
        let expectation = Expectation { tool, bucket: bucket.clone(), bounds, last_loss: None };
        let started_at = self.started_at.get();
        let record = move |world: &mut World| {
            (world.data_loss_at <= started_at).then(|| world.tools().expectations.push(expectation))
        };
        self.terminal.in_world(record).await
    }

    /// Takes two backups of a bucket in use. Returns the second, which builds on the first.
    async fn back_up(&self, source: &Application) -> Option<Saved> {
        let files = Arc::<Mutex<Files>>::default();
        let tool = async |connection: Connection| {
            let folder =
                Folder { process: Arc::clone(&connection.process), files: Arc::clone(&files) };
            let job =
                BackupJob::new(Remote::new(connection), Arc::new(folder), OUTAGE_TIMEOUT, |_| ());
            let result = save(&job, |_, _| ()).await;
            if result.is_err() {
                job.stop().await;
            }
            let (backup, _) = result?;
            backup.check().map(|()| backup)
        };
        source.work(12, Calls::Any).await;
        join(self.until_success(None, &tool), source.work(4, Calls::Any)).await;
        source.work(6, Calls::Any).await;
        let second = async {
            let (backup, started_at) = self.until_success(None, &tool).await?;
            Some((backup, source.bounds_since(started_at)))
        };
        let (backup, bounds) = join(second, source.work(6, Calls::Any)).await.0?;
        Some(Saved { files, backup, bucket: source.bucket.clone(), bounds })
    }

    async fn restore(&self, saved: &Saved, target: &BucketName, deletes: bool) -> Option<()> {
        let Saved { files, backup, bucket, .. } = saved;
        let tool = async |connection: Connection| {
            let folder =
                Folder { process: Arc::clone(&connection.process), files: Arc::clone(files) };
            let selectors = [Selector::parse(bucket.to_string().as_ref())];
            let restore = Restore {
                writer: Writer::new(Remote::new(connection).with_confirmed_reads(), JOBS),
                overwrite: deletes,
                deletes,
                adds_members: false,
                bucket_renames: [(bucket.as_bytes().clone(), target.as_bytes().clone())].into(),
                dry_run: None,
            };
            let differences = restore::prepare(&restore, backup, &selectors).await?;
            let mut totals = restore::Totals::default();
            let mut failures = Vec::new();
            let run = restore::run(
                &folder,
                backup,
                &selectors,
                &restore,
                &mut totals,
                &mut failures,
                |_| Silent,
            );
            run.await?;
            restore.writer.check_drops().await?;
            differences.check()?;
            totals.check(&selectors)
        };
        self.until_success(None, tool).await.map(drop)
    }

    /// A restore creates the keys that it doesn't find, and keeps all others.
    async fn restore_beside(
        &self,
        saved: Saved,
        target: &Application,
        additions: usize,
    ) -> Option<()> {
        join(self.restore(&saved, &target.bucket, false), target.work(additions, Calls::Additions))
            .await
            .0?;
        let mut bounds = target.bounds();
        let created: Vec<_> =
            saved.bounds.required.iter().filter(|item| !bounds.may_have(item.key)).collect();
        // A sloppy read may still see a deleted value, and keep it.
        if target.consistency != Consistency::Sloppy || target.bucket != saved.bucket {
            bounds.required.extend(created);
        }
        bounds.allowed.extend(saved.bounds.allowed);
        self.expect("a restore", &target.bucket, bounds).await
    }

    async fn restore_into(&self) -> Option<()> {
        let source = self.create("source", self.restorable(), None).await?;
        let saved = self.back_up(&source).await?;
        if self.terminal.rng().roll(Chance::percent(50)) {
            return self
                .restore_beside(saved, &self.application("target", source.consistency), 0)
                .await;
        }
        self.restore_beside(saved, &self.create("target", source.consistency, None).await?, 8).await
    }

    async fn restore_in_place(&self) -> Option<()> {
        let application = self.create("source", self.restorable(), None).await?;
        let saved = self.back_up(&application).await?;
        application.work(8, Calls::Any).await;
        self.restore_beside(saved, &application, 3).await
    }

    async fn roll_back(&self) -> Option<()> {
        let application = self.create("source", self.overlapping(), None).await?;
        let saved = self.back_up(&application).await?;
        application.work(8, Calls::Any).await;
        self.restore(&saved, &application.bucket, true).await?;
        self.expect("a restore with --delete", &application.bucket, saved.bounds).await
    }

    /// A copy mirrors its source, until an application writes to its target.
    async fn copy(&self) -> Option<()> {
        let source = self.create("source", self.any_consistency(), None).await?;
        let consistency = if source.consistency == Consistency::Strong {
            Consistency::Strong
        } else {
            Consistency::Strict
        };
        let target = self.create("target", consistency, None).await?;
        let state = Arc::<Mutex<Vec<u8>>>::default();
        let tool = async |connection| {
            let state = Arc::clone(&state);
            let copy = BucketCopy {
                client: Remote::new(connection),
                source: source.bucket.as_bytes().clone(),
                target: target.bucket.as_bytes().clone(),
                jobs: JOBS,
                follow: self.terminal.rng().roll(Chance::percent(40)),
                overwrite: false,
                skip_repairs: false,
                open_journal: Box::new(move |_| Ok(Some(Box::new(StateFile::open(&state))))),
            };
            copy.prepare(BucketSettings::new()).await?;
            let mut totals = import::Totals::default();
            copy.run(self.terminal.sleep_up_to(Duration::from_secs(3)), &mut totals, &Silent)
                .await?;
            require(totals.failed == 0)
        };
        source.work(10, Calls::Any).await;
        join(self.until_success(None, &tool), source.work(12, Calls::Any)).await;
        source.work(6, Calls::Any).await;
        self.until_success(None, &tool).await?;
        target.inherit(&source);
        if self.terminal.rng().roll(Chance::percent(50)) {
            return self.expect("a copy", &target.bucket, target.bounds()).await;
        }
        // The application has switched, but a straggler still writes to the source.
        let switched_at = self.terminal.now();
        target.work(8, Calls::Any).await;
        source.work(3, Calls::Any).await;
        self.until_success(None, &tool).await;
        let mut bounds = target.bounds();
        let later = target.added_since(switched_at);
        let is_copied_again = |key| {
            source.has_changed_since(key, switched_at)
                || self.doubts.contains(&values::key(name(&source.bucket, key)))
        };
        bounds.required.retain(|item| later.contains(item) || !is_copied_again(item.key));
        let copied = source.bounds_since(switched_at).allowed;
        bounds.allowed.extend(copied.iter().filter(|item| is_copied_again(item.key)));
        self.expect("a copy into a bucket in use", &target.bucket, bounds).await
    }

    /// A rescue brings back the values that only a removed node has, but none that were deleted since. The node may
    /// have handed some over before.
    async fn rescue(&self) -> Option<()> {
        let has_one_copy = self.terminal.rng().roll(Chance::percent(60));
        let consistency = if has_one_copy { Consistency::Sloppy } else { self.any_consistency() };
        let application = self.create("lost", consistency, has_one_copy.then_some(1)).await?;
        application.work(16, Calls::Any).await;
        let started_at = self.started_at.get();
        let remains = self.terminal.in_world(move |world| world.lose_member(started_at)).await?;
        let lost_at = self.terminal.now();
        let node = remains.node;
        self.wait_until(move |world| {
            world.rings_in_use().all(|ring| !ring.members.contains_key(&node))
        })
        .await;
        if self.terminal.rng().roll(Chance::percent(50)) {
            let open = || Ok(remains.rows());
            let tool = async |connection| {
                rescue::handover::run(&Remote::new(connection), "lost", &open, &|_| ()).await
            };
            self.until_success(Some(&application.bucket), &tool).await?;
        }
        let tool = async |connection| {
            let mut rows = remains.rows();
            let rescued =
                rescue::run(&Remote::new(connection), "lost", &mut rows, false, &|_| ()).await?;
            rescued.versions?;
            require(rescued.totals.failed == 0).map(|()| rescued.totals)
        };
        application.work(6, Calls::Any).await;
        let (totals, _) = self.until_success(Some(&application.bucket), &tool).await?;
        let has_gap = totals.check().is_err() || totals.superseded > 0;
        if self.terminal.rng().roll(Chance::percent(50)) {
            application.work(10, Calls::Any).await;
            // The tombstones may be collected meanwhile.
            self.terminal.sleep_up_to(Duration::from_secs(40)).await;
            self.until_success(Some(&application.bucket), &tool).await?;
        }
        let mut bounds = application.bounds();
        self.excuse_doubts(&application.bucket, &mut bounds);
        let last_loss = has_one_copy.then_some(lost_at);
        let expectation =
            Expectation { tool: "a rescue", bucket: application.bucket, bounds, last_loss };
        let record = |world: &mut World| world.tools().expectations.push(expectation);
        if has_gap && has_one_copy {
            return None;
        }
        self.terminal.in_world(record).await;
        Some(())
    }
}

/// A backup, and the bounds of one bucket in it.
struct Saved {
    files: Arc<Mutex<Files>>,
    backup: Backup,
    bucket: BucketName,
    bounds: Bounds,
}

impl World {
    fn holds_in_all_views(&self, condition: impl Fn(&View) -> bool) -> bool {
        let mut members = self.live_members().into_iter();
        members.all(|node| self.view_of(node).is_some_and(&condition))
    }

    /// Removes a random member as dead, unless a disk has been lost after `since`.
    fn lose_member(&mut self, since: Instant) -> Option<Remains> {
        let members = self.live_members();
        let victim = *self.tools().rng.pick(&members);
        if self.data_loss_at > since || !self.may_kill(victim, &members) {
            return None;
        }
        self.crash(victim);
        let remains = self.remains_of(victim)?;
        self.kill(victim);
        self.commit_soon();
        Some(remains)
    }
}
