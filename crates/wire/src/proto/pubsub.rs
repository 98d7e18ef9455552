//! Pub/sub between nodes. These messages are declared here because the core isn't involved in pub/sub.

use bytes::{Bytes, BytesMut};
use prost::Message;

use super::append;
use super::field::known_kind;
use super::generated::peer::pub_sub_frame::Kind;
use super::generated::peer::{CountSubscribers, PubSubFrame, Publish, SubscriberCounts};
use crate::error::WireError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubSubMessage {
    /// A message for the receiver's local subscribers. It is neither acknowledged nor forwarded.
    Publish { channel: Bytes, payload: Bytes },
    /// Asks how many subscribers each channel has at the receiver.
    Count { id: u64, channels: Vec<Bytes> },
    /// The response to `Count`, with one count per channel, in request order.
    Counts { id: u64, counts: Vec<u64> },
}

pub fn encode_pubsub(message: &PubSubMessage, out: &mut BytesMut) {
    let kind = match message.clone() {
        PubSubMessage::Publish { channel, payload } => Kind::Publish(Publish { channel, payload }),
        PubSubMessage::Count { id, channels } => Kind::Count(CountSubscribers { id, channels }),
        PubSubMessage::Counts { id, counts } => Kind::Counts(SubscriberCounts { id, counts }),
    };
    append(&PubSubFrame { kind: Some(kind) }, out);
}

pub fn decode_pubsub(bytes: Bytes) -> Result<PubSubMessage, WireError> {
    Ok(match known_kind("pubsub.kind", PubSubFrame::decode(bytes)?.kind)? {
        Kind::Publish(Publish { channel, payload }) => PubSubMessage::Publish { channel, payload },
        Kind::Count(CountSubscribers { id, channels }) => PubSubMessage::Count { id, channels },
        Kind::Counts(SubscriberCounts { id, counts }) => PubSubMessage::Counts { id, counts },
    })
}
