//! A compact encoding of the most frequent messages between shards, from protocol 4 on. One frame carries a batch of them.
//! All other messages, and rare forms of these, are protobuf.
//!
//! ```text
//! batch      = 0 record…
//! record     = 0 ring                                                     for the requests that follow
//!            | 1 boot syncs                                               the mark of the answers that follow
//!            | 2 request round level kind key                             a read
//!            | 3 request round digest
//!            | 4 request round state
//!            | 5 request round level acks key state                       a client's write
//!            | 6 request round stage microseconds-held                    for the replica's own copy
//!            | 7 request number round level key                           a question for a ballot
//!            | 8 request number ballot
//!            | 9 request number round level next-ballot key state         an accept
//!            | 10 request number                                          accepted
//! key        = length, the store key
//! state      = length, bytes, manifest
//! manifest   = 0 | 1 digest tree-sum values | 2 digest tree-sum values superseded-digest
//! ballot     = round draw
//! ```
//!
//! No protobuf message begins with 0, which would be field 0. `request` and `draw` have 8 bytes, little-endian, and the other
//! numbers are LEB128. There is no room for new fields: a message that has one must be sent as protobuf.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::encoded::{EncodedState, Manifest};
use stator_core::identity::BootNumber;
use stator_core::merkle::TreeSum;
use stator_core::object::{Ballot, ObjectDigest, ObjectKey, StoreKey};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{Purpose, ReadResponse, RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::strong::{EncodedStrong, PaxosRequest, PaxosResponse};

use super::super::code::Code;
use crate::error::WireError;

/// The first byte of a batch.
pub(crate) const BATCH: u8 = 0;

const RING: u8 = 0;
const MARK: u8 = 1;
const READ: u8 = 2;
const DIGEST: u8 = 3;
const STATE: u8 = 4;
const REPLICATE: u8 = 5;
const REPLICATED: u8 = 6;
const ASK_BALLOT: u8 = 7;
const BALLOT: u8 = 8;
const ACCEPT: u8 = 9;
const ACCEPTED: u8 = 10;

/// What the messages of a batch share. It is written only when it changes, usually once.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    ring: RingVersion,
    mark: Mark,
}

/// The size of a message's state, or 0; none if the message has no compact form.
#[inline]
pub(crate) fn state_bytes(message: &ShardMessage) -> Option<usize> {
    let spelled = |key: &ObjectKey, bytes| (!key.store_key().is_hashed()).then_some(bytes);
    match message {
        ShardMessage::Read { key, .. } => spelled(key, 0),
        ShardMessage::ReadResponse { response: ReadResponse::Digest(Some(_)), .. }
        | ShardMessage::Replicated {
            hint_owner: None, service_time: Some(_), stage: Ok(_), ..
        } => Some(0),
        ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. } => {
            Some(state.as_bytes().len())
        }
        ShardMessage::Replicate { purpose: Purpose::Write, key, state, .. } => {
            spelled(key, state.as_bytes().len())
        }
        ShardMessage::Paxos { key, body: question, .. } => match &**question {
            PaxosRequest::ReadBallot => spelled(key, 0),
            PaxosRequest::Accept { state, .. } => spelled(key, state.encoded().as_bytes().len()),
            _ => None,
        },
        ShardMessage::PaxosResponse { response: answer, .. } => {
            matches!(**answer, Ok(PaxosResponse::Ballot(_) | PaxosResponse::Accepted)).then_some(0)
        }
        _ => None,
    }
}

