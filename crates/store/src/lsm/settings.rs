//! Memory, disk space and thread limits for fjall.

use stator_core::protocol::store::Keyspace;

const MIB: u64 = 1024 * 1024;

/// Settings of a [`FjallStore`](super::FjallStore). The defaults suit a node that uses at most 64 MiB of
/// memory when idle.
///
/// `write_buffer_bytes` and `separation_threshold` are fixed when a store is created: an existing store
/// keeps its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FjallSettings {
    /// Memory for blocks and large values read from disk, in bytes. It fills as data is read.
    pub cache_bytes: u64,
    /// Disk space for journals, in bytes. Above this, the engine writes out the data that keeps old
    /// journals alive. More space makes a start after a crash slower. At least
    /// [`Self::MIN_JOURNAL_BYTES`] is used.
    pub max_journal_bytes: u64,
    /// The size of the objects' write buffer, in bytes. Hints and the node's own records each use up to a
    /// quarter of this in addition.
    pub write_buffer_bytes: u64,
    /// Values of at least this many bytes, including their checksum, are written once to a value log,
    /// and not rewritten by each compaction.
    pub separation_threshold: u32,
    /// Threads that write tables and compact them, at least one.
    pub workers: usize,
    /// The maximum number of table and value log files kept open.
    pub max_open_files: usize,
}

impl FjallSettings {
    /// The size of the journals that the engine preallocates, in bytes.
    pub const MIN_JOURNAL_BYTES: u64 = 64 * MIB;

    /// The size of a keyspace's write buffer, in bytes. Hints are short-lived and the node's own records are
    /// few and small, so both get smaller buffers.
    pub(super) const fn buffer_bytes(&self, keyspace: Keyspace) -> u64 {
        match keyspace {
            Keyspace::Objects => self.write_buffer_bytes,
            Keyspace::Hints | Keyspace::Meta => self.write_buffer_bytes / 4,
        }
    }
}

impl Default for FjallSettings {
    fn default() -> Self {
        Self {
            cache_bytes: 32 * MIB,
            max_journal_bytes: 128 * MIB,
            // See `L0_THRESHOLD`. Doubling this would gain little.
            write_buffer_bytes: 32 * MIB,
            // Measured over 219,000 puts of 1 KiB: each put writes 2.4 KB with the value log, and 3.9 KB
            // without it (more as the store grows). In exchange, a get takes 1 to 2 us more CPU. Smaller
            // values gain little from being replaced with a pointer.
            separation_threshold: 1024,
            workers: 1,
            max_open_files: 900,
        }
    }
}
