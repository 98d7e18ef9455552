//! Requests that one shard passes to another, and their results.

use bytes::Bytes;
use prost::Message;
use stator_core::object::context::SealedContext;
use stator_core::object::{ObjectState, Versions};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{
    Answered, ListEntry, ListPage, ListPosition, ListRequest, MembersOf, Precedence, PutReply,
    PutRequest,
};

use super::field::{bucket, byte, from_object_key, key, object_key, partition, required, within};
use super::object::ContentMessage;
use super::quorum::QuorumMessage;
use crate::error::WireError;

#[derive(Clone, PartialEq, Message)]
pub(super) struct PutRequestMessage {
    #[prost(bytes = "bytes", tag = "1")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "3")]
    context: Option<Bytes>,
    #[prost(message, optional, tag = "4")]
    value: Option<ContentMessage>,
    #[prost(message, optional, tag = "5")]
    quorum: Option<QuorumMessage>,
    /// If absent, as from a node that does not know this field, the precedence is `Newest`.
    #[prost(bool, tag = "6")]
    is_above_seen: bool,
}

impl From<&PutRequest> for PutRequestMessage {
    fn from(asked: &PutRequest) -> Self {
        let (bucket, key) = from_object_key(&asked.key);
        Self {
            bucket,
            key,
            context: asked.context.as_ref().map(|sealed| sealed.0.clone()),
            value: Some((&asked.value).into()),
            quorum: Some((&asked.quorum).into()),
            is_above_seen: asked.precedence == Precedence::AboveSeen,
        }
    }
}

impl TryFrom<PutRequestMessage> for PutRequest {
    type Error = WireError;

