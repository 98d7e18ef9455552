//! Reads pages for a backup without holding up clients.
//!
//! The background budget counts bytes, and reacts only once requests have become slower. This limits time as well: while
//! the node has clients, a shard's pages are small, and read one at a time with a pause after each.

use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::copy::{Copied, CopyAnswer, CopyRequest};
use stator_core::protocol::store::Store;
use stator_core::replica::read_ahead;
use stator_core::ring::view::View;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::mail::{ShardEvent, ShardMailbox};

/// How long a page waits for its turn, for the budget, or for the shard.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a page waits before it asks for the budget again.
const FOR_BUDGET: Duration = Duration::from_millis(5);
/// The size of a page while there are clients, whose requests wait for it.
const SMALL_PAGE: usize = 64 << 10;
/// The pause after a page is so many times as long as the page took ...
const PAUSE_PER_WORK: u32 = 15;
/// ... but no longer than this: a slow page has mostly waited, which holds up nobody.
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// Where a page comes from.
pub(crate) struct Source<'a> {
    pub(crate) mailbox: &'a ShardMailbox,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) view: Arc<View>,
}

/// The pages of one shard.
#[derive(Debug, Default)]
pub(crate) struct Copying {
    /// When the pause after the last page ends. The page whose turn it is holds the lock.
    pause_ends: Mutex<Option<Instant>>,
}

impl Copying {
    pub(crate) async fn serve(
        &self,
        asked: CopyRequest,
        source: Source<'_>,
        has_clients: bool,
    ) -> Option<Copied> {
        let until = Instant::now() + PATIENCE;
        if !has_clients {
            return source.read(asked, until).await.map(|(page, _)| page);
        }
        self.in_turn(source.read(CopyRequest { page_bytes: SMALL_PAGE, ..asked }, until), until)
            .await
    }

    /// Does work that says how long it took. Its turn comes at `until` at the latest, so that no backup gives up on a
    /// node with a slow disk.
    async fn in_turn<T>(
        &self,
        work: impl Future<Output = Option<(T, Duration)>>,
        until: Instant,
    ) -> Option<T> {
        let mut turn = timeout_at(until, self.pause_ends.lock()).await.ok();
        if let Some(ends) = turn.as_ref().and_then(|ends| **ends) {
            sleep_until(ends).await;
        }
        let (done, took) = work.await?;
        if let Some(ends) = &mut turn {
            **ends = Some(Instant::now() + (took * PAUSE_PER_WORK).min(LONGEST_PAUSE));
        }
        Some(done)
    }
}

impl Source<'_> {
    /// The shard's answer, and how long it took without the wait for the budget.
    async fn read(self, asked: CopyRequest, until: Instant) -> Option<(Copied, Duration)> {
        let Self { mailbox, store, view } = self;
        let began = Instant::now();
        if let Some(ring) = &view.ring {
            let (partitions, asked) = (ring.partitions, asked.clone());
            tokio::task::spawn_blocking(move || read_ahead(partitions, &asked, &store))
                .await
                .ok()?;
        }
        let ahead = began.elapsed();
        loop {
            let (began, (reply, answer)) = (Instant::now(), oneshot::channel());
            mailbox.events.try_send(ShardEvent::Copy(Box::new(asked.clone()), reply)).ok()?;
            let copied = timeout(PATIENCE, answer).await.ok()?.ok()?;
            if copied.answer != CopyAnswer::Busy || Instant::now() >= until {
                return Some((copied, ahead + began.elapsed()));
            }
            sleep(FOR_BUDGET).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When three pages that arrive together begin, in milliseconds, if each takes so many.
    async fn beginnings(millis: u64) -> [u128; 3] {
        let (copying, arrived) = (Copying::default(), Instant::now());
        let page = async || {
            let work = async {
                let (began, took) = (arrived.elapsed().as_millis(), Duration::from_millis(millis));
                sleep(took).await;
                Some((began, took))
            };
            copying.in_turn(work, arrived + PATIENCE).await.expect("the work is done")
        };
        tokio::join!(biased; page(), page(), page()).into()
    }

    #[tokio::test(start_paused = true)]
    async fn pages_take_turns_with_pauses_but_none_waits_for_long() {
        assert_eq!(beginnings(1).await, [0, 16, 32]);
        assert_eq!(beginnings(50).await, [0, 70, 140]);
        assert_eq!(beginnings(3_000).await, [0, 1_000, 1_000]);
    }
}
