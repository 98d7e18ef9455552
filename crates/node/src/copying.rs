//! Reads pages for a backup without holding up clients.
//!
//! The background budget counts bytes, and reacts only once requests have become slower. This limits time as well: while
//! the node has clients, a shard's pages are small, and read one at a time with a pause after each. The more
//! time the shard has to spare, the larger is the page and the shorter the pause.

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

use self::pauses::{Pauses, Took};
use crate::mail::ShardMailbox;

/// How long a page waits for its turn, or for the budget.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a page waits before it asks for the budget again.
const FOR_BUDGET: Duration = Duration::from_millis(5);
/// The size of a page on a shard without headroom, whose clients wait for it.
const SMALL_PAGE: usize = 64 << 10;

/// Where a page comes from.
pub(crate) struct Source<'a> {
    pub(crate) mailbox: &'a ShardMailbox,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) view: Arc<View>,
}

/// The pages of one shard.
#[derive(Debug, Default)]
pub(crate) struct Copying {
    /// The page whose turn it is holds the lock.
    pauses: Mutex<Pauses>,
}

impl Copying {
    /// `headroom` is none if the node has no clients.
    pub(crate) async fn serve(
        &self,
        asked: CopyRequest,
        source: Source<'_>,
        headroom: Option<Headroom>,
    ) -> Option<Copied> {
        let until = Instant::now() + PATIENCE;
        // Leaves are in memory.
        let Some(headroom) = headroom.filter(|_| asked.ask != CopyAsk::Leaves) else {
            return source.read(asked, until).await.map(|(page, _)| page);
        };
        let (epoch, round) = (source.view.epoch(asked.partition), asked.round);
        let extra = headroom.scale(asked.page_bytes.saturating_sub(SMALL_PAGE) as u64) as usize;
        let page = source.read(CopyRequest { page_bytes: SMALL_PAGE + extra, ..asked }, until);
        self.in_turn(page, (until, headroom), Copied { epoch, round, answer: CopyAnswer::Busy })
            .await
    }

    /// Does work that says how long it took. The result is `busy` if its turn has not come at `until`, so that no backup
    /// gives up on a node that pauses.
    async fn in_turn<T>(
        &self,
        work: impl Future<Output = Option<(T, Took)>>,
        (until, headroom): (Instant, Headroom),
        busy: T,
    ) -> Option<T> {
        let turn = timeout_at(until, async {
            let pauses = self.pauses.lock().await;
            if let Some(ends) = pauses.ends() {
                sleep_until(ends).await;
            }
            pauses
        });
        let Ok(mut pauses) = turn.await else { return Some(busy) };
        let (done, took) = work.await?;
        pauses.begin(Instant::now(), took, headroom);
        Some(done)
    }
}

impl Source<'_> {
    /// The shard's answer, and how long it took without the wait for the budget.
    async fn read(self, asked: CopyRequest, until: Instant) -> Option<(Copied, Took)> {
        let Self { mailbox, store, view } = self;
        let began = Instant::now();
        if let Some(ring) = &view.ring {
            let (partitions, asked) = (ring.partitions, asked.clone());
            tokio::task::spawn_blocking(move || read_ahead(partitions, &asked, &store))
                .await
                .ok()?;
        }
        let disk = began.elapsed();
        loop {
            let (began, query) = (Instant::now(), Query::Copy(Box::new(asked.clone())));
            let QueryResponse::Copy(copied) = mailbox.ask(query).await? else { return None };
            if copied.answer != CopyAnswer::Busy || Instant::now() >= until {
                return Some((*copied, Took { disk, shard: began.elapsed() }));
            }
            sleep(FOR_BUDGET).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When three pages that arrive together begin, in milliseconds, if each takes so many; none if it is refused.
    async fn beginnings(millis: u64) -> [Option<u128>; 3] {
        let (copying, arrived) = (Copying::default(), Instant::now());
        let page = async || {
            let work = async {
                let (began, took) = (arrived.elapsed().as_millis(), Duration::from_millis(millis));
                sleep(took).await;
                Some((Some(began), Took { disk: took, shard: Duration::ZERO }))
            };
            copying
                .in_turn(work, (arrived + PATIENCE, Headroom::NONE), None)
                .await
                .expect("an answer")
        };
        tokio::join!(biased; page(), page(), page()).into()
    }

    #[tokio::test(start_paused = true)]
    async fn pages_take_turns_with_pauses_but_none_waits_for_long() {
        assert_eq!(beginnings(1).await, [0, 16, 32].map(Some));
        assert_eq!(beginnings(50).await, [0, 70, 140].map(Some));
        assert_eq!(beginnings(3_000).await, [Some(0), None, None]);
    }
}