    fn try_from(asked: PutRequestMessage) -> Result<Self, WireError> {
        Ok(Self {
            key: object_key("put_order.key", (asked.bucket, asked.key))?,
            context: asked.context.map(SealedContext),
            value: required("put_order.value", asked.value)?.try_into()?,
            quorum: required("put_order.quorum", asked.quorum)?.try_into()?,
            precedence: if asked.is_above_seen {
                Precedence::AboveSeen
            } else {
                Precedence::Newest
            },
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PutReplyMessage {
    #[prost(bytes = "bytes", tag = "1")]
    context: Bytes,
    #[prost(message, optional, tag = "2")]
    answered: Option<AnsweredMessage>,
    #[prost(uint32, tag = "3")]
    values: u32,
    #[prost(uint32, tag = "4")]
    deletions: u32,
    #[prost(bytes = "bytes", optional, tag = "5")]
    row: Option<Bytes>,
}

impl From<&PutReply> for PutReplyMessage {
    fn from(reply: &PutReply) -> Self {
        let Versions { values, deletions } = reply.versions.unwrap_or_default();
        let answered = Some((&reply.answered).into());
        Self {
            context: reply.context.0.clone(),
            answered,
            values,
            deletions,
            row: reply.row.clone(),
        }
    }
}

impl TryFrom<PutReplyMessage> for PutReply {
    type Error = WireError;

    fn try_from(reply: PutReplyMessage) -> Result<Self, WireError> {
        let answered = required("put_reply.answered", reply.answered)?.try_into()?;
        let versions = Versions { values: reply.values, deletions: reply.deletions }.several();
        Ok(Self { context: SealedContext(reply.context), answered, versions, row: reply.row })
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct AnsweredMessage {
    #[prost(uint32, tag = "1")]
    primaries: u32,
    #[prost(uint32, tag = "2")]
    fallbacks: u32,
    #[prost(uint32, tag = "3")]
    durable: u32,
    #[prost(uint32, tag = "4")]
    wanted: u32,
    #[prost(uint32, tag = "5")]
    existing: u32,
}

impl From<&Answered> for AnsweredMessage {
    fn from(answered: &Answered) -> Self {
        Self {
            primaries: answered.primaries.into(),
            fallbacks: answered.fallbacks.into(),
            durable: answered.durable.into(),
            wanted: answered.wanted.into(),
            existing: answered.existing.into(),
        }
    }
}

impl TryFrom<AnsweredMessage> for Answered {
    type Error = WireError;

    fn try_from(message: AnsweredMessage) -> Result<Self, WireError> {
        let primaries = byte("answered.primaries", message.primaries)?;
        // The two are added when they are displayed, so their sum must fit too.
        let rest = u32::from(u8::MAX - primaries);
        Ok(Self {
            primaries,
            fallbacks: within("answered.fallbacks", message.fallbacks, 0, rest)? as u8,
            durable: byte("answered.durable", message.durable)?,
            wanted: byte("answered.wanted", message.wanted)?,
            existing: byte("answered.existing", message.existing)?,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListRequestMessage {
    #[prost(bytes = "bytes", tag = "1")]
    bucket: Bytes,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    after: Option<Bytes>,
    #[prost(uint32, tag = "4")]
    limit: u32,
    #[prost(message, optional, tag = "5")]
    quorum: Option<QuorumMessage>,
    /// The key of the object whose members are listed, and the round at which to read them.
    #[prost(bytes = "bytes", optional, tag = "6")]
    members: Option<Bytes>,
    #[prost(uint64, tag = "7")]
    round: u64,
}

impl From<&ListRequest> for ListRequestMessage {
    fn from(asked: &ListRequest) -> Self {
        Self {
            bucket: asked.bucket.as_bytes().clone(),
            partition: asked.partition.get(),
            after: asked.after.as_ref().map(|position| position.0.clone()),
            limit: asked.limit,
            members: asked.members.as_ref().map(|members| members.key.as_bytes().clone()),
            round: asked.members.as_ref().map_or(0, |members| members.round.0),
            quorum: Some((&asked.quorum).into()),
        }
    }
}

impl TryFrom<ListRequestMessage> for ListRequest {
    type Error = WireError;

    fn try_from(asked: ListRequestMessage) -> Result<Self, WireError> {
        let of = asked.members.map(|name| key("list_order.members", name)).transpose()?;
        Ok(Self {
            members: of.map(|key| MembersOf { key, round: CollectRound(asked.round) }),
            bucket: bucket("list_order.bucket", asked.bucket)?,
            partition: partition("list_order.partition", asked.partition)?,
            after: asked.after.map(ListPosition),
            limit: within("list_order.limit", asked.limit, 1, u32::MAX)?,
            quorum: required("list_order.quorum", asked.quorum)?.try_into()?,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListPageMessage {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<ListEntryMessage>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    next: Option<Bytes>,
    #[prost(uint64, tag = "3")]
    round: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ListEntryMessage {
    #[prost(bytes = "bytes", tag = "1")]
    position: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    /// An object state in its canonical encoding.
    #[prost(bytes = "bytes", tag = "4")]
    outline: Bytes,
    /// The size of the whole state.
    #[prost(uint64, tag = "5")]
    bytes: u64,
    #[prost(bool, tag = "6")]
    is_emptied: bool,
}

impl From<&ListPage> for ListPageMessage {
    fn from(page: &ListPage) -> Self {
        Self {
            entries: page.entries.iter().map(ListEntryMessage::from).collect(),
            next: page.next.as_ref().map(|position| position.0.clone()),
            round: page.round.0,
        }
    }
}

impl TryFrom<ListPageMessage> for ListPage {
    type Error = WireError;

    fn try_from(page: ListPageMessage) -> Result<Self, WireError> {
        let entries =
            page.entries.into_iter().map(ListEntry::try_from).collect::<Result<_, _>>()?;
        Ok(Self { entries, next: page.next.map(ListPosition), round: CollectRound(page.round) })
    }
}

impl From<&ListEntry> for ListEntryMessage {
    fn from(entry: &ListEntry) -> Self {
        let (bucket, key) = from_object_key(&entry.key);
        let (position, outline) = (entry.position.0.clone(), entry.outline.encode());
        Self { position, bucket, key, outline, bytes: entry.bytes, is_emptied: entry.is_emptied }
    }
}

impl TryFrom<ListEntryMessage> for ListEntry {
    type Error = WireError;

    fn try_from(entry: ListEntryMessage) -> Result<Self, WireError> {
        let state = ObjectState::decode(&entry.outline);
        Ok(Self {
            position: ListPosition(entry.position),
            key: object_key("list_entry.key", (entry.bucket, entry.key))?,
            outline: state
                .map_err(|source| WireError::State { field: "list_entry.outline", source })?,
            bytes: entry.bytes,
            is_emptied: entry.is_emptied,
        })
    }
}
