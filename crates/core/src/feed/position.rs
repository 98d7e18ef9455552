//! All that a reader needs to continue on another node, as the bytes that its client keeps.
//!
//! ```text
//! position = format, generation (only in format 2), ring version, removed, lost, number of nodes, nodes, scan, checksum (4 bytes)
//! node     = id (8 bytes), coverage, start + 1 or 0 without an offset, microseconds
//! scan     = written since, skips deleted, partition + 1 or 0, reached, one bit for each due partition
//! reached  = length, token reached in that partition (16 bytes), 0 0, count, count × checkpoint
//! checkpoint = place among the nodes, shard (1 byte), start, microseconds, time
//! ```
//!
//! Without checkpoints, `reached` ends after the token, if there is one. Nodes that know no checkpoints list from all of
//! `reached`. That is the same as from its token, since in the key of an object a length above 0 follows the token.
//!
//! The checksum also covers the cluster, the bucket and the prefix. It finds mistakes: a forged position can only make its
//! own client miss changes.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::Watched;
use crate::identity::{ClusterId, NodeId};
use crate::object::Generation;
use crate::object::fields::{DecodeError, Reader, put_bytes, put_number};
use crate::protocol::changes::{Checkpoint, Offset};
use crate::protocol::request::ListPosition;
use crate::ring::RingVersion;
use crate::time::WallTime;
use crate::token::Partition;

const FORMAT: u8 = 1;

/// The format for a bucket that was dropped before.
const LATER_FORMAT: u8 = 2;

const TOKEN_BYTES: usize = 16;
/// Where the checkpoints begin in `reached`.
const CHECKPOINTS_AT: usize = TOKEN_BYTES + 2;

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
    pub(super) removed: u64,
    pub(super) lost: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodePosition {
    pub(super) id: NodeId,
    pub(super) offset: Option<Offset>,
    pub(super) coverage: Coverage,
    /// With the shard whose log has it.
    pub(super) checkpoint: Option<(u8, Checkpoint)>,
}

/// How much the reader has of a node's log, since all logs were last known to be whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    Whole,
    /// It has not followed the node all that time.
    Partial,
    /// It has missed a part in which tombstones may have been collected.
    Gap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ScanPosition {
    /// Objects that were last written before this time are left out.
    pub(super) written_since: WallTime,
    /// Whether tombstones are left out, since the logs have every deletion of what the client has got.
    pub(super) skips_deleted: bool,
    /// The partition that is being listed, and how far.
    pub(super) current: Option<(Partition, ListPosition)>,
    pub(super) due: BTreeSet<Partition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a position of this feed: send it unchanged, with the same bucket and prefix, to the cluster that it came from"
)]
pub struct InvalidPosition;

