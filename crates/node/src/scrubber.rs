//! The thread that has the store verify its files once per `scrub_interval`, and reports damaged objects to their shards.
//! It also upgrades the store's format, once no member can be rolled back (safety rule 29).

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::feature::DataFormat;
use stator_core::object::StoreKey;
use stator_core::protocol::effect::Input;
use stator_core::protocol::store::{EngineStats, ReadPriority, Store};
use stator_store::with_priority;

use crate::config::NodeConfig;
use crate::mail::ShardEvent;
use crate::me::Me;
use crate::shard::{Shards, shard_for_partition};

/// How often the node's format is checked until the store is upgraded, and how soon a failed upgrade is retried.
const FORMAT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The first step waits at most this long, so that a node that restarts often still gets through its files.
const MAX_START_DELAY: Duration = Duration::from_mins(1);
/// The bounds of the pause after a step. The upper one lets a pass speed up when its store has grown.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_mins(1);

/// A smaller conversion is over too soon to mention.
const MIN_LOGGED_CONVERSION_BYTES: u64 = 16 << 20;
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_mins(10);

pub(crate) struct Scrubber {
    /// Dropping this stops the thread.
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

struct Task {
    me: Arc<Me>,
    store: Arc<dyn Store>,
    shards: Arc<Shards>,
    interval: Duration,
    max_bytes_per_second: u64,
}

/// Logs what the engine has done by itself.
#[derive(Default)]
struct Journal {
    /// When the progress of a running conversion was last logged.
    conversion_logged_at: Option<Instant>,
    repaired_tables: u64,
}

impl Journal {
    fn update(&mut self, engine: &EngineStats, now: Instant) {
        let remaining = engine.unconverted_bytes;
        let is_due = self.conversion_logged_at.is_none_or(|at| now - at >= PROGRESS_LOG_INTERVAL);
        if remaining >= MIN_LOGGED_CONVERSION_BYTES && is_due {
            self.conversion_logged_at = Some(now);
            tracing::info!(
                remaining_mib = remaining >> 20,
                "converting the store to its new format"
            );
        } else if remaining == 0 && self.conversion_logged_at.take().is_some() {
            tracing::info!("the store is converted to its new format");
        }
        if std::mem::replace(&mut self.repaired_tables, engine.repaired_tables)
            < engine.repaired_tables
        {
            tracing::warn!(
                "a damaged table was written again, and nothing was lost: check the disk"
            );
        }
    }
}

impl Scrubber {
    pub(crate) fn spawn(
        me: &Arc<Me>,
        store: &Arc<dyn Store>,
        shards: &Arc<Shards>,
        config: &NodeConfig,
    ) -> io::Result<Self> {
        let task = Task {
            me: Arc::clone(me),
            store: Arc::clone(store),
            shards: Arc::clone(shards),
            interval: config.scrub_interval,
            max_bytes_per_second: config.background_rate.get(),
        };
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("stator-scrub".to_owned()).spawn(move || {
            let _guard = task.me.failure.guard();
            task.run(&stopped);
        })?;
        Ok(Self { stop, thread })
    }

    pub(crate) fn stop(self) -> thread::Result<()> {
        drop(self.stop);
        self.thread.join()
    }
}

impl Task {
    fn run(&self, stopped: &mpsc::Receiver<()>) {
        let start = Instant::now();
        let (mut upgrade_at, mut verify_at) =
            (Some(start), start + MAX_START_DELAY.min(self.interval / 2));
        let mut journal = Journal::default();
        loop {
            let now = Instant::now();
            if upgrade_at.is_some_and(|at| at <= now) {
                upgrade_at = self.upgrade().map(|delay| now + delay);
            }
            if verify_at <= now {
                verify_at = now + self.verify();
                journal.update(&self.store.stats().engine, now);
            }
            let next = upgrade_at.map_or(verify_at, |at| at.min(verify_at));
            let timeout = next.saturating_duration_since(Instant::now());
            if stopped.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Returns when to try again, or `None` once the store is upgraded.
    fn upgrade(&self) -> Option<Duration> {
        if self.me.view.load().format < DataFormat::SECOND {
            return Some(FORMAT_POLL_INTERVAL);
        }
        let error = self.store.upgrade_format().err()?;
        tracing::warn!(%error, "the store keeps its old format for now, and doesn't compress: check the disk");
        Some(RETRY_INTERVAL)
    }

    /// Runs one step, and returns the pause until the next.
    fn verify(&self) -> Duration {
        // A damaged table stops the store, which the shards notice.
        let Ok(Some(step)) = with_priority(ReadPriority::Scrub, || self.store.verify()) else {
            return MAX_PAUSE;
        };
        step.damaged.into_iter().for_each(|key| self.report(key));
        let share = step.bytes as f64 / self.store.stats().disk_bytes.max(1) as f64;
        let at_max_rate =
            Duration::from_secs_f64(step.bytes as f64 / self.max_bytes_per_second as f64);
        let min_pause = if step.is_pass_finished { self.interval / 100 } else { MIN_PAUSE };
        self.interval.mul_f64(share.min(1.0)).max(min_pause).min(MAX_PAUSE).max(at_max_rate)
    }

    fn report(&self, key: Bytes) {
        let (key, view) = (StoreKey::from_bytes(key), self.me.view.load_full());
        let Some((ring, token)) = view.ring.as_ref().zip(key.token()) else { return };
        let shard = shard_for_partition(ring.partition_of(token), self.me.shards);
        if let Some(mailbox) = self.shards.mailboxes().get(usize::from(shard.0)) {
            let _ = mailbox.events.blocking_send(ShardEvent::Input(Box::new(Input::Damaged(key))));
        }
    }
}
