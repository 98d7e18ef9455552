//! A node's busiest keys: those with the most reads, writes, bytes moved and siblings.
//!
//! Each request is counted only by the node that a client sent it to, so the counts of all nodes add up
//! to what the cluster was asked. The counters are filtered space-saving ones ([`sketch`]), which need
//! bounded memory for any number of keys. Keys are identified by their tokens; long names are cut.
//! Counts start anew every [`SPAN`], and reports cover the current span and the previous one, so that
//! last week's busy keys don't hide today's.

mod sketch;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{Operation, Response, StrongOutcome};
use stator_core::strong::Work;
use stator_core::time::Instant;
use stator_core::token::Token;

use self::sketch::{Counted, Largest, Sketch};
use crate::lock::lock;

/// How long counts accumulate before they start anew.
const SPAN: Duration = Duration::from_mins(10);

/// How many requests of a span a shard counts one by one.
const EXACT: u64 = 4096;
/// Beyond those, one in this many is counted, with this weight.
const SAMPLED: u64 = 16;

/// How many bytes of a bucket's name, and of a key, are kept.
const NAME_BYTES: usize = 256;

/// The busiest keys. Each list starts with the busiest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopKeys {
    /// The time that the counts cover.
    pub span: Duration,
    pub reads: Vec<TopKey>,
    /// By writes, including deletes.
    pub writes: Vec<TopKey>,
    /// By bytes of values, read and written.
    pub bytes: Vec<TopKey>,
    /// By siblings, as the last read found them.
    pub siblings: Vec<TopKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopKey {
    pub token: Token,
    /// The bucket's name, or the beginning of it.
    pub bucket: Bytes,
    /// The key, or the beginning of it.
    pub key: Bytes,
    /// Whether the bucket's name or the key was cut.
    pub is_cut: bool,
    /// The count: never too low, unless the shard had more than 4,096 requests and counted a sample.
    pub count: u64,
    /// How much of the count may belong to other keys.
    pub error: u64,
}

#[derive(Debug)]
struct Name {
    bucket: Bytes,
    key: Bytes,
    is_cut: bool,
}

impl Name {
    /// Copies the bytes, since a key may be a slice of a large buffer.
    fn of(key: &ObjectKey) -> Self {
        let cut = |bytes: &[u8]| Bytes::copy_from_slice(&bytes[..bytes.len().min(NAME_BYTES)]);
        let (bucket, key) = (key.bucket().as_bytes(), key.key().as_bytes());
        let is_cut = bucket.len().max(key.len()) > NAME_BYTES;
        Self { bucket: cut(bucket), key: cut(key), is_cut }
    }
}

/// A key that is being counted. Its name is created once, and only if a list needs it.
struct Seen<'a> {
    key: &'a ObjectKey,
    name: Option<Arc<Name>>,
}

impl Seen<'_> {
    fn token(&self) -> Token {
        self.key.token()
    }

    fn name(&mut self) -> Arc<Name> {
        let name = self.name.get_or_insert_with(|| Arc::new(Name::of(self.key)));
        Arc::clone(name)
    }
}

/// What is counted of a request; taken before the request is passed on.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    key: ObjectKey,
    /// The bytes that the request writes; none for a read.
    writes: Option<u64>,
}

impl Request {
    /// None for a listing, which has no single object.
    pub(crate) fn of(operation: &Operation) -> Option<Self> {
        let (key, writes) = match operation {
            Operation::Get { key, .. } => (key, None),
            Operation::Delete { key, .. } => (key, Some(0)),
            Operation::Put(request) => (&request.key, Some(request.value.bytes() as u64)),
            Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) => return None,
            Operation::Strong(request) => match &request.work {
                Work::Read | Work::Repair => (&request.key, None),
                Work::Write(write) => (&request.key, Some(write.change.bytes())),
            },
        };
        Some(Self { key: key.clone(), writes })
    }

    pub(crate) const fn key(&self) -> &ObjectKey {
        &self.key
    }

    pub(crate) const fn is_write(&self) -> bool {
        self.writes.is_some()
    }
}