impl Position {
    pub fn encode(&self, cluster: ClusterId, watched: &Watched) -> Bytes {
        let Self { ring, generation, logs, scan } = self;
        let mut out = BytesMut::new();
        if *generation == Generation::FIRST {
            out.put_u8(FORMAT);
        } else {
            out.put_u8(LATER_FORMAT);
            put_number(&mut out, generation.0);
        }
        for number in [ring.0, logs.removed, logs.lost, logs.nodes.len() as u64] {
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
        put_number(&mut out, scan.current.as_ref().map_or(0, |(it, _)| u64::from(it.get()) + 1));
        // The rest is the name of a key, which may be long and which the client may have no right to see.
        let token = scan.current.as_ref().and_then(|(_, after)| after.0.get(..TOKEN_BYTES));
        let mut reached = BytesMut::from(token.unwrap_or_default());
        logs.put_checkpoints(&mut reached);
        put_bytes(&mut out, &reached);
        let mut due = vec![0; scan.due.last().map_or(0, |last| last.index() / 8 + 1)];
        scan.due.iter().for_each(|it| due[it.index() / 8] |= 1 << (it.index() % 8));
        out.put_slice(&due);
        out.put_slice(&checksum(&out, cluster, watched));
        out.freeze()
    }

    pub fn decode(
        bytes: &[u8],
        cluster: ClusterId,
        watched: &Watched,
    ) -> Result<Self, InvalidPosition> {
        match bytes.split_last_chunk() {
            Some((all @ [format @ (FORMAT | LATER_FORMAT), rest @ ..], sum))
                if *sum == checksum(all, cluster, watched) =>
            {
                Self::read(*format, Reader::new(Bytes::copy_from_slice(rest)))
                    .map_err(|_| InvalidPosition)
            }
            _ => Err(InvalidPosition),
        }
    }

    fn read(format: u8, mut bytes: Reader) -> Result<Self, DecodeError> {
        let generation = Generation(if format == LATER_FORMAT { bytes.number()? } else { 0 });
        let ring = RingVersion(bytes.number()?);
        let mut count = || bytes.number().map(|count| count.min(u32::MAX.into()));
        let mut logs = LogsPosition { removed: count()?, lost: count()?, nodes: Vec::new() };
        for _ in 0..count()? {
            let id = NodeId::new(bytes.fixed()?);
            let coverage = match bytes.byte()? {
                0 => Coverage::Whole,
                1 => Coverage::Partial,
                _ => Coverage::Gap,
            };
            let (boot, micros) = (bytes.number()?.checked_sub(1), bytes.number()?);
            let offset = boot.map(|boot| Offset { boot, micros });
            logs.nodes.push(NodePosition { id, offset, coverage, checkpoint: None });
        }
        let (written_since, skips_deleted) =
            (WallTime::from_millis(bytes.number()?), bytes.byte()? == 1);
        let (partition, mut reached) = (bytes.number()?.checked_sub(1), bytes.bytes()?);
        if reached.len() > CHECKPOINTS_AT {
            logs.take_checkpoints(Reader::new(reached.slice(CHECKPOINTS_AT..)))?;
        }
        reached.truncate(TOKEN_BYTES);
        let after = ListPosition(reached);
        let current = partition.map(|partition| (Partition::new(partition as u32), after));
        let bits = bytes.rest();
        let due = (0..bits.len() * 8).filter(|at| bits[at / 8] >> (at % 8) & 1 == 1);
        let due = due.map(|at| Partition::new(at as u32)).collect();
        Ok(Self {
            ring,
            generation,
            logs,
            scan: ScanPosition { written_since, skips_deleted, current, due },
        })
    }
}

impl LogsPosition {
    /// Appends the checkpoints to a token. A missing token becomes the lowest.
    fn put_checkpoints(&self, reached: &mut BytesMut) {
        let checkpoints =
            (0..).zip(&self.nodes).filter_map(|(place, node)| Some((place, node.checkpoint?)));
        let checkpoints: Vec<_> = checkpoints.collect();
        if checkpoints.is_empty() {
            return;
        }
        reached.resize(CHECKPOINTS_AT, 0);
        put_number(reached, checkpoints.len() as u64);
        for (place, (shard, Checkpoint { offset, written })) in checkpoints {
            put_number(reached, place);
            reached.put_u8(shard);
            for number in [offset.boot, offset.micros, written.as_millis()] {
                put_number(reached, number);
            }
        }
    }

    fn take_checkpoints(&mut self, mut bytes: Reader) -> Result<(), DecodeError> {
        for _ in 0..bytes.number()? {
            let place = usize::try_from(bytes.number()?).ok();
            let node = place.and_then(|place| self.nodes.get_mut(place));
            let node = node.ok_or(DecodeError::NotCanonical("a checkpoint of no node"))?;
            let shard = bytes.byte()?;
            let offset = Offset { boot: bytes.number()?, micros: bytes.number()? };
            let written = WallTime::from_millis(bytes.number()?);
            node.checkpoint = Some((shard, Checkpoint { offset, written }));
        }
        Ok(())
    }
}

fn checksum(position: &[u8], cluster: ClusterId, watched: &Watched) -> [u8; 4] {
    let mut all = BytesMut::new();
    all.put_u128(cluster.get());
    for part in [watched.bucket.as_bytes(), &watched.prefix, position] {
        put_bytes(&mut all, part);
    }
    (xxh3_64(&all) as u32).to_be_bytes()
}
