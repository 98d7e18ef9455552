//! Protobuf encodings that mirror the core's message types field by field.
//!
//! The `.proto` files in `crates/wire/schema` declare the messages, and the modules here convert them.
//! Invariant: encoding never fails, and decoding gives either a value that the core's own constructors
//! accept or a [`WireError`] that names the field.
//!
//! Versions may be mixed during a rolling upgrade. New fields may be added, and versions that don't know
//! them skip them. Field numbers are never reused. If the receiver does not know the kind of a message,
//! it gets [`WireError::UnknownKind`] and ignores the message. Keys, states and values are not copied:
//! they share the bytes of their frame.
//!
//! Lists grow as their entries are decoded, never by a declared length. In the worst case a two-byte entry
//! takes about 200 bytes in memory, which bounds the cost of a payload.
//!
//! A node's `identity/` files reuse these encodings for the ring, facts and votes.

mod access;
mod bucket;
mod call;
mod call_response;
mod changes;
pub(crate) mod client_hello;
mod code;
mod collect;
mod copy;
mod exchange;
mod facts;
mod field;
mod generated;
pub(crate) mod hello;
mod keys;
mod members;
mod membership;
mod object;
mod probe;
mod progress;
mod pubsub;
mod quorum;
mod register;
mod request;
mod request_error;
mod ring;
mod ring_snapshot;
mod shard;
mod span;
mod staged;

use bytes::{Bytes, BytesMut};
use prost::Message;
use stator_core::access::Access;
use stator_core::membership::MembershipMessage;
use stator_core::membership::facts::Facts;
use stator_core::membership::register::Votes;
use stator_core::protocol::copy::Copied;
use stator_core::protocol::message::ShardMessage;
use stator_core::ring::Ring;

use self::generated::client::{CallMessage, ResponseMessage};
use self::generated::common::RingMessage;
use self::generated::peer::{
    AccessMessage, CopyResponseMessage, FactsMessage, MembershipFrame, ShardFrame, VotesMessage,
};
use self::shard::compact;
use crate::client::{ClientCall, NodeResponse};
use crate::error::WireError;

pub use self::call::CallDecodeError;
pub use self::pubsub::{PubSubMessage, decode_pubsub, encode_pubsub};
pub use self::shard::encoder::ShardEncoder;

pub fn encode_call(call: &ClientCall, out: &mut BytesMut) {
    append(&CallMessage::from(call), out);
}

/// Decodes a client's call. The error includes the call's id, if it has one.
pub fn decode_call(bytes: Bytes) -> Result<ClientCall, CallDecodeError> {
    let message = CallMessage::decode(bytes)
        .map_err(|error| CallDecodeError { id: None, error: error.into() })?;
    message.try_into()
}

pub fn encode_response(response: &NodeResponse, out: &mut BytesMut) {
    append(&ResponseMessage::from(response), out);
}

pub fn decode_response(bytes: Bytes) -> Result<NodeResponse, WireError> {
    ResponseMessage::decode(bytes)?.try_into()
}

pub fn encode_shard(message: &ShardMessage, out: &mut BytesMut) {
    append(&ShardFrame::from(message), out);
}

/// Like [`encode_shard`], but in the compact encoding if the message has one.
pub fn encode_shard_compact(message: &ShardMessage, out: &mut BytesMut) {
    if compact::state_bytes(message).is_none() {
        return encode_shard(message, out);
    }
    out.extend_from_slice(&[compact::BATCH]);
    compact::encode(message, &mut compact::Header::default(), out);
}

/// Decodes the output of [`encode_shard`].
pub fn decode_shard(bytes: Bytes) -> Result<ShardMessage, WireError> {
    ShardFrame::decode(bytes)?.try_into()
}

/// Decodes a frame from any protocol version, calling `on_message` for each message. Stops at the first
/// invalid message.
#[inline]
pub fn decode_shard_frame(
    frame: Bytes,
    mut on_message: impl FnMut(ShardMessage),
) -> Result<(), WireError> {
    if frame.first() == Some(&compact::BATCH) {
        return compact::decode(&frame, on_message);
    }
    decode_shard(frame).map(&mut on_message)
}

pub fn encode_membership(message: &MembershipMessage, out: &mut BytesMut) {
    append(&MembershipFrame::from(message), out);
}

pub fn decode_membership(bytes: Bytes) -> Result<MembershipMessage, WireError> {
    MembershipFrame::decode(bytes)?.try_into()
}

/// Appends a ring to `out`. Every node in its table must be a member.
pub fn encode_ring(ring: &Ring, out: &mut BytesMut) {
    append(&RingMessage::from(ring), out);
}

pub fn decode_ring(bytes: Bytes) -> Result<Ring, WireError> {
    RingMessage::decode(bytes)?.try_into()
}

/// Appends facts to `out`, including the ring if there is one.
pub fn encode_facts(facts: &Facts, out: &mut BytesMut) {
    append(&FactsMessage::from(facts), out);
}

pub fn decode_facts(bytes: Bytes) -> Result<Facts, WireError> {
    FactsMessage::decode(bytes)?.try_into()
}

/// Appends users and limits to `out`.
pub fn encode_access(access: &Access, out: &mut BytesMut) {
    append(&AccessMessage::from(access), out);
}

pub fn decode_access(bytes: Bytes) -> Result<Access, WireError> {
    AccessMessage::decode(bytes)?.try_into()
}

/// Appends a node's response to a backup request.
pub fn encode_copy_response(response: &Copied, out: &mut BytesMut) {
    append(&CopyResponseMessage::from(response), out);
}

pub fn decode_copy_response(bytes: Bytes) -> Result<Copied, WireError> {
    CopyResponseMessage::decode(bytes)?.try_into()
}

pub fn encode_votes(votes: &Votes, out: &mut BytesMut) {
    append(&VotesMessage::from(votes), out);
}

pub fn decode_votes(bytes: Bytes) -> Result<Votes, WireError> {
    VotesMessage::decode(bytes)?.try_into()
}

fn append(message: &impl Message, out: &mut BytesMut) {
    out.reserve(message.encoded_len());
    message.encode(out).expect("BytesMut grows on demand");
}

#[cfg(test)]
mod tests;
