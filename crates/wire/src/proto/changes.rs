//! Requests for pages of change logs, and the pages.

use bytes::Bytes;
use prost::Message;
use stator_core::identity::NodeId;
use stator_core::object::Key;
use stator_core::protocol::changes::{
    ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Fingerprint, Offset,
};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::time::WallTime;

use super::field::{bucket, byte, partition, positive_byte, required};
use crate::error::WireError;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Changes {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(fixed64, tag = "2")]
    node: u64,
    #[prost(uint32, tag = "3")]
    shard: u32,
    #[prost(bytes = "bytes", tag = "4")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    prefix: Bytes,
    #[prost(message, optional, tag = "6")]
    after: Option<OffsetMessage>,
    #[prost(bool, tag = "7")]
    may_resume: bool,
    #[prost(message, optional, tag = "8")]
    checkpoint: Option<CheckpointMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ChangesAnswered {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(message, optional, tag = "2")]
    page: Option<Page>,
}

#[derive(Clone, PartialEq, Message)]
struct Page {
    #[prost(uint32, tag = "1")]
    shards: u32,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
    #[prost(uint32, repeated, tag = "3")]
    partitions: Vec<u32>,
    #[prost(message, optional, tag = "4")]
    reached: Option<OffsetMessage>,
    #[prost(bool, tag = "5")]
    has_more: bool,
    #[prost(bool, tag = "6")]
    may_lack_deletions: bool,
    #[prost(message, optional, tag = "7")]
    checkpoint: Option<CheckpointMessage>,
    #[prost(bool, tag = "8")]
    is_rolled_back: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(message, optional, tag = "1")]
    offset: Option<OffsetMessage>,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(fixed64, tag = "3")]
    fingerprint: u64,
    #[prost(bool, tag = "4")]
    is_current: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct OffsetMessage {
    #[prost(uint64, tag = "1")]
    boot: u64,
    #[prost(uint64, tag = "2")]
    micros: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct CheckpointMessage {
    #[prost(uint64, tag = "1")]
    boot: u64,
    #[prost(uint64, tag = "2")]
    micros: u64,
    /// Milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    written: u64,
}

impl From<Checkpoint> for CheckpointMessage {
    fn from(Checkpoint { offset, written }: Checkpoint) -> Self {
        Self { boot: offset.boot, micros: offset.micros, written: written.as_millis() }
    }
}

impl From<CheckpointMessage> for Checkpoint {
    fn from(CheckpointMessage { boot, micros, written }: CheckpointMessage) -> Self {
        Self { offset: Offset { boot, micros }, written: WallTime::from_millis(written) }
    }
}

impl From<Offset> for OffsetMessage {
    fn from(Offset { boot, micros }: Offset) -> Self {
        Self { boot, micros }
    }
}

impl From<OffsetMessage> for Offset {
    fn from(OffsetMessage { boot, micros }: OffsetMessage) -> Self {
        Self { boot, micros }
    }
}

impl Changes {
    pub(super) fn of(request: RequestId, asked: &ChangesRequest) -> Self {
        Self {
            request: request.to_bits(),
            node: asked.node.get(),
            shard: asked.shard.into(),
            bucket: asked.bucket.as_bytes().clone(),
            prefix: asked.prefix.clone(),
            after: asked.after.map(Into::into),
            may_resume: asked.may_resume,
            checkpoint: asked.checkpoint.map(Into::into),
        }
    }
}

impl TryFrom<Changes> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Changes) -> Result<Self, WireError> {
        let asked = ChangesRequest {
            node: NodeId::new(message.node),
            shard: byte("changes.shard", message.shard)?,
            // A log keeps the name, which must not keep the whole frame.
            bucket: bucket("changes.bucket", Bytes::copy_from_slice(&message.bucket))?,
            prefix: message.prefix,
            after: message.after.map(Into::into),
            checkpoint: message.checkpoint.map(Into::into),
            may_resume: message.may_resume,
        };
        Ok(Self::Changes { request: RequestId::from_bits(message.request), asked })
    }
}

impl ChangesAnswered {
    pub(super) fn of(request: RequestId, page: Option<&ChangesPage>) -> Self {
        let entry = |entry: &ChangeEntry| Entry {
            offset: Some(entry.offset.into()),
            key: entry.key.as_bytes().clone(),
            fingerprint: entry.fingerprint.0,
            is_current: entry.is_current,
        };
        let page = page.map(|page| Page {
            shards: page.shards.into(),
            entries: page.entries.iter().map(entry).collect(),
            partitions: page.partitions.iter().map(|partition| partition.get()).collect(),
            reached: Some(page.reached.into()),
            has_more: page.has_more,
            may_lack_deletions: page.may_lack_deletions,
            checkpoint: page.checkpoint.map(Into::into),
            is_rolled_back: page.is_rolled_back,
        });
        Self { request: request.to_bits(), page }
    }
}

impl TryFrom<ChangesAnswered> for ShardMessage {
    type Error = WireError;

    fn try_from(message: ChangesAnswered) -> Result<Self, WireError> {
        let page = message.page.map(page).transpose()?;
        Ok(Self::ChangesAnswered { request: RequestId::from_bits(message.request), page })
    }
}

fn page(page: Page) -> Result<ChangesPage, WireError> {
    let partitions = page.partitions.into_iter().map(|it| partition("changes_page.partitions", it));
    Ok(ChangesPage {
        shards: positive_byte("changes_page.shards", page.shards)?,
        entries: page.entries.into_iter().map(entry).collect::<Result<_, _>>()?,
        partitions: partitions.collect::<Result<_, _>>()?,
        reached: required("changes_page.reached", page.reached)?.into(),
        has_more: page.has_more,
        may_lack_deletions: page.may_lack_deletions,
        checkpoint: page.checkpoint.map(Into::into),
        is_rolled_back: page.is_rolled_back,
    })
}

fn entry(entry: Entry) -> Result<ChangeEntry, WireError> {
    let field = "change_entry.key";
    Ok(ChangeEntry {
        offset: required("change_entry.offset", entry.offset)?.into(),
        key: Key::new(entry.key).map_err(|source| WireError::Name { field, source })?,
        fingerprint: Fingerprint(entry.fingerprint),
        is_current: entry.is_current,
    })
}
