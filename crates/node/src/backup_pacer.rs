//! Paces backup reads, so that they don't delay clients.
//!
//! The background budget counts bytes, and reacts only after requests have slowed down. This module also
//! limits time: while the node has clients, a shard reads small pages, one at a time, with a pause after
//! each. The more headroom the shard has, the larger the page and the shorter the pause.

mod pauses;

use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::copy::{Copied, CopyAnswer, CopyAsk, CopyRequest};
use stator_core::protocol::effect::Headroom;
use stator_core::protocol::query::{Query, QueryResponse};
use stator_core::protocol::store::Store;
use stator_core::replica::read_ahead;
use stator_core::ring::view::View;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::pauses::{PageTiming, PauseSchedule};
use crate::mail::ShardMailbox;

/// How long a page may wait for earlier pages, or for the background budget.
const MAX_PAGE_WAIT: Duration = Duration::from_secs(1);
/// The delay before retrying a page that the background budget has refused.
const BUDGET_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The page size on a shard without headroom, where each read delays clients.
const MIN_PAGE_BYTES: usize = 64 << 10;

/// The shard and store from which a page is read.
pub(crate) struct PageSource<'a> {
    pub(crate) mailbox: &'a ShardMailbox,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) view: Arc<View>,
}

/// Paces the backup reads of one shard.
#[derive(Debug, Default)]
pub(crate) struct BackupPacer {
    /// Locked while a page is being read, which serializes pages.
    pauses: Mutex<PauseSchedule>,
}

impl BackupPacer {
    /// Reads one page. `headroom` is `None` if the node has no clients, which disables pacing.
    pub(crate) async fn serve(
        &self,
        request: CopyRequest,
        source: PageSource<'_>,
        headroom: Option<Headroom>,
    ) -> Option<Copied> {
        let deadline = Instant::now() + MAX_PAGE_WAIT;
        // Merkle leaves are in memory, so they need no pacing.
        let Some(headroom) = headroom.filter(|_| request.ask != CopyAsk::Leaves) else {
            return source.read(request, deadline).await.map(|(page, _)| page);
        };
        let (epoch, round) = (source.view.epoch(request.partition), request.round);
        let extra_bytes =
            headroom.scale(request.page_bytes.saturating_sub(MIN_PAGE_BYTES) as u64) as usize;
        let page = source
            .read(CopyRequest { page_bytes: MIN_PAGE_BYTES + extra_bytes, ..request }, deadline);
        self.run_paced(page, deadline, headroom, Copied { epoch, round, answer: CopyAnswer::Busy })
            .await
    }

    /// Runs `work` after the previous page and its pause. Returns `busy` if it can't start by `deadline`, so
    /// that a backup doesn't mistake a pausing node for a dead one.
    async fn run_paced<T>(
        &self,
        work: impl Future<Output = Option<(T, PageTiming)>>,
        deadline: Instant,
        headroom: Headroom,
        busy: T,
    ) -> Option<T> {
        let acquire = timeout_at(deadline, async {
            let pauses = self.pauses.lock().await;
            if let Some(resume_at) = pauses.resume_at() {
                sleep_until(resume_at).await;
            }
            pauses
        });
        let Ok(mut pauses) = acquire.await else { return Some(busy) };
        let (output, timing) = work.await?;
        pauses.start(Instant::now(), timing, headroom);
        Some(output)
    }
}

impl PageSource<'_> {
    /// Returns the shard's response and its timing, excluding any wait for the budget.
    async fn read(self, request: CopyRequest, deadline: Instant) -> Option<(Copied, PageTiming)> {
        let Self { mailbox, store, view } = self;
        let started_at = Instant::now();
        if let Some(ring) = &view.ring {
            let (partitions, request) = (ring.partitions, request.clone());
            tokio::task::spawn_blocking(move || read_ahead(partitions, &request, &store))
                .await
                .ok()?;
        }
        let disk = started_at.elapsed();
        loop {
            let (started_at, query) = (Instant::now(), Query::Copy(Box::new(request.clone())));
            let QueryResponse::Copy(page) = mailbox.query(query).await? else { return None };
            if page.answer != CopyAnswer::Busy || Instant::now() >= deadline {
                return Some((*page, PageTiming { disk, shard: started_at.elapsed() }));
            }
            sleep(BUDGET_RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits three concurrent pages that each take `millis`. Returns their start times in milliseconds,
    /// with `None` for a refused page.
    async fn start_times(millis: u64) -> [Option<u128>; 3] {
        let (pacer, arrived_at) = (BackupPacer::default(), Instant::now());
        let page = async || {
            let work = async {
                let (started_at, duration) =
                    (arrived_at.elapsed().as_millis(), Duration::from_millis(millis));
                sleep(duration).await;
                Some((Some(started_at), PageTiming { disk: duration, shard: Duration::ZERO }))
            };
            pacer
                .run_paced(work, arrived_at + MAX_PAGE_WAIT, Headroom::NONE, None)
                .await
                .expect("a response")
        };
        tokio::join!(biased; page(), page(), page()).into()
    }

    #[tokio::test(start_paused = true)]
    async fn pages_are_serialized_with_pauses_and_bounded_wait() {
        assert_eq!(start_times(1).await, [0, 16, 32].map(Some));
        assert_eq!(start_times(50).await, [0, 70, 140].map(Some));
        assert_eq!(start_times(3_000).await, [Some(0), None, None]);
    }
}
