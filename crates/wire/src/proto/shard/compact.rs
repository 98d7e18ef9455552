//! A compact encoding of the most frequent messages between shards, from protocol 4 on. Protobuf took a fifteenth of the
//! instructions of a get or a put. All other messages, and rare forms of these, are still protobuf.
//!
//! ```text
//! read       = 0 request round ring level kind bucket-length bucket key
//! replicate  = 1 request round ring level acks bucket-length key-length bucket key state     for a client's write
//! replicated = 2 request round stage microseconds-held boot syncs                            for the replica's own copy
//! digest     = 3 request round digest
//! state      = 4 request round state
//! ask ballot = 5 request round ring level number bucket-length bucket key
//! ballot     = 6 request number boot syncs ballot-round ballot-draw
//! accepted   = 7 request number boot syncs
//! ```
//!
//! The first byte is the kind. No protobuf message begins with one below 8, since that would be field 0. `request` has 8
//! bytes, little-endian, and the other numbers are LEB128. There is no room for new fields: a message that has one must be sent as
//! protobuf.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::identity::BootNumber;
use stator_core::object::{Ballot, ObjectKey};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{EncodedState, Purpose, ReadAnswer, RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::strong::{Answer, Question};

use super::super::code::Code;
use super::super::field::{Field, digest, object_key, required};
use crate::error::WireError;

const READ: u8 = 0;
const REPLICATE: u8 = 1;
const REPLICATED: u8 = 2;
const DIGEST: u8 = 3;
const STATE: u8 = 4;
const ASK_BALLOT: u8 = 5;
const BALLOT: u8 = 6;
const ACCEPTED: u8 = 7;

/// The kind, the request and six numbers of ten bytes.
const MAX_HEAD: usize = 69;

pub(in crate::proto) fn is_compact(frame: &[u8]) -> bool {
    frame.first().is_some_and(|&kind| kind <= ACCEPTED)
}

/// Appends a message if it has a compact form, and returns whether it has.
pub(in crate::proto) fn encode(message: &ShardMessage, out: &mut BytesMut) -> bool {
    match message {
        ShardMessage::Read { request, epoch, round, key, kind } => {
            let (bucket, key) = key.spelling();
            let (level, kind) = (epoch.level.code().into(), kind.code().into());
            put_head(READ, *request, [round.0, epoch.ring.0, level, kind, length(bucket)], out);
            out.extend_from_slice(bucket);
            out.extend_from_slice(key);
        }
        ShardMessage::Replicate {
            request,
            epoch,
            round,
            purpose: Purpose::Write,
            key,
            state,
            acks,
        } => {
            let (bucket, key) = key.spelling();
            let (level, acks) = (epoch.level.code().into(), acks.code().into());
            let numbers = [round.0, epoch.ring.0, level, acks, length(bucket), length(key)];
            put_head(REPLICATE, *request, numbers, out);
            out.extend_from_slice(bucket);
            out.extend_from_slice(key);
            out.extend_from_slice(state.as_bytes());
        }
        ShardMessage::Replicated {
            request,
            round,
            kept_for: None,
            held: Some(held),
            stage: Ok(stage),
            mark,
        } => {
            let held = u64::try_from(held.as_micros()).unwrap_or(u64::MAX);
            let numbers = [round.0, stage.code().into(), held, mark.boot.0, mark.syncs];
            put_head(REPLICATED, *request, numbers, out);
        }
        ShardMessage::ReadAnswered { request, round, answer: ReadAnswer::Digest(Some(digest)) } => {
            put_head(DIGEST, *request, [round.0], out);
            out.extend_from_slice(digest.as_bytes());
        }
        ShardMessage::ReadAnswered { request, round, answer: ReadAnswer::State(Some(state)) } => {
            put_head(STATE, *request, [round.0], out);
            out.extend_from_slice(state.as_bytes());
        }
        ShardMessage::AskStrong { request, number, epoch, round, key, question }
            if matches!(**question, Question::ReadBallot) =>
        {
            let (bucket, key) = key.spelling();
            let numbers =
                [round.0, epoch.ring.0, epoch.level.code().into(), *number, length(bucket)];
            put_head(ASK_BALLOT, *request, numbers, out);
            out.extend_from_slice(bucket);
            out.extend_from_slice(key);
        }
        ShardMessage::StrongAnswered { request, number, answer, mark: Mark { boot, syncs } } => {
            match **answer {
                Ok(Answer::At(Ballot { round, draw })) => {
                    put_head(BALLOT, *request, [*number, boot.0, *syncs, round, draw], out);
                }
                Ok(Answer::Accepted) => {
                    put_head(ACCEPTED, *request, [*number, boot.0, *syncs], out);
                }
                _ => return false,
            }
        }
        _ => return false,
    }
    true
}

const fn length(bytes: &[u8]) -> u64 {
    bytes.len() as u64
}

fn put_head<const N: usize>(kind: u8, request: RequestId, numbers: [u64; N], out: &mut BytesMut) {
    let (mut head, mut len) = ([kind; MAX_HEAD], 9);
    head[1..9].copy_from_slice(&request.to_bits().to_le_bytes());
    for mut number in numbers {
        while number >= 0x80 {
            head[len] = number as u8 | 0x80;
            (number, len) = (number >> 7, len + 1);
        }
        head[len] = number as u8;
        len += 1;
    }
    out.extend_from_slice(&head[..len]);
}

pub(in crate::proto) fn decode(frame: &Bytes) -> Result<ShardMessage, WireError> {
    let mut reader = Reader { frame, rest: frame };
    let [kind] = reader.fixed("compact.kind")?;
    let request = RequestId::from_bits(u64::from_le_bytes(reader.fixed("compact.request")?));
    if let BALLOT | ACCEPTED = kind {
        let (number, mark) = (reader.number("strong_answered.number")?, reader.mark()?);
        let answer = if kind == ACCEPTED {
            Answer::Accepted
        } else {
            Answer::At(Ballot {
                round: reader.number("ballot.round")?,
                draw: reader.number("ballot.draw")?,
            })
        };
        return Ok(ShardMessage::StrongAnswered {
            request,
            number,
            answer: Box::new(Ok(answer)),
            mark,
        });
    }
    let round = CollectRound(reader.number("compact.round")?);
    Ok(match kind {
        READ => {
            let (epoch, kind) = (reader.epoch()?, reader.code("read.kind")?);
            ShardMessage::Read { request, epoch, round, key: reader.last_key("read.key")?, kind }
        }
        ASK_BALLOT => {
            let (epoch, number) = (reader.epoch()?, reader.number("ask_strong.number")?);
            let (key, question) =
                (reader.last_key("ask_strong.key")?, Box::new(Question::ReadBallot));
            ShardMessage::AskStrong { request, number, epoch, round, key, question }
        }
        REPLICATE => {
            let (epoch, acks) = (reader.epoch()?, reader.code("replicate.acks")?);
            let (bucket, key) =
                (reader.number("replicate.bucket")?, reader.number("replicate.key")?);
            let (key, purpose) = (reader.key("replicate.key", bucket, key)?, Purpose::Write);
            ShardMessage::Replicate {
                request,
                epoch,
                round,
                purpose,
                key,
                state: reader.state(),
                acks,
            }
        }
        REPLICATED => {
            let stage = Ok(reader.code("replicated.stage")?);
            let held = Some(Duration::from_micros(reader.number("replicated.held")?));
            let mark = reader.mark()?;
            ShardMessage::Replicated { request, round, kept_for: None, held, stage, mark }
        }
        DIGEST => {
            let answer = ReadAnswer::Digest(Some(digest("read_answered.digest", reader.rest)?));
            ShardMessage::ReadAnswered { request, round, answer }
        }
        _ => {
            let answer = ReadAnswer::State(Some(reader.state()));
            ShardMessage::ReadAnswered { request, round, answer }
        }
    })
}

/// Reads fields from the front of a frame. Names and states share its bytes.
struct Reader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
}

