//! Counters for the cost of a request.

use std::collections::BTreeMap;

use stator_core::protocol::effect::Timer;
use stator_core::protocol::message::{Purpose, ReadKind, ReadResponse, ShardMessage};
use stator_core::protocol::store::{Batch, WriteOp};

use crate::cluster::Observer;
use crate::cluster::driver::Driver;

/// The total work of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages between nodes, by kind.
    pub(crate) messages: BTreeMap<&'static str, u64>,
    /// The encoded size of the messages, before framing and encryption.
    pub(crate) message_bytes: u64,
    /// Batches that are written and synced.
    pub(crate) batches: u64,
    /// Write operations in those batches.
    pub(crate) write_ops: u64,
    /// The size of the keys and values written.
    pub(crate) written_bytes: u64,
    /// Look-ups in the store.
    pub(crate) lookups: u64,
    pub(crate) timers: u64,
    /// Allocations during shard steps.
    pub(crate) step_allocations: u64,
    /// Allocations for encoding messages into a preallocated buffer, and for decoding them.
    pub(crate) codec_allocations: u64,
}

impl Counts {
    pub(crate) fn take(&mut self) -> Self {
        std::mem::take(self)
    }
}

impl Observer for Counts {
    fn step(&mut self, work: impl FnOnce()) {
        self.step_allocations += allocation_counter::measure(work).count_total;
    }

    fn codec(&mut self, work: impl FnOnce()) {
        self.codec_allocations += allocation_counter::measure(work).count_total;
    }

    fn on_send(&mut self, message: &ShardMessage, bytes: usize) {
        *self.messages.entry(kind(message)).or_default() += 1;
        self.message_bytes += bytes as u64;
    }

    fn on_write(&mut self, batch: &Batch) {
        self.batches += 1;
        self.write_ops += batch.len() as u64;
        self.written_bytes += batch.ops().iter().map(op_bytes).sum::<u64>();
    }

    fn after_step(&mut self, node: &Driver) {
        self.lookups += node.disk.lookups.take();
        node.check_invariants();
    }

    fn on_timer(&mut self, _: Timer) {
        self.timers += 1;
    }
}

fn op_bytes(op: &WriteOp) -> u64 {
    match op {
        WriteOp::Put { key, value, .. } => (key.len() + value.len()) as u64,
        WriteOp::Delete { key, .. } => key.len() as u64,
    }
}

const fn kind(message: &ShardMessage) -> &'static str {
    match message {
        ShardMessage::Probe { .. } | ShardMessage::ProbeResponse { .. } => "probe",
        ShardMessage::Replicate { purpose: Purpose::Write, .. } => "write",
        ShardMessage::Replicate { purpose: Purpose::Hint { .. }, .. } => "hint",
        ShardMessage::Replicate { purpose: Purpose::Repair, .. } => "repair",
        ShardMessage::Replicated { .. } => "acknowledged",
        ShardMessage::Read { kind: ReadKind::State, .. } => "read state",
        ShardMessage::Read { kind: ReadKind::Digest, .. } => "read digest",
        ShardMessage::ReadResponse { response: ReadResponse::State(_), .. } => "state",
        ShardMessage::ReadResponse { response: ReadResponse::Digest(_), .. } => "digest",
        ShardMessage::ReadResponse { .. } => "can't tell",
        ShardMessage::ForwardPut { .. } | ShardMessage::ForwardStrong { .. } => "forward",
        ShardMessage::PutResponse { .. } | ShardMessage::StrongResponse { .. } => {
            "forward answered"
        }
        ShardMessage::Keys { .. } | ShardMessage::KeysResponse { .. } => "keys",
        ShardMessage::Changes { .. } | ShardMessage::ChangesResponse { .. } => "changes",
        ShardMessage::List { .. } | ShardMessage::ListResponse { .. } => "listing",
        ShardMessage::Exchange { .. } | ShardMessage::ExchangeResponse { .. } => "exchange",
        ShardMessage::Collect { .. } | ShardMessage::CollectResponse { .. } => "collection",
        ShardMessage::Paxos { .. } => "question",
        ShardMessage::PaxosResponse { .. } => "answer",
    }
}

/// The allowed cost of a request. Counts must match exactly, since fewer would mean a different protocol;
/// bytes and allocations are upper bounds.
#[derive(Debug)]
pub(crate) struct Bounds {
    pub(crate) messages: &'static [(&'static str, u64)],
    pub(crate) max_message_bytes: u64,
    pub(crate) batches: u64,
    pub(crate) write_ops: u64,
    pub(crate) max_written_bytes: u64,
    pub(crate) lookups: u64,
    pub(crate) timers: u64,
    /// Applies to the median request.
    pub(crate) max_step_allocations: u64,
    pub(crate) max_codec_allocations: u64,
}

impl Bounds {
    /// Asserts that requests of one kind stay within these bounds. `label` appears in failure messages, to
    /// show where the bounds are defined.
    #[track_caller]
    pub(crate) fn check(&self, label: &str, requests: &[Counts]) {
        for counts in requests {
            self.check_one(label, counts);
        }
        // Collections grow occasionally, so a few requests allocate more. Use the median.
        let mut allocations: Vec<u64> =
            requests.iter().map(|counts| counts.step_allocations).collect();
        allocations.sort_unstable();
        let (median, max) = (allocations[allocations.len() / 2], self.max_step_allocations);
        assert!(median <= max, "{label}: {median} step allocations in the median, {max} at most");
    }

    #[track_caller]
    fn check_one(&self, label: &str, counts: &Counts) {
        let messages: Vec<(&str, u64)> =
            counts.messages.iter().map(|(kind, count)| (*kind, *count)).collect();
        assert_eq!(messages, self.messages, "{label}: messages between nodes");
        let exact = [
            ("batches", counts.batches, self.batches),
            ("write operations", counts.write_ops, self.write_ops),
            ("look-ups in the store", counts.lookups, self.lookups),
            ("timers", counts.timers, self.timers),
        ];
        for (name, actual, bound) in exact {
            assert_eq!(actual, bound, "{label}: {name}, in all: {counts:?}");
        }
        let upper_bounds = [
            ("bytes of messages", counts.message_bytes, self.max_message_bytes),
            ("bytes written", counts.written_bytes, self.max_written_bytes),
            ("allocations of the codec", counts.codec_allocations, self.max_codec_allocations),
        ];
        for (name, actual, max) in upper_bounds {
            assert!(actual <= max, "{label}: {actual} {name}, {max} at most, in all: {counts:?}");
        }
    }
}
