//! Change log requests and their pages.

use bytes::Bytes;
use stator_core::identity::NodeId;
use stator_core::object::Key;
use stator_core::protocol::changes::{
    ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Fingerprint, Offset,
};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::time::WallTime;

use super::field::{bucket, byte, partition, positive_byte, required};
use super::generated::peer::{
    Changes, ChangesResponseMessage, CheckpointMessage, Entry, OffsetMessage, Page,
};
use crate::error::WireError;

impl From<Checkpoint> for CheckpointMessage {
    fn from(Checkpoint { offset, written_at }: Checkpoint) -> Self {
        Self { boot: offset.boot, micros: offset.micros, written_at: written_at.as_millis() }
    }
}

impl From<CheckpointMessage> for Checkpoint {
    fn from(CheckpointMessage { boot, micros, written_at }: CheckpointMessage) -> Self {
        Self { offset: Offset { boot, micros }, written_at: WallTime::from_millis(written_at) }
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
    pub(super) fn new(request: RequestId, body: &ChangesRequest) -> Self {
        Self {
            request: request.to_bits(),
            node: body.node.get(),
            shard: body.shard.into(),
            bucket: body.bucket.as_bytes().clone(),
            prefix: body.prefix.clone(),
            after: body.after.map(Into::into),
            may_resume: body.may_resume,
            checkpoint: body.checkpoint.map(Into::into),
        }
    }
}

impl TryFrom<Changes> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Changes) -> Result<Self, WireError> {
        let body = ChangesRequest {
            node: NodeId::new(message.node),
            shard: byte("changes.shard", message.shard)?,
            // Copy the name, since the log retains it and would otherwise pin the whole frame.
            bucket: bucket("changes.bucket", Bytes::copy_from_slice(&message.bucket))?,
            prefix: message.prefix,
            after: message.after.map(Into::into),
            checkpoint: message.checkpoint.map(Into::into),
            may_resume: message.may_resume,
        };
        Ok(Self::Changes { request: RequestId::from_bits(message.request), body: Box::new(body) })
    }
}

impl ChangesResponseMessage {
    pub(super) fn new(request: RequestId, page: Option<&ChangesPage>) -> Self {
        let encode_entry = |entry: &ChangeEntry| Entry {
            offset: Some(entry.offset.into()),
            key: entry.key.as_bytes().clone(),
            fingerprint: entry.fingerprint.0,
            is_current: entry.is_current,
            members: entry.members.clone().unwrap_or_default(),
            only_members: entry.members.is_some(),
        };
        let page = page.map(|page| Page {
            shards: page.shards.into(),
            entries: page.entries.iter().map(encode_entry).collect(),
            partitions: page.partitions.iter().map(|partition| partition.get()).collect(),
            end_offset: Some(page.end_offset.into()),
            has_more: page.has_more,
            may_miss_deletions: page.may_miss_deletions,
            checkpoint: page.checkpoint.map(Into::into),
            is_rolled_back: page.is_rolled_back,
        });
        Self { request: request.to_bits(), page }
    }
}

impl TryFrom<ChangesResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: ChangesResponseMessage) -> Result<Self, WireError> {
        let page = message.page.map(page).transpose()?;
        Ok(Self::ChangesResponse {
            request: RequestId::from_bits(message.request),
            page: page.map(Box::new),
        })
    }
}

fn page(page: Page) -> Result<ChangesPage, WireError> {
    let partitions =
        page.partitions.into_iter().map(|index| partition("changes_page.partitions", index));
    Ok(ChangesPage {
        shards: positive_byte("changes_page.shards", page.shards)?,
        entries: page.entries.into_iter().map(entry).collect::<Result<_, _>>()?,
        partitions: partitions.collect::<Result<_, _>>()?,
        end_offset: required("changes_page.end_offset", page.end_offset)?.into(),
        has_more: page.has_more,
        may_miss_deletions: page.may_miss_deletions,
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
        members: entry.only_members.then_some(entry.members),
    })
}
