//! Lets only a few slow messages cross to other regions at once. If dozens of connections share a slow link, each gets so little
//! of it that even a short backlog delays requests for long.

use std::convert::Infallible;
use std::time::Duration;

use stator_wire::frame::queue::ChunkProgress;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// A message is slow if less than [`MIN_BYTES_PER_PERIOD`] of it are sent in this time.
const PERIOD: Duration = Duration::from_millis(500);
const MIN_BYTES_PER_PERIOD: usize = 32 << 10;
/// How many slow messages a node sends at once.
const TURNS: usize = 2;

/// The large messages of a connection.
pub(crate) trait Chunks {
    /// Waits until one may have been queued.
    async fn queued(&self);
    fn progress(&self) -> Option<ChunkProgress>;
    fn pause(&self, is_paused: bool);
}

/// Shared by all connections of a node. A message that is fast enough never waits for a turn.
#[derive(Debug)]
pub(crate) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(TURNS))
    }
}

impl Turns {
    /// Makes a connection's slow messages wait for their turns.
    pub(crate) async fn share(&self, chunks: &impl Chunks) -> Infallible {
        loop {
            chunks.queued().await;
            while chunks.progress().is_some() {
                if bytes_in_period(chunks).await.is_some_and(|bytes| bytes < MIN_BYTES_PER_PERIOD) {
                    self.take_turn(chunks).await;
                }
            }
        }
    }

    /// A turn ends with its message. It also ends if nothing moves, since the peer may be dead.
    async fn take_turn(&self, chunks: &impl Chunks) {
        chunks.pause(true);
        let _turn = self.0.acquire().await;
        chunks.pause(false);
        while bytes_in_period(chunks).await.is_some_and(|bytes| bytes > 0) {}
    }
}

/// Waits for a period, and returns how much of the oldest message was sent. Returns `None` if it has ended.
async fn bytes_in_period(chunks: &impl Chunks) -> Option<usize> {
    let before = chunks.progress()?;
    sleep(PERIOD).await;
    let after = chunks.progress().filter(|after| after.message == before.message)?;
    Some(before.remaining_bytes - after.remaining_bytes)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::task::{LocalSet, spawn_local};

    use super::*;

    const MESSAGE_BYTES: usize = 1 << 20;

    /// A connection with one large message.
    struct Flow {
        remaining_bytes: Cell<usize>,
        is_paused: Cell<bool>,
    }

    impl Chunks for Flow {
        async fn queued(&self) {
            if self.progress().is_none() {
                std::future::pending::<()>().await;
            }
        }

        fn progress(&self) -> Option<ChunkProgress> {
            let remaining_bytes = self.remaining_bytes.get();
            (remaining_bytes > 0).then_some(ChunkProgress { message: 0, remaining_bytes })
        }

        fn pause(&self, is_paused: bool) {
            self.is_paused.set(is_paused);
        }
    }

    /// Twelve flows share a link, but the first `dead` never move. Returns how many others were sending at each 100 ms.
    async fn senders(bytes_per_second: usize, dead: usize) -> Vec<usize> {
        let turns = Rc::new(Turns::default());
        let new_flow = |_| Flow { remaining_bytes: MESSAGE_BYTES.into(), is_paused: false.into() };
        let flows: Vec<_> = (0..12).map(new_flow).map(Rc::new).collect();
        for flow in flows.iter().cloned() {
            let turns = Rc::clone(&turns);
            spawn_local(async move { turns.share(&*flow).await });
        }
        let mut counts = Vec::new();
        while flows[dead..].iter().any(|flow| flow.progress().is_some()) {
            assert!(counts.len() < 1_000, "the messages never end");
            let is_sending = |flow: &&Rc<Flow>| !flow.is_paused.get() && flow.progress().is_some();
            let sending: Vec<_> = flows[dead..].iter().filter(is_sending).collect();
            for flow in &sending {
                let share = bytes_per_second / 10 / sending.len();
                flow.remaining_bytes.update(|bytes| bytes.saturating_sub(share));
            }
            counts.push(sending.len());
            sleep(Duration::from_millis(100)).await;
        }
        counts
    }

    #[tokio::test(start_paused = true)]
    async fn only_slow_messages_take_turns() {
        let tasks = LocalSet::new();
        let slow = tasks.run_until(senders(400_000, 0)).await;
        assert!(slow[10..].iter().all(|count| *count <= TURNS), "{slow:?}");
        let fast = tasks.run_until(senders(4_000_000, 0)).await;
        assert!(fast.len() > 20 && fast.iter().all(|count| *count == 12), "{fast:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn dead_peer_keeps_no_turn() {
        let counts = LocalSet::new().run_until(senders(400_000, TURNS)).await;
        assert!(counts.len() < 400, "it took {} steps", counts.len());
    }
}