/// Appends a message to a batch. It must have a compact form ([`state_bytes`]).
pub(crate) fn encode(message: &ShardMessage, header: &mut Header, out: &mut BytesMut) {
    let mut out = Writer { header, out };
    match message {
        ShardMessage::Read { request, epoch, round, key, kind } => {
            out.ring(epoch.ring).head(READ, *request).number(round.0);
            out.codes(epoch.level, *kind).key(key);
        }
        ShardMessage::ReadResponse {
            request,
            round,
            response: ReadResponse::Digest(Some(digest)),
        } => {
            out.head(DIGEST, *request).number(round.0).fixed(digest.as_bytes());
        }
        ShardMessage::ReadResponse {
            request,
            round,
            response: ReadResponse::State(Some(state)),
        } => {
            out.head(STATE, *request).number(round.0).state(state);
        }
        ShardMessage::Replicate { request, epoch, round, key, state, acks, .. } => {
            out.ring(epoch.ring).head(REPLICATE, *request).number(round.0);
            out.codes(epoch.level, *acks).key(key).state(state);
        }
        ShardMessage::Replicated {
            request,
            round,
            service_time: Some(held),
            stage: Ok(stage),
            mark,
            ..
        } => {
            out.mark(*mark).head(REPLICATED, *request).number(round.0).code(*stage);
            out.number(u64::try_from(held.as_micros()).unwrap_or(u64::MAX));
        }
        ShardMessage::Paxos { request, number, epoch, round, key, body: question } => {
            let kind =
                if matches!(**question, PaxosRequest::ReadBallot) { ASK_BALLOT } else { ACCEPT };
            out.ring(epoch.ring).head(kind, *request).number(*number);
            out.number(round.0).code(epoch.level);
            match &**question {
                PaxosRequest::Accept { state, next } => {
                    out.ballot(*next).key(key).state(state.encoded())
                }
                _ => out.key(key),
            };
        }
        ShardMessage::PaxosResponse { request, number, response: answer, mark } => {
            match **answer {
                Ok(PaxosResponse::Ballot(at)) => {
                    out.mark(*mark).head(BALLOT, *request).number(*number).ballot(at)
                }
                _ => out.mark(*mark).head(ACCEPTED, *request).number(*number),
            };
        }
        _ => unreachable!("the message has no compact form"),
    }
}

struct Writer<'a> {
    header: &'a mut Header,
    out: &'a mut BytesMut,
}

impl Writer<'_> {
    #[inline]
    fn fixed<const N: usize>(&mut self, bytes: &[u8; N]) -> &mut Self {
        self.out.extend_from_slice(bytes);
        self
    }

    #[inline]
    fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.fixed(&[number as u8 | 0x80]);
            number >>= 7;
        }
        self.fixed(&[number as u8])
    }

    fn code(&mut self, value: impl Code) -> &mut Self {
        self.fixed(&[value.code() as u8])
    }

    fn codes(&mut self, first: impl Code, second: impl Code) -> &mut Self {
        self.fixed(&[first.code() as u8, second.code() as u8])
    }

    #[inline]
    fn head(&mut self, kind: u8, request: RequestId) -> &mut Self {
        let mut head = [kind; 9];
        head[1..].copy_from_slice(&request.to_bits().to_le_bytes());
        self.fixed(&head)
    }

    #[inline]
    fn ring(&mut self, ring: RingVersion) -> &mut Self {
        if std::mem::replace(&mut self.header.ring, ring) != ring {
            self.fixed(&[RING]).number(ring.0);
        }
        self
    }

    #[inline]
    fn mark(&mut self, mark: Mark) -> &mut Self {
        if std::mem::replace(&mut self.header.mark, mark) != mark {
            self.fixed(&[MARK]).number(mark.boot.0).number(mark.syncs);
        }
        self
    }

    fn ballot(&mut self, ballot: Ballot) -> &mut Self {
        self.number(ballot.round).fixed(&ballot.draw.to_le_bytes())
    }

    #[inline]
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).out.extend_from_slice(bytes);
        self
    }

    fn key(&mut self, key: &ObjectKey) -> &mut Self {
        self.bytes(key.store_key().as_bytes())
    }

    fn state(&mut self, state: &EncodedState) -> &mut Self {
        self.bytes(state.as_bytes());
        let Some(Manifest { digest, sum, values, supersedes }) = state.manifest() else {
            return self.fixed(&[0]);
        };
        self.fixed(&[1 + u8::from(supersedes.is_some())]).fixed(digest.as_bytes());
        self.fixed(&sum.to_bits().to_le_bytes()).number((*values).into());
        if let Some(superseded) = supersedes {
            self.fixed(superseded.as_bytes());
        }
        self
    }
}

/// Decodes the messages of a batch, up to the first invalid one.
#[inline]
pub(crate) fn decode(frame: &Bytes, mut each: impl FnMut(ShardMessage)) -> Result<(), WireError> {
    let rest = frame.get(1..).unwrap_or_default();
    let mut reader = Reader { frame, rest, header: Header::default() };
    while !reader.rest.is_empty() {
        match reader.message() {
            Some(message) => each(message),
            None => return Err(WireError::Missing { field: "batch.record" }),
        }
    }
    Ok(())
}

/// Reads fields from the front of a frame; none if they are invalid. Names and states share its bytes.
struct Reader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
    header: Header,
}

