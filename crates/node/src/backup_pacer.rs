//! Paces backup reads, so that they don't delay clients.
//!
//! The background budget counts bytes, and reacts only after requests have slowed down. This module also
//! limits time: while the node has clients, a shard reads small pages, one at a time, with a pause after
//! each. The more headroom the shard has, the larger the page and the shorter the pause. The store's gate protects
//! the disk.

use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::copy::{Copied, CopyAnswer, CopyAsk, CopyRequest};
use stator_core::protocol::effect::Headroom;
use stator_core::protocol::query::{Query, QueryResponse};
use stator_core::protocol::store::Store;
use stator_core::replica::warm_copy;
use stator_core::ring::view::View;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::mail::ShardMailbox;
use crate::warming::warm_in_background;

/// How long a page may wait for earlier pages, or for the background budget.
const MAX_PAGE_WAIT: Duration = Duration::from_secs(1);
/// The delay before retrying a page that the background budget has refused.
const BUDGET_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The page size on a shard without headroom, where each read delays clients.
const MIN_PAGE_BYTES: usize = 64 << 10;

/// The pause after a page, as a multiple of the time that the shard took for it: `(busy shard, idle shard)`.
const PAUSE_FACTOR: (u64, u64) = (15, 1);
/// The longest pause: `(busy shard, idle shard)`.
const MAX_PAUSE_MICROS: (u64, u64) = (20_000, 2_000);

/// The shard and store from which a page is read.
pub(crate) struct PageSource<'a> {
    pub(crate) mailbox: &'a ShardMailbox,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) view: Arc<View>,
}

/// Paces the backup reads of one shard.
#[derive(Debug, Default)]
pub(crate) struct BackupPacer {
    /// Locked while a shard reads a page, which serializes pages.
    pause: Mutex<Option<Pause>>,
}

/// The pause after the last page.
#[derive(Clone, Copy, Debug)]
struct Pause {
    start: Instant,
    end: Instant,
}

impl BackupPacer {
    /// Reads one page. `headroom` is `None` if the node has no clients, which disables pacing.
    pub(crate) async fn serve(
        &self,
        request: CopyRequest,
        source: PageSource<'_>,
        headroom: Option<Headroom>,
    ) -> Option<Copied> {
        // Merkle leaves are in memory, so they need no pacing.
        let headroom = headroom.filter(|_| request.ask != CopyAsk::Leaves);
        let extra_bytes = request.page_bytes.saturating_sub(MIN_PAGE_BYTES) as u64;
        let page_bytes = headroom.map_or(request.page_bytes, |headroom| {
            MIN_PAGE_BYTES + headroom.scale(extra_bytes) as usize
        });
        let (request, PageSource { mailbox, store, view }) =
            (CopyRequest { page_bytes, ..request }, source);
        // Pages wait for the disk side by side.
        if let Some(warmup) =
            view.ring.as_ref().and_then(|ring| warm_copy(ring.partitions, request.clone()))
        {
            warm_in_background(store, warmup).await;
        }
        let busy = Copied {
            epoch: view.epoch(request.partition),
            round: request.round,
            answer: CopyAnswer::Busy,
        };
        let deadline = Instant::now() + MAX_PAGE_WAIT;
        let page = read_page(mailbox, request, deadline);
        match headroom {
            Some(headroom) => self.run_paced(page, deadline, headroom, busy).await,
            None => page.await.map(|(page, _)| page),
        }
    }

    /// Runs `work` after the previous page and its pause. Returns `busy` if it can't start by `deadline`, so
    /// that a backup doesn't mistake a pausing node for a dead one.
    async fn run_paced<T>(
        &self,
        work: impl Future<Output = Option<(T, Duration)>>,
        deadline: Instant,
        headroom: Headroom,
        busy: T,
    ) -> Option<T> {
        let acquire = timeout_at(deadline, async {
            let pause = self.pause.lock().await;
            if let Some(pause) = *pause {
                sleep_until(pause.end).await;
            }
            pause
        });
        let Ok(mut pause) = acquire.await else { return Some(busy) };
        let (output, shard_time) = work.await?;
        // The backup's own pages are no reason to slow it down.
        let start = Instant::now();
        let headroom =
            pause.map_or(headroom, |last| headroom.without(shard_time, start - last.start));
        *pause = Some(Pause { start, end: start + pause_after(shard_time, headroom) });
        Some(output)
    }
}

fn pause_after(shard_time: Duration, headroom: Headroom) -> Duration {
    let interpolate = |(busy, idle): (u64, u64)| busy - headroom.scale(busy - idle);
    (shard_time * interpolate(PAUSE_FACTOR) as u32)
        .min(Duration::from_micros(interpolate(MAX_PAUSE_MICROS)))
}

/// Returns the shard's response and the time that it took, excluding any wait for the budget.
async fn read_page(
    mailbox: &ShardMailbox,
    request: CopyRequest,
    deadline: Instant,
) -> Option<(Copied, Duration)> {
    loop {
        let (started_at, query) = (Instant::now(), Query::Copy(Box::new(request.clone())));
        let QueryResponse::Copy(page) = mailbox.query(query).await? else { return None };
        if page.answer != CopyAnswer::Busy || Instant::now() >= deadline {
            return Some((*page, started_at.elapsed()));
        }
        sleep(BUDGET_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits three concurrent pages that each take `millis`. Returns their start times in milliseconds,
    /// with `None` for a refused page.
    async fn start_times(millis: u64, headroom: Headroom) -> [Option<u128>; 3] {
        let (pacer, arrived_at) = (BackupPacer::default(), Instant::now());
        let page = async || {
            let work = async {
                let (started_at, duration) =
                    (arrived_at.elapsed().as_millis(), Duration::from_millis(millis));
                sleep(duration).await;
                Some((Some(started_at), duration))
            };
            pacer
                .run_paced(work, arrived_at + MAX_PAGE_WAIT, headroom, None)
                .await
                .expect("a response")
        };
        tokio::join!(biased; page(), page(), page()).into()
    }

    #[test]
    fn more_headroom_shortens_pause() {
        let millis = Duration::from_millis;
        let pause = |page, busy| {
            pause_after(millis(page), Headroom::from_busy_time(millis(busy), millis(1_000)))
                .as_millis()
        };
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(1, busy)), [1, 8, 15, 15]);
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(5, busy)), [2, 11, 20, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn own_pages_do_not_lengthen_the_pause() {
        let half = Headroom::from_busy_time(Duration::from_millis(250), Duration::from_secs(1));
        assert_eq!(start_times(5, half).await, [0, 16, 23].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn pages_are_serialized_with_pauses_and_bounded_wait() {
        assert_eq!(start_times(1, Headroom::NONE).await, [0, 16, 32].map(Some));
        assert_eq!(start_times(50, Headroom::NONE).await, [0, 70, 140].map(Some));
        assert_eq!(start_times(3_000, Headroom::NONE).await, [Some(0), None, None]);
    }
}
