//! The changes that the core asks a store to apply.

use bytes::Bytes;

use super::{Keyspace, RowSummary};

/// One change in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOp {
    /// Sets a key.
    Put {
        keyspace: Keyspace,
        /// The key, at most [`MAX_STORE_KEY`](super::MAX_STORE_KEY) bytes.
        key: Bytes,
        /// The value, of any length.
        value: Bytes,
    },
    /// Removes a key, if it exists.
    Delete { keyspace: Keyspace, key: Bytes },
}

/// Most batches have a single operation, which needs no allocation. A `SmallVec` would make effects too large.
#[derive(Clone, Debug)]
enum Ops {
    One(WriteOp),
    Many(Vec<WriteOp>),
}

impl Ops {
    #[inline]
    const fn as_slice(&self) -> &[WriteOp] {
        match self {
            Self::One(op) => std::slice::from_ref(op),
            Self::Many(ops) => ops.as_slice(),
        }
    }

    fn into_vec(self) -> Vec<WriteOp> {
        match self {
            Self::One(op) => vec![op],
            Self::Many(ops) => ops,
        }
    }

    #[inline]
    fn push(&mut self, op: WriteOp) {
        match self {
            Self::Many(ops) if ops.capacity() == 0 => *self = Self::One(op),
            Self::Many(ops) => ops.push(op),
            Self::One(_) => self.spill(op),
        }
    }

    #[inline(never)]
    fn spill(&mut self, second: WriteOp) {
        if let Self::One(first) = std::mem::take(self) {
            *self = Self::Many(vec![first, second]);
        }
    }
}

impl Default for Ops {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl PartialEq for Ops {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Ops {}

/// An ordered list of changes that are applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    ops: Ops,
    /// The caller's estimate of the bytes that this batch frees. An engine would need reads to compute it.
    pub freed_bytes: u64,
    /// The summary of the first object that the batch puts, if the caller has it. An engine would need to hash the value.
    pub summary: Option<RowSummary>,
}

impl FromIterator<WriteOp> for Batch {
    fn from_iter<I: IntoIterator<Item = WriteOp>>(ops: I) -> Self {
        Self { ops: Ops::Many(ops.into_iter().collect()), freed_bytes: 0, summary: None }
    }
}

impl Batch {
    pub const fn new() -> Self {
        Self { ops: Ops::Many(Vec::new()), freed_bytes: 0, summary: None }
    }

    pub fn with_capacity(ops: usize) -> Self {
        Self { ops: Ops::Many(Vec::with_capacity(ops)), freed_bytes: 0, summary: None }
    }

    #[inline]
    pub fn put(&mut self, keyspace: Keyspace, key: Bytes, value: Bytes) {
        self.ops.push(WriteOp::Put { keyspace, key, value });
    }

    pub fn delete(&mut self, keyspace: Keyspace, key: Bytes) {
        self.ops.push(WriteOp::Delete { keyspace, key });
    }

    #[inline]
    pub fn ops(&self) -> &[WriteOp] {
        self.ops.as_slice()
    }

    pub fn into_ops(self) -> Vec<WriteOp> {
        self.ops.into_vec()
    }

    pub fn append(&mut self, other: Self) {
        match other.ops {
            Ops::One(op) => self.ops.push(op),
            Ops::Many(ops) => ops.into_iter().for_each(|op| self.ops.push(op)),
        }
        self.freed_bytes += other.freed_bytes;
    }

    pub fn is_empty(&self) -> bool {
        self.ops().is_empty()
    }

    pub fn len(&self) -> usize {
        self.ops().len()
    }

    /// Total size of the keys and values.
    #[inline]
    pub fn bytes(&self) -> usize {
        let lengths = self.ops().iter().map(|op| match op {
            WriteOp::Put { key, value, .. } => key.len() + value.len(),
            WriteOp::Delete { key, .. } => key.len(),
        });
        lengths.sum()
    }
}