impl Reader<'_> {
    #[inline]
    fn message(&mut self) -> Option<ShardMessage> {
        let kind = loop {
            match self.fixed()? {
                [RING] => self.header.ring = RingVersion(self.number()?),
                [MARK] => {
                    self.header.mark =
                        Mark { boot: BootNumber(self.number()?), syncs: self.number()? };
                }
                [kind] => break kind,
            }
        };
        let request = RequestId::from_bits(u64::from_le_bytes(self.fixed()?));
        if kind >= ASK_BALLOT {
            return self.strong(kind, request);
        }
        let round = CollectRound(self.number()?);
        Some(match kind {
            READ => {
                let (epoch, kind) = (self.epoch()?, self.code()?);
                ShardMessage::Read { request, epoch, round, key: self.key()?, kind }
            }
            DIGEST => {
                let answer = ReadResponse::Digest(Some(ObjectDigest::new(self.fixed()?)));
                ShardMessage::ReadResponse { request, round, response: answer }
            }
            STATE => {
                let answer = ReadResponse::State(Some(self.state()?));
                ShardMessage::ReadResponse { request, round, response: answer }
            }
            REPLICATE => {
                let (epoch, acks, key) = (self.epoch()?, self.code()?, self.key()?);
                let (purpose, state) = (Purpose::Write, self.state()?);
                ShardMessage::Replicate { request, epoch, round, purpose, key, state, acks }
            }
            _ => {
                let (stage, mark) = (Ok(self.code()?), self.header.mark);
                let held = Some(Duration::from_micros(self.number()?));
                ShardMessage::Replicated {
                    request,
                    round,
                    hint_owner: None,
                    service_time: held,
                    stage,
                    mark,
                }
            }
        })
    }

    fn strong(&mut self, kind: u8, request: RequestId) -> Option<ShardMessage> {
        let (number, mark) = (self.number()?, self.header.mark);
        let answer = match kind {
            BALLOT => PaxosResponse::Ballot(self.ballot()?),
            ACCEPTED => PaxosResponse::Accepted,
            ASK_BALLOT | ACCEPT => {
                let (round, epoch) = (CollectRound(self.number()?), self.epoch()?);
                let next = if kind == ACCEPT { Some(self.ballot()?) } else { None };
                let key = self.key()?;
                let question = Box::new(match next {
                    Some(next) => PaxosRequest::Accept {
                        state: EncodedStrong::new(self.state()?).ok()?,
                        next,
                    },
                    None => PaxosRequest::ReadBallot,
                });
                return Some(ShardMessage::Paxos {
                    request,
                    number,
                    epoch,
                    round,
                    key,
                    body: question,
                });
            }
            _ => return None,
        };
        Some(ShardMessage::PaxosResponse { request, number, response: Box::new(Ok(answer)), mark })
    }

    #[inline]
    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }

    #[inline]
    fn number(&mut self) -> Option<u64> {
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Some((*byte).into());
        }
        self.long_number()
    }

    fn long_number(&mut self) -> Option<u64> {
        let (mut number, mut shift) = (0, 0);
        while shift < u64::BITS {
            let [byte] = self.fixed()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
        None
    }

    #[inline]
    fn code<T: Code>(&mut self) -> Option<T> {
        let [code] = self.fixed()?;
        T::of_code("batch.code", code.into()).ok()
    }

    #[inline]
    fn epoch(&mut self) -> Option<Epoch> {
        Some(Epoch { ring: self.header.ring, level: self.code()? })
    }

    fn ballot(&mut self) -> Option<Ballot> {
        Some(Ballot { round: self.number()?, draw: u64::from_le_bytes(self.fixed()?) })
    }

    #[inline]
    fn bytes(&mut self) -> Option<Bytes> {
        let len = usize::try_from(self.number()?).ok()?;
        let start = self.frame.len() - self.rest.len();
        self.rest = self.rest.get(len..)?;
        Some(self.frame.slice(start..start + len))
    }

    #[inline]
    fn key(&mut self) -> Option<ObjectKey> {
        ObjectKey::from_store_key(StoreKey::from_bytes(self.bytes()?))
    }

    fn state(&mut self) -> Option<EncodedState> {
        let (state, [form]) = (EncodedState::from_bytes(self.bytes()?), self.fixed()?);
        if form == 0 {
            return Some(state);
        }
        let digest = ObjectDigest::new(self.fixed()?);
        let sum = TreeSum::from_bits(u128::from_le_bytes(self.fixed()?));
        let values = u32::try_from(self.number()?).ok()?;
        let supersedes = if form == 2 { Some(ObjectDigest::new(self.fixed()?)) } else { None };
        Some(state.with_manifest(Manifest { digest, sum, values, supersedes }))
    }
}
