//! The changes that the log's records hold, and how large values are packed for them.

use std::cell::RefCell;
use std::num::NonZero;
use std::sync::LazyLock;
use std::thread;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, LARGE_VALUE_BYTES, RowSummary, WriteOp};
use stator_core::replica::summarize;
use zstd::bulk::{Compressor, Decompressor};

const ZSTD_LEVEL: i32 = 1;
/// A value is stored compressed only if that saves one in this many bytes.
const MIN_SAVING_DIVISOR: usize = 8;
/// A value is not compressed if a sample of its bytes has too many different ones. Of 64 random bytes about 57 differ, of
/// base64 about 41, and of JSON about 28.
const SAMPLE_BYTES: usize = 64;
const MAX_DISTINCT_BYTES: u32 = 48;
/// Compressing this much takes about a millisecond, which justifies another thread.
const BYTES_PER_THREAD: usize = 128 << 10;
const MAX_THREADS: usize = 8;

static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS));

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::new(Compressor::new(ZSTD_LEVEL).ok());
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) keyspace: Keyspace,
    pub(crate) key: Bytes,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Deleted,
    /// A small value, or any value in format 2.
    Plain(Bytes),
    /// A large value in format 3.
    Packed(Packed),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packed {
    pub(crate) summary: Option<RowSummary>,
    /// The size of the value if `payload` is compressed.
    pub(super) plain_bytes: Option<NonZero<u32>>,
    pub(super) payload: Bytes,
}

impl Change {
    /// The changes of these batches. With `packs`, they are in format 3.
    pub(crate) fn from_batches(batches: &[Batch], packs: bool) -> Vec<Self> {
        let mut changes = Vec::with_capacity(batches.iter().map(Batch::len).sum());
        for batch in batches {
            let mut summary = batch.summary;
            for op in batch.ops() {
                let (WriteOp::Put { keyspace, key, .. } | WriteOp::Delete { keyspace, key }) = op;
                let content = match op {
                    WriteOp::Delete { .. } => Content::Deleted,
                    WriteOp::Put { value, .. } => {
                        let summary = summary.take_if(|_| *keyspace == Keyspace::Objects);
                        if packs && value.len() >= LARGE_VALUE_BYTES {
                            Content::Packed(Packed::new(*keyspace, key, value, summary))
                        } else {
                            Content::Plain(value.clone())
                        }
                    }
                };
                changes.push(Self { keyspace: *keyspace, key: key.clone(), content });
            }
        }
        compress_all(&mut changes);
        changes
    }

    /// Converts a change to format 3.
    pub(crate) fn pack(&mut self) {
        if let Content::Plain(value) = &self.content
            && self.is_large()
        {
            self.content = Content::Packed(Packed::new(self.keyspace, &self.key, value, None));
            compress_all(std::slice::from_mut(self));
        }
    }

    /// Whether the value stays in the log, so that the index may point at it. A packed one does, however small it became.
    pub(crate) fn is_large(&self) -> bool {
        match &self.content {
            Content::Deleted => false,
            Content::Plain(value) => value.len() >= LARGE_VALUE_BYTES,
            Content::Packed(_) => true,
        }
    }

    /// Returns `None` for a deletion, or if the value can't be decompressed.
    pub(crate) fn into_value(self) -> Option<Bytes> {
        match self.content {
            Content::Deleted => None,
            Content::Plain(value)
            | Content::Packed(Packed { plain_bytes: None, payload: value, .. }) => Some(value),
            Content::Packed(Packed { plain_bytes: Some(bytes), payload, .. }) => {
                let bytes = bytes.get() as usize;
                let value = DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(&payload, bytes));
                value.ok().filter(|value| value.len() == bytes).map(Bytes::from)
            }
        }
    }
}

impl Packed {
    fn new(keyspace: Keyspace, key: &Bytes, value: &Bytes, summary: Option<RowSummary>) -> Self {
        let compute = || (keyspace == Keyspace::Objects).then(|| summarize(key, value))?;
        debug_assert!(summary.is_none() || summary == compute(), "the caller's summary is right");
        Self { summary: summary.or_else(compute), plain_bytes: None, payload: value.clone() }
    }

    fn may_compress(&self) -> bool {
        const RUNS: usize = 4;
        let mut seen = [0_u8; 256];
        for run in 0..RUNS {
            let from_middle = &self.payload[self.payload.len() / (2 * RUNS) * (2 * run + 1)..];
            let Some(bytes) = from_middle.first_chunk::<{ SAMPLE_BYTES / RUNS }>() else {
                return true;
            };
            for byte in bytes {
                seen[usize::from(*byte)] = 1;
            }
        }
        // The sum is at most the size of the sample.
        u32::from(seen.into_iter().fold(0, u8::wrapping_add)) <= MAX_DISTINCT_BYTES
    }

    fn compress(&mut self) {
        let bytes = self.payload.len();
        let compressed =
            COMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut()?.compress(&self.payload).ok());
        if let Some(payload) =
            compressed.filter(|payload| payload.len() <= bytes - bytes / MIN_SAVING_DIVISOR)
        {
            (self.plain_bytes, self.payload) = (NonZero::new(bytes as u32), payload.into());
        }
    }
}

/// Compresses newly packed values. A node has only one writer, so large groups are shared with other threads.
fn compress_all(changes: &mut [Change]) {
    let packed = changes.iter_mut().filter_map(|change| match &mut change.content {
        Content::Packed(packed) if packed.may_compress() => Some(packed),
        _ => None,
    });
    let mut values: Vec<&mut Packed> = packed.collect();
    let compress =
        |values: &mut [&mut Packed]| values.iter_mut().for_each(|value| value.compress());
    let bytes: usize = values.iter().map(|value| value.payload.len()).sum();
    let threads = (bytes / BYTES_PER_THREAD).min(values.len()).min(*THREADS);
    if threads <= 1 {
        return compress(&mut values);
    }
    let share = values.len().div_ceil(threads);
    let (own, others) = values.split_at_mut(share);
    thread::scope(|scope| {
        for values in others.chunks_mut(share) {
            // If no thread can be started, these values stay uncompressed.
            let builder = thread::Builder::new().name("stator-pack".to_owned());
            drop(builder.spawn_scoped(scope, || compress(values)));
        }
        compress(own);
    });
}

#[cfg(test)]
mod tests {
    use stator_core::random::Random;

    use super::*;

    #[test]
    fn only_large_compressible_values_shrink() {
        let mut random = Random::from_seed([1; 32]);
        let noise: Bytes = (0..2_000).map(|_| random.bits() as u8).collect();
        let text = |bytes| Bytes::from(r#"{"id":1}"#.repeat(bytes / 8));
        let values = [noise, text(504), text(512), text(BYTES_PER_THREAD), text(BYTES_PER_THREAD)];
        let mut batch = Batch::new();
        for value in &values {
            batch.put(Keyspace::Hints, "key".into(), value.clone());
        }
        let changes = Change::from_batches(&[batch], true);
        let is_compressed = |change: &Change| matches!(&change.content, Content::Packed(packed) if packed.payload.len() < 100);
        let kinds: Vec<_> =
            changes.iter().map(|change| (change.is_large(), is_compressed(change))).collect();
        assert_eq!(
            kinds,
            [(true, false), (false, false), (true, true), (true, true), (true, true)]
        );
        assert!(changes.into_iter().filter_map(Change::into_value).eq(values));
    }
}
