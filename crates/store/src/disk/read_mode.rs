//! How the current thread's reads treat the disk: they wait for it, refuse to, or first pass the [gate](super::gate).
//!
//! The mode belongs to the thread, so that the code between a caller and its files needn't pass it on.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stator_core::protocol::store::ReadPriority;

use super::gate::{GATE, MAX_IN_FLIGHT, Permit};

/// A faster read came from the page cache, and says nothing about the disk.
const MIN_DISK_LATENCY: Duration = Duration::from_micros(40);
/// A larger read is not timed, since its latency depends on its size.
const MAX_TIMED_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadMode {
    Blocking,
    NonBlocking { has_failed: bool },
    Gated(ReadPriority),
}

thread_local! {
    static MODE: Cell<ReadMode> = const { Cell::new(ReadMode::Blocking) };
    static ON_READ: RefCell<Option<Box<dyn Fn()>>> = const { RefCell::new(None) };
}

/// Runs a function on drop, and so also after a panic.
struct Deferred<F: FnMut()>(F);

impl<F: FnMut()> Drop for Deferred<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

fn with_mode<T>(mode: ReadMode, read: impl FnOnce() -> T) -> T {
    let previous = MODE.replace(mode);
    let _restore = Deferred(|| MODE.set(previous));
    read()
}

/// Runs `read` with a priority for its disk reads. Only a client's reads never wait for others.
pub fn with_priority<T>(priority: ReadPriority, read: impl FnOnce() -> T) -> T {
    if priority != ReadPriority::Client {
        return with_mode(ReadMode::Gated(priority), read);
    }
    GATE.clients.fetch_add(1, Ordering::Relaxed);
    let _leave = Deferred(|| {
        GATE.clients.fetch_sub(1, Ordering::Relaxed);
    });
    read()
}

/// Runs `read`, and calls `on_read` whenever the disk has answered it. That tells a long scan from a hung disk.
pub fn with_progress<T>(on_read: impl Fn() + 'static, read: impl FnOnce() -> T) -> T {
    ON_READ.set(Some(Box::new(on_read)));
    let _reset = Deferred(|| ON_READ.set(None));
    read()
}

/// Runs `read`, whose reads fail instead of waiting for the disk. Returns whether none did.
pub(crate) fn without_blocking(read: impl FnOnce()) -> bool {
    let mode = ReadMode::NonBlocking { has_failed: false };
    with_mode(mode, || {
        read();
        MODE.get() == mode
    })
}

/// Reads `bytes` in the thread's mode. `read_cached` returns whether the page cache had them.
pub(super) fn read(
    buffer: &mut [u8],
    read_cached: impl FnOnce(&mut [u8]) -> bool,
    read_blocking: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    match MODE.get() {
        ReadMode::Blocking => read_blocking(buffer)
            .inspect(|()| ON_READ.with_borrow(|on_read| on_read.iter().for_each(|call| call()))),
        ReadMode::Gated(priority) => {
            read_with(Some(GATE.acquire(priority)), buffer.len(), || read_blocking(buffer))
        }
        ReadMode::NonBlocking { has_failed } if !has_failed && read_cached(buffer) => Ok(()),
        ReadMode::NonBlocking { .. } => {
            MODE.set(ReadMode::NonBlocking { has_failed: true });
            Err(io::ErrorKind::WouldBlock.into())
        }
    }
}

fn read_with<T>(permit: Option<Permit<'_>>, bytes: usize, read: impl FnOnce() -> T) -> T {
    let Some(mut permit) = permit else { return read() };
    let started_at = Instant::now();
    let result = with_mode(ReadMode::Blocking, read);
    permit.is_timed = bytes <= MAX_TIMED_BYTES && started_at.elapsed() >= MIN_DISK_LATENCY;
    result
}

/// Calls `read` for each item until it breaks, while the disk already fetches the next ones. `prefetch` starts an item's disk
/// read, and returns its size. In the background, each item in flight holds a permit.
pub(crate) fn read_pipelined<T>(
    items: &[T],
    prefetch: impl Fn(&T) -> usize,
    mut read: impl FnMut(&T) -> ControlFlow<()>,
) {
    let mode = MODE.get();
    let is_direct = items.len() == 1 || matches!(mode, ReadMode::NonBlocking { .. });
    let mut in_flight = VecDeque::new();
    for (index, item) in items.iter().enumerate() {
        while !is_direct
            && in_flight.len() < MAX_IN_FLIGHT
            && let Some(next) = items.get(index + in_flight.len())
        {
            let permit = match mode {
                ReadMode::Gated(priority) if in_flight.is_empty() => Some(GATE.acquire(priority)),
                ReadMode::Gated(_) if let Some(permit) = GATE.try_acquire() => Some(permit),
                ReadMode::Gated(_) => break,
                _ => None,
            };
            in_flight.push_back((permit, prefetch(next)));
        }
        let (permit, bytes) = in_flight.pop_front().unwrap_or_default();
        if read_with(permit, bytes, || read(item)).is_break() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The largest number of items that were prefetched but not read yet.
    fn max_in_flight() -> usize {
        let (prefetched, mut max) = (Cell::new(0), 0);
        let items: Vec<usize> = (0..100).collect();
        let prefetch = |_: &usize| prefetched.replace(prefetched.get() + 1);
        read_pipelined(&items, prefetch, |index| {
            max = max.max(prefetched.get().saturating_sub(*index));
            ControlFlow::Continue(())
        });
        max
    }

    #[test]
    fn each_blocking_read_reports_progress() {
        let count = std::rc::Rc::new(Cell::new(0));
        let (counter, read_once) = (count.clone(), || read(&mut [], |_| true, |_| Ok(())));
        let reads = || (0..3).try_for_each(|_| read_once());
        with_progress(move || counter.update(|count| count + 1), reads).expect("read");
        read_once().expect("read");
        assert_eq!(count.get(), 3);
    }

    #[test]
    fn background_prefetches_only_what_the_gate_admits() {
        assert_eq!(max_in_flight(), MAX_IN_FLIGHT);
        assert!(without_blocking(|| assert_eq!(max_in_flight(), 0)));
        GATE.clients.fetch_add(100, Ordering::Relaxed);
        let in_flight = with_priority(ReadPriority::Scrub, max_in_flight);
        GATE.clients.fetch_sub(100, Ordering::Relaxed);
        assert!((1..=4).contains(&in_flight), "{in_flight}");
    }
}
