//! A compact encoding for the most frequent shard messages, used since protocol 4. Each frame carries a batch
//! of messages. All other messages, including rare variants of the frequent ones, use protobuf.
//!
//! ```text
//! batch      = 0 record…
//! record     = 0 ring                                                     for the requests that follow
//!            | 1 boot syncs                                               the mark of the responses that follow
//!            | 2 request round level kind key                             a read
//!            | 3 request round digest
//!            | 4 request round state
//!            | 5 request round level acks key state                       a client's write
//!            | 6 request round stage microseconds-held                    for the replica's own copy
//!            | 7 request number round level key                           a ballot request
//!            | 8 request number ballot
//!            | 9 request number round level next-ballot key state         an accept
//!            | 10 request number                                          accepted
//!            | 11 request round level kind key count key…                 a read of members; of all if count is 0
//!            | 12 request round level acks key state count (key state)…   a command's rows
//! key        = length, the store key
//! state      = length, bytes, manifest
//! manifest   = 0 | 1 digest tree-sum values | 2 digest tree-sum values superseded-digest
//! ballot     = round draw
//! ```
//!
//! The leading 0 is unambiguous, because protobuf has no field 0. `request` and `draw` are 8-byte
//! little-endian integers, and all other numbers are LEB128. A record can't be extended. Records 11 and 12 are only sent
//! once all members have the third data format.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::encoded::{EncodedState, Manifest};
use stator_core::identity::BootNumber;
use stator_core::merkle::TreeSum;
use stator_core::object::{Ballot, ObjectDigest, ObjectKey, StoreKey, take_varint};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{Purpose, ReadResponse, RequestId, ShardMessage};
use stator_core::protocol::snapshot::{MemberQuery, MoreRows};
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
const READ_BALLOT: u8 = 7;
const BALLOT: u8 = 8;
const ACCEPT: u8 = 9;
const ACCEPTED: u8 = 10;
const READ_MEMBERS: u8 = 11;
const REPLICATE_ROWS: u8 = 12;

/// Values shared by a batch's messages. Each is written only when it changes, usually once.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    ring: RingVersion,
    mark: Mark,
}

/// The size of a message's state (0 if it has none), or `None` if the message has no compact form.
#[inline]
pub(crate) fn state_bytes(message: &ShardMessage) -> Option<usize> {
    let unless_hashed = |key: &ObjectKey, bytes| (!key.store_key().is_hashed()).then_some(bytes);
    match message {
        ShardMessage::Read { key, members: None, .. } => unless_hashed(key, 0),
        ShardMessage::Read { key, members: Some(members), .. } => {
            let row_bytes = |key: &ObjectKey| unless_hashed(key, key.store_key().as_bytes().len());
            std::iter::once(key).chain(members.keys()).map(row_bytes).sum()
        }
        ShardMessage::ReadResponse { response: ReadResponse::Digest(Some(_)), .. }
        | ShardMessage::Replicated {
            hint_owner: None, service_time: Some(_), stage: Ok(_), ..
        } => Some(0),
        ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. } => {
            Some(state.as_bytes().len())
        }
        ShardMessage::Replicate { purpose: Purpose::Write, key, state, more_rows, .. } => {
            let first = unless_hashed(key, state.as_bytes().len())?;
            more_rows.as_slice().iter().try_fold(first, |sum, (key, state)| {
                unless_hashed(key, sum + key.store_key().as_bytes().len() + state.as_bytes().len())
            })
        }
        ShardMessage::Paxos { key, body, .. } => match &**body {
            PaxosRequest::ReadBallot => unless_hashed(key, 0),
            PaxosRequest::Accept { state, .. } => {
                unless_hashed(key, state.encoded().as_bytes().len())
            }
            _ => None,
        },
        ShardMessage::PaxosResponse { response, .. } => {
            matches!(**response, Ok(PaxosResponse::Ballot(_) | PaxosResponse::Accepted))
                .then_some(0)
        }
        _ => None,
    }
}

