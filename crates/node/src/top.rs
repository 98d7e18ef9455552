//! A node's busiest keys: those with the most reads, writes, bytes moved and siblings.
//!
//! Each request is counted only by the node that received it from a client, so the counts of all nodes sum to
//! the cluster's load. Filtered space-saving counters ([`sketch`]) keep memory bounded for any number of
//! keys. Keys are identified by token, and long names are truncated. Counts reset every [`WINDOW`], and
//! reports cover the current and the previous window, so that formerly hot keys don't hide current ones.

mod sketch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{Operation, Response, StrongOutcome};
use stator_core::time::Instant;
use stator_core::token::Token;

use self::sketch::{KeyCount, Sketch, TopValues};

/// How long counts accumulate before they are reset.
const WINDOW: Duration = Duration::from_mins(10);

/// The number of requests per window that a shard counts exactly.
const MAX_EXACT_REQUESTS: u64 = 4096;
/// Beyond `MAX_EXACT_REQUESTS`, one in this many requests is sampled and counted with this weight.
const SAMPLING_INTERVAL: u64 = 16;

/// The length to which bucket names and keys are truncated.
const MAX_NAME_BYTES: usize = 256;

/// The busiest keys. Each list is sorted in descending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopKeys {
    /// The time that the counts cover.
    pub period: Duration,
    pub reads: Vec<TopKey>,
    /// The keys with the most writes, including deletes.
    pub writes: Vec<TopKey>,
    /// The keys with the most value bytes read and written.
    pub bytes: Vec<TopKey>,
    /// The keys that had the most siblings when last read.
    pub siblings: Vec<TopKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopKey {
    pub token: Token,
    /// The bucket's name, possibly truncated.
    pub bucket: Bytes,
    /// The key, possibly truncated.
    pub key: Bytes,
    /// Whether the bucket's name or the key was truncated.
    pub is_truncated: bool,
    /// The estimated count. It is an upper bound, unless the shard exceeded 4,096 requests and began
    /// sampling.
    pub count: u64,
    /// How much of the count may belong to other keys.
    pub error: u64,
}

#[derive(Debug)]
struct KeyName {
    bucket: Bytes,
    key: Bytes,
    is_truncated: bool,
}

impl KeyName {
    /// Copies the bytes, since a key may be a slice of a large buffer.
    fn new(key: &ObjectKey) -> Self {
        let truncate =
            |bytes: &[u8]| Bytes::copy_from_slice(&bytes[..bytes.len().min(MAX_NAME_BYTES)]);
        let (bucket, key) = (key.bucket().as_bytes(), key.key().as_bytes());
        let is_truncated = bucket.len().max(key.len()) > MAX_NAME_BYTES;
        Self { bucket: truncate(bucket), key: truncate(key), is_truncated }
    }
}

/// A key that is being counted. Its name is created once, and only if a list needs it.
struct LazyKey<'a> {
    key: &'a ObjectKey,
    name: Option<Arc<KeyName>>,
}

impl LazyKey<'_> {
    fn token(&self) -> Token {
        self.key.token()
    }

    fn name(&mut self) -> Arc<KeyName> {
        let name = self.name.get_or_insert_with(|| Arc::new(KeyName::new(self.key)));
        Arc::clone(name)
    }
}

/// The parts of a request needed for counting, captured before it is submitted.
#[derive(Clone, Debug)]
pub(crate) struct KeyAccess {
    key: ObjectKey,
    /// The number of bytes written, or `None` for a read.
    write_bytes: Option<u64>,
}

impl KeyAccess {
    /// Returns `None` for a listing, which has no single key.
    pub(crate) fn from_operation(operation: &Operation) -> Option<Self> {
        Some(Self { key: operation.key()?.clone(), write_bytes: operation.written_bytes() })
    }

    pub(crate) const fn key(&self) -> &ObjectKey {
        &self.key
    }

    pub(crate) const fn is_write(&self) -> bool {
        self.write_bytes.is_some()
    }
}

/// The size of the values that a read has returned.
fn read_bytes(response: &Response) -> u64 {
    let bytes = match response {
        Response::Get(get) => {
            get.state.siblings().iter().map(|sibling| sibling.content.bytes()).sum()
        }
        Response::Strong(strong) if let StrongOutcome::State(state) = &strong.outcome => {
            state.content.bytes()
        }
        _ => 0,
    };
    bytes as u64
}

