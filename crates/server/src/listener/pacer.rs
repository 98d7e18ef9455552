//! Keeps new connections from taking all of a busy shard's time.
//!
//! A connection costs about as much as a request, and clients open more of them when responses are late. Without
//! a limit, an overloaded node would end up doing nothing else. A connection that waits in the kernel's backlog
//! costs nothing, so the open ones are served first, and their clients can reuse them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use stator_core::time;
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// How many connections are accepted before waiting for a shard to catch up.
const MAX_BURST: usize = 8;
/// Once the backlog hasn't been empty for this long, connections are accepted one at a time. An idle shard catches up
/// at once, so this slows them only on a busy one.
const MIN_FLOOD_TIME: Duration = Duration::from_millis(500);
/// Bounds the wait for a shard, so that a hung shard doesn't block the connections of other shards.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);
/// If the backlog hasn't been empty for this long, a client that has closed its side has probably given up.
/// Otherwise it may still wait for a response, as `nc -N` does.
const MIN_ABANDON_TIME: Duration = Duration::from_secs(2);
/// The most connections that a listener's backlog holds.
const MAX_BACKLOG: usize = 129;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    burst: usize,
    /// When the first connection was accepted after the backlog was last empty.
    busy_since: Option<Instant>,
    /// When the latest connections were accepted, back to the last time that the backlog was empty.
    accepted_at: VecDeque<time::Instant>,
}

impl Pacer {
    pub(super) fn on_empty_backlog(&mut self) {
        self.busy_since = None;
        self.accepted_at.clear();
    }

    /// Returns the time since which a newly accepted connection may have waited, if the backlog has stood for long.
    pub(super) fn on_accept(&mut self, now: time::Instant) -> Option<time::Instant> {
        self.accepted_at.push_back(now);
        let since = self.accepted_at[0];
        if self.accepted_at.len() > MAX_BACKLOG {
            self.accepted_at.pop_front();
        }
        (now.since(since) >= MIN_FLOOD_TIME).then_some(since)
    }

    /// Whether the client of a newly accepted connection has given up while it was in the backlog.
    pub(super) fn is_abandoned(&mut self, stream: &TcpStream, now: Instant) -> bool {
        now - *self.busy_since.get_or_insert(now) >= MIN_ABANDON_TIME && is_closed_by_client(stream)
    }

    /// Call before spawning a connection on `runtime`. After each burst, waits until the runtime has run the
    /// tasks that are ready now.
    pub(super) async fn wait(&mut self, runtime: &Handle) {
        let is_flood = self.busy_since.is_some_and(|since| since.elapsed() >= MIN_FLOOD_TIME);
        self.burst = (self.burst + 1) % MAX_BURST;
        if self.burst == 0 || is_flood {
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, runtime.spawn(async {})).await;
        }
    }
}

#[cfg(target_os = "linux")]
fn is_closed_by_client(stream: &TcpStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    let mut sockets = [PollFd::new(stream, PollFlags::RDHUP)];
    poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Other systems can't tell before the input has been read.
#[cfg(not(target_os = "linux"))]
fn is_closed_by_client(_stream: &TcpStream) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_for_a_busy_runtime_after_each_burst() {
        // Nothing drives this runtime, so it looks hung.
        let hung = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut pacer = Pacer::default();
        for _ in 0..2 {
            assert!((1..MAX_BURST).all(|_| pacer.wait(hung.handle()).now_or_never().is_some()));
            let started_at = tokio::time::Instant::now();
            pacer.wait(hung.handle()).await;
            assert!(started_at.elapsed() >= CATCH_UP_TIMEOUT);
        }
        pacer.busy_since = Instant::now().checked_sub(MIN_FLOOD_TIME);
        assert!(pacer.wait(hung.handle()).now_or_never().is_none(), "a flood has no bursts");
        hung.shutdown_background();
    }

    #[test]
    fn connection_is_as_old_as_its_place_in_the_backlog_allows() {
        let at = |millis: u64| time::Instant::from_micros(millis * 1000);
        let mut pacer = Pacer::default();
        assert!((0..10_000).all(|millis| pacer.on_accept(at(millis)).is_none()), "it moves fast");
        assert_eq!(pacer.on_accept(at(13_000)), Some(at(10_000 - MAX_BACKLOG as u64)));
        pacer.on_empty_backlog();
        assert_eq!(pacer.on_accept(at(20_000)), None);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_closed_connections_of_a_standing_backlog_are_abandoned() {
        use tokio::io::{AsyncWriteExt, Interest};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let mut client = TcpStream::connect(address).await.expect("it listens");
        let (stream, _) = listener.accept().await.expect("a client has connected");
        client.write_all(b"PING\r\n").await.expect("it is open");
        let (mut pacer, start) = (Pacer::default(), Instant::now());
        let later = start + MIN_ABANDON_TIME;
        assert!(!pacer.is_abandoned(&stream, start) && !pacer.is_abandoned(&stream, later));

        drop(client);
        while !stream.ready(Interest::READABLE).await.expect("it is open").is_read_closed() {
            tokio::task::yield_now().await;
        }
        assert!(pacer.is_abandoned(&stream, later));
        pacer.on_empty_backlog();
        assert!(!pacer.is_abandoned(&stream, later));
    }
}
