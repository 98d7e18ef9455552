//! Passes messages through the encodings that real nodes use, and checks that they are decoded unchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use stator_core::encoded::Manifest;
use stator_core::membership::MembershipMessage;
use stator_core::protocol::message::{ReadResponse, ShardMessage};
use stator_core::protocol::request::NewValue;
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::strong::PaxosRequest;
use stator_core::time::Instant;
use stator_wire::frame::FrameReader;
use stator_wire::frame::queue::FrameQueue;
use stator_wire::proto::{ShardEncoder, decode_membership, decode_shard_frame, encode_membership};

use crate::network::Direction;

/// A message is batched with the previous one on its link if it is sent within this window.
const BATCH_WINDOW: Duration = Duration::from_micros(200);

/// Describes a message that did not survive an encoding round trip.
pub(crate) type CodecError = Box<dyn std::error::Error>;

/// The bytes that a message takes in a frame of its own.
pub(crate) fn frame_len(message: &ShardMessage) -> usize {
    let mut queue = FrameQueue::new(false);
    ShardEncoder::default().push(message, &mut queue).expect("it has survived a round trip");
    queue.len()
}

#[derive(Debug)]
pub(crate) struct ShardCodec {
    queue: FrameQueue,
    reader: FrameReader,
    last_sent: BTreeMap<Direction, (Instant, ShardMessage)>,
}

impl ShardCodec {
    pub(crate) fn new() -> Self {
        Self {
            queue: FrameQueue::new(false),
            reader: FrameReader::new(),
            last_sent: BTreeMap::new(),
        }
    }

    /// Encodes and decodes a message. The simulated network delivers messages individually, so this emulates
    /// a batch by re-encoding the previous message first, which exercises the fields shared within a batch.
    pub(crate) fn round_trip(
        &mut self,
        now: Instant,
        direction: Direction,
        mut message: ShardMessage,
    ) -> Result<ShardMessage, CodecError> {
        clear_local_fields(&mut message);
        let mut encoder = ShardEncoder::default();
        if let Some((sent_at, previous)) = self.last_sent.get(&direction)
            && now.since(*sent_at) < BATCH_WINDOW
        {
            encoder.push(previous, &mut self.queue)?;
        }
        encoder.push(&message, &mut self.queue)?;
        self.queue.drain_plaintext(self.reader.input());
        let mut decoded = None;
        while let Some(frame) = self.reader.next_frame()? {
            decode_shard_frame(frame, |message| decoded = Some(message))
                .map_err(|error| format!("{message:?}, which can't be decoded: {error}"))?;
        }
        let decoded = decoded.ok_or("an empty batch")?;
        if decoded != message {
            return Err(format!("{message:?}, which is decoded as {decoded:?}").into());
        }
        // Equality ignores manifests, and only the compact encoding carries them.
        if let (sent, received @ Some(_)) = (manifest(&message), manifest(&decoded))
            && sent != received
        {
            return Err(format!("{sent:?}, which is decoded as {received:?}").into());
        }
        self.last_sent.insert(direction, (now, message));
        Ok(decoded)
    }
}

/// Clears the fields that are deliberately not sent, such as a read's generation, which only the forwarding
/// shard checks.
fn clear_local_fields(message: &mut ShardMessage) {
    if let ShardMessage::ForwardPut { body, .. } = message
        && let NewValue::Typed(change) = &mut body.value
        && let Some(seen) = &mut change.seen
    {
        seen.generation = None;
    }
    if let ShardMessage::ForwardPut { body, .. } = message
        && let NewValue::Command(command) = &mut body.value
    {
        for seen in command.changes_mut().filter_map(|change| change.seen.as_mut()) {
            seen.generation = None;
        }
    }
    if let ShardMessage::List { body, .. } = message
        && let Some(members) = &mut body.members
    {
        members.region = None;
    }
    if let ShardMessage::Read { members: Some(query), .. } = message
        && query.is_all()
    {
        *query = MemberQuery::All.into();
    }
}

fn manifest(message: &ShardMessage) -> Option<&Manifest> {
    match message {
        ShardMessage::Replicate { state, .. }
        | ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. } => {
            state.manifest()
        }
        ShardMessage::Paxos { body, .. } => match &**body {
            PaxosRequest::Accept { state, .. } => state.encoded().manifest(),
            _ => None,
        },
        _ => None,
    }
}

/// Encodes and decodes a membership message, which is protobuf in every protocol.
pub(crate) fn round_trip_membership(
    message: &MembershipMessage,
) -> Result<MembershipMessage, CodecError> {
    let mut bytes = BytesMut::new();
    encode_membership(message, &mut bytes);
    match decode_membership(bytes.freeze()) {
        Ok(decoded) if decoded == *message => Ok(decoded),
        result => Err(format!("{message:?}, which is decoded as {result:?}").into()),
    }
}