/// The size of the values that a read has returned.
fn read_bytes(done: &Response) -> u64 {
    let bytes = match done {
        Response::Get(found) => found.state.siblings().iter().map(|one| one.content.bytes()).sum(),
        Response::Strong(done) if let StrongOutcome::State(state) = &done.outcome => {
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
    siblings: Largest,
}

impl Counts {
    /// How often the next request counts.
    const fn next_weight(&mut self) -> u64 {
        self.requests += 1;
        // Multiples of the golden ratio are spread evenly, also over every nth request of a periodic load.
        let draw = self.requests.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if self.requests <= EXACT {
            1
        } else if draw <= u64::MAX / SAMPLED {
            SAMPLED
        } else {
            0
        }
    }
}

/// The counters for one shard's keys.
#[derive(Debug, Default)]
struct Spans {
    began: Instant,
    now: Counts,
    before: Counts,
    /// Whether there was an earlier span.
    has_before: bool,
}

impl Spans {
    /// Starts a new span if it is time.
    fn turn(&mut self, now: Instant) {
        let elapsed = now.since(self.began);
        if elapsed < SPAN {
            return;
        }
        self.before = std::mem::take(&mut self.now);
        self.has_before = true;
        self.began = now;
        if elapsed >= 2 * SPAN {
            // There were no requests for a whole span, so the previous span is empty.
            self.before = Counts::default();
        }
    }

    fn count(&mut self, request: &Request, done: Option<&Response>) {
        let mut seen = Seen { key: &request.key, name: None };
        let counts = &mut self.now;
        let weight = counts.next_weight();
        if let Some(Response::Get(found)) = done {
            counts.siblings.see(&mut seen, found.state.siblings().len() as u64);
        }
        if weight == 0 {
            return;
        }
        let (requests, bytes) = match request.writes {
            Some(written) => (&mut counts.writes, done.map_or(0, |_| written)),
            None => (&mut counts.reads, done.map_or(0, read_bytes)),
        };
        requests.add(&mut seen, weight);
        counts.bytes.add(&mut seen, bytes * weight);
    }
}

/// A node's counters: one set for each shard, so that shards don't wait for each other.
#[derive(Debug)]
pub(crate) struct Top {
    shards: Vec<Mutex<Spans>>,
}

impl Top {
    pub(crate) fn new(shards: u8) -> Self {
        Self { shards: (0..shards).map(|_| Mutex::default()).collect() }
    }

    /// Counts a shard's request, with its result if it succeeded.
    pub(crate) fn count(
        &self,
        shard: u8,
        request: &Request,
        done: Option<&Response>,
        now: Instant,
    ) {
        let Some(spans) = self.shards.get(usize::from(shard)) else { return };
        let mut spans = lock(spans);
        spans.turn(now);
        spans.count(request, done);
    }

    /// The busiest keys of all shards, at most `most` in each list. Each key belongs to one shard, so
    /// merging the lists counts nothing twice.
    pub(crate) fn keys(&self, most: usize, now: Instant) -> TopKeys {
        let mut found = TopKeys::default();
        for spans in &self.shards {
            let mut spans = lock(spans);
            spans.turn(now);
            let before = if spans.has_before { SPAN } else { Duration::ZERO };
            found.span = found.span.max(now.since(spans.began) + before);
            let Spans { now, before, .. } = &*spans;
            found.reads.extend(told(now.reads.and(&before.reads)));
            found.writes.extend(told(now.writes.and(&before.writes)));
            found.bytes.extend(told(now.bytes.and(&before.bytes)));
            found.siblings.extend(told(now.siblings.and(&before.siblings)));
        }
        for list in [&mut found.reads, &mut found.writes, &mut found.bytes, &mut found.siblings] {
            list.sort_by_key(|key| (std::cmp::Reverse(key.count), key.token));
            list.truncate(most);
        }
        found
    }
}

fn told(counted: Vec<Counted>) -> impl Iterator<Item = TopKey> {
    counted.into_iter().map(|Counted { token, name, count, error }| TopKey {
        token,
        bucket: name.bucket.clone(),
        key: name.key.clone(),
        is_cut: name.is_cut,
        count,
        error,
    })
}

#[cfg(test)]
mod tests;