impl Reader<'_> {
    fn fixed<const N: usize>(&mut self, field: Field) -> Result<[u8; N], WireError> {
        let (bytes, rest) = required(field, self.rest.split_first_chunk())?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn number(&mut self, field: Field) -> Result<u64, WireError> {
        let (mut number, mut shift) = (0, 0);
        while shift < u64::BITS {
            let [byte] = self.fixed(field)?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
            shift += 7;
        }
        Err(WireError::Missing { field })
    }

    fn code<T: Code>(&mut self, field: Field) -> Result<T, WireError> {
        T::of_code(field, u32::try_from(self.number(field)?).unwrap_or(u32::MAX))
    }

    fn epoch(&mut self) -> Result<Epoch, WireError> {
        let ring = RingVersion(self.number("epoch.ring")?);
        Ok(Epoch { ring, level: self.code("epoch.level")? })
    }

    fn bytes(&mut self, field: Field, len: u64) -> Result<Bytes, WireError> {
        let split = usize::try_from(len).ok().and_then(|len| self.rest.split_at_checked(len));
        let (bytes, rest) = required(field, split)?;
        self.rest = rest;
        Ok(self.frame.slice_ref(bytes))
    }

    fn key(&mut self, field: Field, bucket: u64, key: u64) -> Result<ObjectKey, WireError> {
        object_key(field, (self.bytes(field, bucket)?, self.bytes(field, key)?))
    }

    /// A name that ends its frame, so that only the bucket has a length.
    fn last_key(&mut self, field: Field) -> Result<ObjectKey, WireError> {
        let bucket = self.number(field)?;
        self.key(field, bucket, length(self.rest).saturating_sub(bucket))
    }

    fn mark(&mut self) -> Result<Mark, WireError> {
        Ok(Mark { boot: BootNumber(self.number("mark.boot")?), syncs: self.number("mark.syncs")? })
    }

    fn state(&self) -> EncodedState {
        EncodedState::from_bytes(self.frame.slice_ref(self.rest))
    }
}

#[cfg(test)]
mod tests {
    use stator_core::protocol::message::AckStage;

    use super::*;

    #[test]
    fn answers_with_marks_keep_their_bytes() {
        let (request, mark) = (RequestId::from_bits(1), Mark { boot: BootNumber(2), syncs: 300 });
        let (round, held) = (CollectRound(4), Some(Duration::from_micros(5)));
        let stage = Ok(AckStage::Durable);
        let replicated =
            ShardMessage::Replicated { request, round, kept_for: None, held, stage, mark };
        let strong = |answer| ShardMessage::StrongAnswered {
            request,
            number: 6,
            answer: Box::new(Ok(answer)),
            mark,
        };
        for (message, kind, numbers) in [
            (replicated, 2, &[4, 2, 5, 2, 0xac, 2][..]),
            (strong(Answer::At(Ballot { round: 7, draw: 8 })), 6, &[6, 2, 0xac, 2, 7, 8]),
            (strong(Answer::Accepted), 7, &[6, 2, 0xac, 2]),
        ] {
            let mut out = BytesMut::new();
            assert!(encode(&message, &mut out));
            let frame = out.freeze();
            assert_eq!(frame, [&[kind, 1, 0, 0, 0, 0, 0, 0, 0], numbers].concat());
            assert!((0..frame.len()).all(|len| decode(&frame.slice(..len)).is_err()));
            assert_eq!(decode(&frame), Ok(message));
        }
    }
}
