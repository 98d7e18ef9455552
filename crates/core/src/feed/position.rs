//! The state that a reader needs to resume on any node, encoded as bytes for the client to keep.
//!
//! ```text
//! position = format, generation (only in format 2), ring version, removed, lost, number of nodes, nodes, scan, checksum (4 bytes)
//! node     = id (8 bytes), coverage, start + 1 or 0 without an offset, microseconds
//! scan     = written since, skips deleted, partition + 1 or 0, reached, one bit for each due partition
//! reached  = length, token reached in that partition (16 bytes), 0 0, count, count × checkpoint, replicas
//! checkpoint = node index, shard (1 byte), start, microseconds, time
//! ```
//!
//! Without checkpoints and replicas, `reached` ends after the token, if there is one. Older nodes without checkpoint
//! support resume the listing from the whole of `reached`. That is equivalent to resuming from its token,
//! because in an object's key the token is followed by a nonzero length.
//!
//! The checksum also covers the cluster, the bucket and the prefix. It only guards against mistakes: a forged
//! position can only make its own client miss changes.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::FeedSpec;
use crate::identity::{ClusterId, NodeId};
use crate::object::Generation;
use crate::object::fields::{DecodeError, Reader, put_bytes, put_number};
use crate::protocol::changes::{Checkpoint, Offset};
use crate::protocol::request::ListPosition;
use crate::ring::RingVersion;
use crate::time::WallTime;
use crate::token::Partition;

const FORMAT: u8 = 1;

/// The format used once the bucket has been dropped at least once.
const FORMAT_WITH_GENERATION: u8 = 2;

const TOKEN_BYTES: usize = 16;
/// Where the checkpoints begin in `reached`.
const CHECKPOINTS_OFFSET: usize = TOKEN_BYTES + 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub(super) ring: RingVersion,
    pub(super) generation: Generation,
    pub(super) logs: LogsPosition,
    pub(super) scan: ScanPosition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogsPosition {
    pub(super) nodes: Vec<NodePosition>,
    pub(super) removed_nodes: u64,
    pub(super) lost_logs: u64,
    /// The lowest replica count since all logs were last read to the end; 0 if unknown.
    pub(super) replicas: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodePosition {
    pub(super) id: NodeId,
    pub(super) offset: Option<Offset>,
    pub(super) coverage: Coverage,
    /// A checkpoint, and the shard whose log it belongs to.
    pub(super) checkpoint: Option<(u8, Checkpoint)>,
}

/// How much of a node's log the reader has seen, since coverage was last complete for all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    Complete,
    /// The reader has not followed the node for the whole period.
    Partial,
    /// The reader has missed a range in which tombstones may have been collected.
    Gap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ScanPosition {
    /// Objects that were last written before this time are left out.
    pub(super) written_since: WallTime,
    /// Whether to skip tombstones, because the logs cover every deletion of a key that the client has
    /// received.
    pub(super) skips_deleted: bool,
    /// The partition being listed, and the position within it.
    pub(super) current: Option<(Partition, ListPosition)>,
    pub(super) pending: BTreeSet<Partition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a position of this feed: send it unchanged, with the same bucket and prefix, to the cluster that it came from"
)]
pub struct InvalidPosition;

impl Position {
    pub fn encode(&self, cluster: ClusterId, spec: &FeedSpec) -> Bytes {
        let Self { ring, generation, logs, scan } = self;
        let mut out = BytesMut::new();
        if *generation == Generation::FIRST {
            out.put_u8(FORMAT);
        } else {
            out.put_u8(FORMAT_WITH_GENERATION);
            put_number(&mut out, generation.0);
        }
        for number in [ring.0, logs.removed_nodes, logs.lost_logs, logs.nodes.len() as u64] {
            put_number(&mut out, number);
        }
        for NodePosition { id, offset, coverage, .. } in &logs.nodes {
            out.put_u64(id.get());
            out.put_u8(*coverage as u8);
            put_number(&mut out, offset.map_or(0, |offset| offset.boot.saturating_add(1)));
            put_number(&mut out, offset.map_or(0, |offset| offset.micros));
        }
        put_number(&mut out, scan.written_since.as_millis());
        out.put_u8(scan.skips_deleted.into());
        put_number(
            &mut out,
            scan.current.as_ref().map_or(0, |(partition, _)| u64::from(partition.get()) + 1),
        );
        // Keep only the token. The rest is a key name, which may be long, and which the client may not be
        // permitted to see.
        let token = scan.current.as_ref().and_then(|(_, after)| after.0.get(..TOKEN_BYTES));
        let mut reached = BytesMut::from(token.unwrap_or_default());
        logs.put_checkpoints(&mut reached);
        put_bytes(&mut out, &reached);
        let mut bitmap = vec![0; scan.pending.last().map_or(0, |last| last.index() / 8 + 1)];
        scan.pending
            .iter()
            .for_each(|partition| bitmap[partition.index() / 8] |= 1 << (partition.index() % 8));
        out.put_slice(&bitmap);
        out.put_slice(&checksum(&out, cluster, spec));
        out.freeze()
    }