/// Appends a message to a batch. The message must have a compact form ([`state_bytes`]).
pub(crate) fn encode(message: &ShardMessage, header: &mut Header, out: &mut BytesMut) {
    let mut out = Writer { header, out };
    match message {
        ShardMessage::Read { request, epoch, round, key, members, kind } => {
            let record = if members.is_some() { READ_MEMBERS } else { READ };
            out.ring(epoch.ring).head(record, *request).varint(round.0);
            out.codes(epoch.level, *kind).key(key);
            if let Some(members) = members {
                out.varint(members.keys().len() as u64);
                for key in members.keys() {
                    out.key(key);
                }
            }
        }
        ShardMessage::ReadResponse {
            request,
            round,
            response: ReadResponse::Digest(Some(digest)),
        } => {
            out.head(DIGEST, *request).varint(round.0).fixed(digest.as_bytes());
        }
        ShardMessage::ReadResponse {
            request,
            round,
            response: ReadResponse::State(Some(state)),
        } => {
            out.head(STATE, *request).varint(round.0).state(state);
        }
        ShardMessage::Replicate { request, epoch, round, key, state, more_rows, acks, .. } => {
            let record = if more_rows.is_empty() { REPLICATE } else { REPLICATE_ROWS };
            out.ring(epoch.ring).head(record, *request).varint(round.0);
            out.codes(epoch.level, *acks).key(key).state(state);
            if !more_rows.is_empty() {
                out.varint(more_rows.as_slice().len() as u64);
                for (key, state) in more_rows.as_slice() {
                    out.key(key).state(state);
                }
            }
        }
        ShardMessage::Replicated {
            request,
            round,
            service_time: Some(service_time),
            stage: Ok(stage),
            mark,
            ..
        } => {
            out.mark(*mark).head(REPLICATED, *request).varint(round.0).code(*stage);
            out.varint(u64::try_from(service_time.as_micros()).unwrap_or(u64::MAX));
        }
        ShardMessage::Paxos { request, number, epoch, round, key, body } => {
            let kind =
                if matches!(**body, PaxosRequest::ReadBallot) { READ_BALLOT } else { ACCEPT };
            out.ring(epoch.ring).head(kind, *request).varint(*number);
            out.varint(round.0).code(epoch.level);
            match &**body {
                PaxosRequest::Accept { state, next } => {
                    out.ballot(*next).key(key).state(state.encoded())
                }
                _ => out.key(key),
            };
        }
        ShardMessage::PaxosResponse { request, number, response, mark } => {
            match **response {
                Ok(PaxosResponse::Ballot(ballot)) => {
                    out.mark(*mark).head(BALLOT, *request).varint(*number).ballot(ballot)
                }
                _ => out.mark(*mark).head(ACCEPTED, *request).varint(*number),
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
    fn varint(&mut self, mut value: u64) -> &mut Self {
        while value >= 0x80 {
            self.fixed(&[value as u8 | 0x80]);
            value >>= 7;
        }
        self.fixed(&[value as u8])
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
            self.fixed(&[RING]).varint(ring.0);
        }
        self
    }

    #[inline]
    fn mark(&mut self, mark: Mark) -> &mut Self {
        if std::mem::replace(&mut self.header.mark, mark) != mark {
            self.fixed(&[MARK]).varint(mark.boot.0).varint(mark.syncs);
        }
        self
    }

    fn ballot(&mut self, ballot: Ballot) -> &mut Self {
        self.varint(ballot.round).fixed(&ballot.draw.to_le_bytes())
    }

    #[inline]
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.varint(bytes.len() as u64).out.extend_from_slice(bytes);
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
        self.fixed(&sum.to_bits().to_le_bytes()).varint((*values).into());
        if let Some(superseded) = supersedes {
            self.fixed(superseded.as_bytes());
        }
        self
    }
}

/// Decodes a batch, calling `on_message` for each message. Stops at the first invalid message.
#[inline]
pub(crate) fn decode(
    frame: &Bytes,
    mut on_message: impl FnMut(ShardMessage),
) -> Result<(), WireError> {
    let rest = frame.get(1..).unwrap_or_default();
    let mut reader = Reader { frame, rest, header: Header::default() };
    while !reader.rest.is_empty() {
        match reader.message() {
            Some(message) => on_message(message),
            None => return Err(WireError::Missing { field: "batch.record" }),
        }
    }
    Ok(())
}

/// Reads fields from the front of a frame, returning `None` on invalid input. Keys and states share the
/// frame's bytes.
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
                [RING] => self.header.ring = RingVersion(self.varint()?),
                [MARK] => {
                    self.header.mark =
                        Mark { boot: BootNumber(self.varint()?), syncs: self.varint()? };
                }
                [kind] => break kind,
            }
        };
        let request = RequestId::from_bits(u64::from_le_bytes(self.fixed()?));
        if (READ_BALLOT..=ACCEPTED).contains(&kind) {
            return self.strong(kind, request);
        }
        let round = CollectRound(self.varint()?);
        Some(match kind {
            READ | READ_MEMBERS => {
                let (epoch, read_kind, key) = (self.epoch()?, self.code()?, self.key()?);
                let members = if kind == READ { None } else { Some(self.member_query()?) };
                ShardMessage::Read { request, epoch, round, key, members, kind: read_kind }
            }
            DIGEST => {
                let response = ReadResponse::Digest(Some(ObjectDigest::new(self.fixed()?)));
                ShardMessage::ReadResponse { request, round, response }
            }
            STATE => {
                let response = ReadResponse::State(Some(self.state()?));
                ShardMessage::ReadResponse { request, round, response }
            }
            REPLICATE | REPLICATE_ROWS => {
                let (epoch, acks, key) = (self.epoch()?, self.code()?, self.key()?);
                let (purpose, state) = (Purpose::Write, self.state()?);
                let more_rows = if kind == REPLICATE { MoreRows::NONE } else { self.more_rows()? };
                ShardMessage::Replicate {
                    request,
                    epoch,
                    round,
                    purpose,
                    key,
                    state,
                    more_rows,
                    acks,
                }
            }
            REPLICATED => {
                let (stage, mark) = (Ok(self.code()?), self.header.mark);
                let service_time = Some(Duration::from_micros(self.varint()?));
                ShardMessage::Replicated {
                    request,
                    round,
                    hint_owner: None,
                    service_time,
                    stage,
                    mark,
                }
            }
            _ => return None,
        })
    }

    fn member_query(&mut self) -> Option<Arc<MemberQuery>> {
        let keys = (0..self.varint()?).map(|_| self.key()).collect::<Option<_>>()?;
        Some(Arc::new(MemberQuery::from_keys(keys)))
    }

    fn more_rows(&mut self) -> Option<MoreRows> {
        let rows = (0..self.varint()?).map(|_| Some((self.key()?, self.state()?)));
        rows.collect::<Option<_>>().map(MoreRows::new)
    }

    fn strong(&mut self, kind: u8, request: RequestId) -> Option<ShardMessage> {
        let (number, mark) = (self.varint()?, self.header.mark);
        let response = match kind {
            BALLOT => PaxosResponse::Ballot(self.ballot()?),
            ACCEPTED => PaxosResponse::Accepted,
            READ_BALLOT | ACCEPT => {
                let (round, epoch) = (CollectRound(self.varint()?), self.epoch()?);
                let next = if kind == ACCEPT { Some(self.ballot()?) } else { None };
                let key = self.key()?;
                let body = Box::new(match next {
                    Some(next) => PaxosRequest::Accept {
                        state: EncodedStrong::new(self.state()?).ok()?,
                        next,
                    },
                    None => PaxosRequest::ReadBallot,
                });
                return Some(ShardMessage::Paxos { request, number, epoch, round, key, body });
            }
            _ => return None,
        };
        Some(ShardMessage::PaxosResponse {
            request,
            number,
            response: Box::new(Ok(response)),
            mark,
        })
    }

    #[inline]
    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }

    #[inline]
    fn varint(&mut self) -> Option<u64> {
        take_varint(&mut self.rest)
    }

    #[inline]
    fn code<T: Code>(&mut self) -> Option<T> {
        let [code] = self.fixed()?;
        T::from_code("batch.code", code.into()).ok()
    }

    #[inline]
    fn epoch(&mut self) -> Option<Epoch> {
        Some(Epoch { ring: self.header.ring, level: self.code()? })
    }

    fn ballot(&mut self) -> Option<Ballot> {
        Some(Ballot { round: self.varint()?, draw: u64::from_le_bytes(self.fixed()?) })
    }

    #[inline]
    fn bytes(&mut self) -> Option<Bytes> {
        let len = usize::try_from(self.varint()?).ok()?;
        let start = self.frame.len() - self.rest.len();
        self.rest = self.rest.get(len..)?;
        Some(self.frame.slice(start..start + len))
    }

    #[inline]
    fn key(&mut self) -> Option<ObjectKey> {
        ObjectKey::from_store_key(StoreKey::from_bytes(self.bytes()?))
    }

    fn state(&mut self) -> Option<EncodedState> {
        let (state, [manifest_tag]) = (EncodedState::from_bytes(self.bytes()?), self.fixed()?);
        if manifest_tag == 0 {
            return Some(state);
        }
        let digest = ObjectDigest::new(self.fixed()?);
        let sum = TreeSum::from_bits(u128::from_le_bytes(self.fixed()?));
        let values = u32::try_from(self.varint()?).ok()?;
        let supersedes =
            if manifest_tag == 2 { Some(ObjectDigest::new(self.fixed()?)) } else { None };
        Some(state.with_manifest(Manifest { digest, sum, values, supersedes }))
    }
}