#[derive(Debug, Default)]
struct Counts {
    requests: u64,
    reads: Sketch,
    writes: Sketch,
    bytes: Sketch,
    siblings: TopValues,
}

impl Counts {
    /// Counts a request and returns its weight, or 0 if it is not sampled.
    const fn next_weight(&mut self) -> u64 {
        self.requests += 1;
        // Multiples of the golden ratio are evenly distributed, so sampling doesn't alias with a periodic
        // load.
        let hash = self.requests.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if self.requests <= MAX_EXACT_REQUESTS {
            1
        } else if hash <= u64::MAX / SAMPLING_INTERVAL {
            SAMPLING_INTERVAL
        } else {
            0
        }
    }
}

/// The counters for one shard's keys.
#[derive(Debug, Default)]
struct Windows {
    started_at: Instant,
    current: Counts,
    previous: Counts,
    /// Whether there was a previous window.
    has_previous: bool,
}

impl Windows {
    /// Starts a new window if the current one has ended.
    fn rotate(&mut self, now: Instant) {
        let elapsed = now.since(self.started_at);
        if elapsed < WINDOW {
            return;
        }
        self.previous = std::mem::take(&mut self.current);
        self.has_previous = true;
        self.started_at = now;
        if elapsed >= 2 * WINDOW {
            // A full window passed without requests, so the previous one is empty.
            self.previous = Counts::default();
        }
    }

    fn count(&mut self, request: &KeyAccess, response: Option<&Response>) {
        let mut key = LazyKey { key: &request.key, name: None };
        let counts = &mut self.current;
        let weight = counts.next_weight();
        if let Some(Response::Get(get)) = response {
            counts.siblings.record(&mut key, get.state.siblings().len() as u64);
        }
        if weight == 0 {
            return;
        }
        let (requests, bytes) = match request.write_bytes {
            Some(written) => (&mut counts.writes, response.map_or(0, |_| written)),
            None => (&mut counts.reads, response.map_or(0, read_bytes)),
        };
        requests.add(&mut key, weight);
        counts.bytes.add(&mut key, bytes * weight);
    }
}

/// A node's counters: one set for each shard, so that shards don't wait for each other.
#[derive(Debug)]
pub(crate) struct HotKeys {
    shards: Vec<Mutex<Windows>>,
}

impl HotKeys {
    pub(crate) fn new(shards: u8) -> Self {
        Self { shards: (0..shards).map(|_| Mutex::default()).collect() }
    }

    /// Counts a shard's request, with its result if it succeeded.
    pub(crate) fn count(
        &self,
        shard: u8,
        request: &KeyAccess,
        response: Option<&Response>,
        now: Instant,
    ) {
        let Some(windows) = self.shards.get(usize::from(shard)) else { return };
        let mut windows = windows.lock();
        windows.rotate(now);
        windows.count(request, response);
    }

    /// The busiest keys of all shards, at most `limit` in each list. Each key belongs to one shard, so
    /// merging the lists counts nothing twice.
    pub(crate) fn keys(&self, limit: usize, now: Instant) -> TopKeys {
        let mut top = TopKeys::default();
        for windows in &self.shards {
            let mut windows = windows.lock();
            windows.rotate(now);
            let previous_len = if windows.has_previous { WINDOW } else { Duration::ZERO };
            top.period = top.period.max(now.since(windows.started_at) + previous_len);
            let Windows { current, previous, .. } = &*windows;
            top.reads.extend(to_top_keys(current.reads.combine(&previous.reads)));
            top.writes.extend(to_top_keys(current.writes.combine(&previous.writes)));
            top.bytes.extend(to_top_keys(current.bytes.combine(&previous.bytes)));
            top.siblings.extend(to_top_keys(current.siblings.combine(&previous.siblings)));
        }
        for list in [&mut top.reads, &mut top.writes, &mut top.bytes, &mut top.siblings] {
            list.sort_by_key(|key| (std::cmp::Reverse(key.count), key.token));
            list.truncate(limit);
        }
        top
    }
}

fn to_top_keys(counts: Vec<KeyCount>) -> impl Iterator<Item = TopKey> {
    counts.into_iter().map(|KeyCount { token, name, count, error }| TopKey {
        token,
        bucket: name.bucket.clone(),
        key: name.key.clone(),
        is_truncated: name.is_truncated,
        count,
        error,
    })
}

#[cfg(test)]
mod tests;