    pub fn decode(
        bytes: &[u8],
        cluster: ClusterId,
        spec: &FeedSpec,
    ) -> Result<Self, InvalidPosition> {
        match bytes.split_last_chunk() {
            Some((body @ [format @ (FORMAT | FORMAT_WITH_GENERATION), rest @ ..], expected))
                if *expected == checksum(body, cluster, spec) =>
            {
                Self::read(*format, Reader::new(Bytes::copy_from_slice(rest)))
                    .map_err(|_| InvalidPosition)
            }
            _ => Err(InvalidPosition),
        }
    }

    fn read(format: u8, mut reader: Reader) -> Result<Self, DecodeError> {
        let generation =
            Generation(if format == FORMAT_WITH_GENERATION { reader.number()? } else { 0 });
        let ring = RingVersion(reader.number()?);
        let mut count = || reader.number().map(|count| count.min(u32::MAX.into()));
        let mut logs = LogsPosition {
            removed_nodes: count()?,
            lost_logs: count()?,
            nodes: Vec::new(),
            replicas: 0,
        };
        for _ in 0..count()? {
            let id = NodeId::new(reader.fixed_u64()?);
            let coverage = match reader.byte()? {
                0 => Coverage::Complete,
                1 => Coverage::Partial,
                _ => Coverage::Gap,
            };
            let (boot, micros) = (reader.number()?.checked_sub(1), reader.number()?);
            let offset = boot.map(|boot| Offset { boot, micros });
            logs.nodes.push(NodePosition { id, offset, coverage, checkpoint: None });
        }
        let (written_since, skips_deleted) =
            (WallTime::from_millis(reader.number()?), reader.byte()? == 1);
        let (partition, mut reached) = (reader.number()?.checked_sub(1), reader.bytes()?);
        if reached.len() > CHECKPOINTS_OFFSET {
            logs.read_checkpoints(Reader::new(reached.slice(CHECKPOINTS_OFFSET..)))?;
        }
        reached.truncate(TOKEN_BYTES);
        let after = ListPosition(reached);
        let current = partition.map(|partition| (Partition::new(partition as u32), after));
        let bits = reader.rest();
        let pending = (0..bits.len() * 8).filter(|index| bits[index / 8] >> (index % 8) & 1 == 1);
        let pending = pending.map(|index| Partition::new(index as u32)).collect();
        Ok(Self {
            ring,
            generation,
            logs,
            scan: ScanPosition { written_since, skips_deleted, current, pending },
        })
    }
}

impl LogsPosition {
    /// Appends the checkpoints to the token in `reached`. A missing token is written as zeros, the lowest
    /// token.
    fn put_checkpoints(&self, reached: &mut BytesMut) {
        let checkpoints =
            (0..).zip(&self.nodes).filter_map(|(index, node)| Some((index, node.checkpoint?)));
        let checkpoints: Vec<_> = checkpoints.collect();
        if checkpoints.is_empty() && self.replicas == 0 {
            return;
        }
        reached.resize(CHECKPOINTS_OFFSET, 0);
        put_number(reached, checkpoints.len() as u64);
        for (index, (shard, Checkpoint { offset, written_at })) in checkpoints {
            put_number(reached, index);
            reached.put_u8(shard);
            for number in [offset.boot, offset.micros, written_at.as_millis()] {
                put_number(reached, number);
            }
        }
        reached.put_u8(self.replicas);
    }

    fn read_checkpoints(&mut self, mut reader: Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.number()? {
            let index = usize::try_from(reader.number()?).ok();
            let node = index.and_then(|index| self.nodes.get_mut(index));
            let node = node.ok_or(DecodeError::NotCanonical("a checkpoint for an unknown node"))?;
            let shard = reader.byte()?;
            let offset = Offset { boot: reader.number()?, micros: reader.number()? };
            let written_at = WallTime::from_millis(reader.number()?);
            node.checkpoint = Some((shard, Checkpoint { offset, written_at }));
        }
        // Older nodes neither write nor read this byte.
        self.replicas = reader.byte().unwrap_or_default();
        Ok(())
    }
}

fn checksum(position: &[u8], cluster: ClusterId, spec: &FeedSpec) -> [u8; 4] {
    let mut input = BytesMut::new();
    input.put_u128(cluster.get());
    for part in [spec.bucket.as_bytes(), &spec.prefix, position] {
        put_bytes(&mut input, part);
    }
    (xxh3_64(&input) as u32).to_be_bytes()
}
