//! Messages between shards for gets and puts. [`read`] decodes them.

mod read;
mod strong;

use bytes::Bytes;
use prost::Message;
use stator_core::identity::NodeId;
use stator_core::protocol::message::{Purpose, ReadAnswer, ReplicateRefusal, ShardMessage};
use stator_core::ring::transfer::Epoch;

use super::changes::{Changes, ChangesAnswered};
use super::code::{Code, from_refusal};
use super::collect::{Collect, Collected};
use super::exchange::{Exchange, ExchangeAnswered};
use super::field::{from_digest, from_object_key};
use super::probe::{MarkMessage, Probe, ProbeAnswered, ProcessTimeMessage, from_mark};
use super::request::{ListPageMessage, ListRequestMessage, PutReplyMessage, PutRequestMessage};
use super::request_error::RequestErrorMessage;
use super::span::Span;
use strong::{AskStrong, ForwardStrong, StrongAnswered, StrongReplied};

#[derive(Clone, PartialEq, Message)]
pub(super) struct ShardFrame {
    #[prost(
        oneof = "ShardKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20"
    )]
    pub(super) kind: Option<ShardKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum ShardKind {
    #[prost(message, tag = "1")]
    Replicate(Replicate),
    #[prost(message, tag = "2")]
    Replicated(Replicated),
    #[prost(message, tag = "3")]
    Read(Read),
    #[prost(message, tag = "4")]
    ReadAnswered(ReadAnswered),
    #[prost(message, tag = "5")]
    ForwardPut(ForwardPut),
    #[prost(message, tag = "6")]
    PutAnswered(PutAnswered),
    #[prost(message, tag = "7")]
    List(List),
    #[prost(message, tag = "8")]
    Listed(Listed),
    #[prost(message, tag = "9")]
    Exchange(Exchange),
    #[prost(message, tag = "10")]
    ExchangeAnswered(ExchangeAnswered),
    #[prost(message, tag = "11")]
    Collect(Collect),
    #[prost(message, tag = "12")]
    Collected(Collected),
    #[prost(message, tag = "13")]
    AskStrong(AskStrong),
    #[prost(message, tag = "14")]
    StrongAnswered(StrongAnswered),
    #[prost(message, tag = "15")]
    ForwardStrong(ForwardStrong),
    #[prost(message, tag = "16")]
    StrongReplied(StrongReplied),
    #[prost(message, tag = "17")]
    Changes(Changes),
    #[prost(message, tag = "18")]
    ChangesAnswered(ChangesAnswered),
    #[prost(message, tag = "19")]
    Probe(Probe),
    #[prost(message, tag = "20")]
    ProbeAnswered(ProbeAnswered),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Replicate {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(uint64, tag = "2")]
    ring: u64,
    #[prost(bytes = "bytes", tag = "3")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    state: Bytes,
    #[prost(uint32, tag = "6")]
    acks: u32,
    #[prost(uint64, tag = "7")]
    round: u64,
    #[prost(oneof = "PurposeKind", tags = "8, 9")]
    purpose: Option<PurposeKind>,
    /// The sender's move level for the partition; 0 if the partition does not move.
    #[prost(uint32, tag = "10")]
    level: u32,
}

/// If absent, the message is a put to a primary.
#[derive(Clone, Copy, PartialEq, prost::Oneof)]
pub(super) enum PurposeKind {
    /// The owner of a hint.
    #[prost(fixed64, tag = "8")]
    Hint(u64),
    #[prost(message, tag = "9")]
    Repair(()),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Replicated {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(oneof = "Stage", tags = "2, 3")]
    stage: Option<Stage>,
    #[prost(uint64, tag = "4")]
    round: u64,
    /// The epoch that the replica requires, if it refuses a sender with an older one.
    #[prost(message, optional, tag = "5")]
    behind: Option<FootingMessage>,
    /// The hint's owner, if the replica stored the state as a hint.
    #[prost(fixed64, optional, tag = "6")]
    kept_for: Option<u64>,
    /// How long the replica had the state before it answered, in microseconds.
    #[prost(uint64, optional, tag = "7")]
    held: Option<u64>,
    #[prost(message, optional, tag = "8")]
    mark: Option<MarkMessage>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct FootingMessage {
    #[prost(uint64, tag = "1")]
    ring: u64,
    #[prost(uint32, tag = "2")]
    level: u32,
}

#[derive(Clone, Copy, PartialEq, prost::Oneof)]
enum Stage {
    #[prost(uint32, tag = "2")]
    Reached(u32),
    #[prost(uint32, tag = "3")]
    Refused(u32),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Read {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(uint64, tag = "2")]
    ring: u64,
    #[prost(bytes = "bytes", tag = "3")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    key: Bytes,
    #[prost(uint32, tag = "5")]
    kind: u32,
    /// As in [`Replicate`].
    #[prost(uint32, tag = "6")]
    level: u32,
    #[prost(uint64, tag = "7")]
    round: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ReadAnswered {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(oneof = "Answer", tags = "2, 3, 4, 5, 6, 8")]
    answer: Option<Answer>,
    #[prost(uint64, tag = "7")]
    round: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Answer {
    #[prost(bytes = "bytes", tag = "2")]
    State(Bytes),
    #[prost(message, tag = "3")]
    NoState(()),
    #[prost(bytes = "bytes", tag = "4")]
    Digest(Bytes),
    #[prost(message, tag = "5")]
    NoDigest(()),
    #[prost(message, tag = "6")]
    Unknown(()),
    #[prost(message, tag = "8")]
    Behind(FootingMessage),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ForwardPut {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(uint64, tag = "2")]
    ring: u64,
    #[prost(message, optional, tag = "3")]
    asked: Option<PutRequestMessage>,
    #[prost(message, optional, tag = "4")]
    remaining: Option<Span>,
    #[prost(message, optional, tag = "5")]
    expires: Option<ProcessTimeMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PutAnswered {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(oneof = "PutResult", tags = "2, 3")]
    result: Option<PutResult>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum PutResult {
    #[prost(message, tag = "2")]
    Done(PutReplyMessage),
    #[prost(message, tag = "3")]
    Failed(RequestErrorMessage),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct List {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(uint64, tag = "2")]
    ring: u64,
    #[prost(message, optional, tag = "3")]
    asked: Option<ListRequestMessage>,
    /// As in [`Replicate`].
    #[prost(uint32, tag = "4")]
    level: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Listed {
    #[prost(fixed64, tag = "1")]
    request: u64,
    #[prost(message, optional, tag = "2")]
    page: Option<ListPageMessage>,
}

impl From<&ShardMessage> for ShardFrame {
    fn from(message: &ShardMessage) -> Self {
        Self { kind: Some(message.into()) }
    }
}

impl From<&ShardMessage> for ShardKind {
    fn from(message: &ShardMessage) -> Self {
        match message {
            ShardMessage::Replicate { request, epoch, round, purpose, key, state, acks } => {
                let (bucket, key) = from_object_key(key);
                Self::Replicate(Replicate {
                    request: request.to_bits(),
                    ring: epoch.ring.0,
                    level: epoch.level.code(),
                    bucket,
                    key,
                    state: state.as_bytes().clone(),
                    acks: acks.code(),
                    round: round.0,
                    purpose: match purpose {
                        Purpose::Write => None,
                        Purpose::Hint { owner } => Some(PurposeKind::Hint(owner.get())),
                        Purpose::Repair => Some(PurposeKind::Repair(())),
                    },
                })
            }
            ShardMessage::Replicated { request, round, kept_for, held, stage, mark } => {
                Self::Replicated(Replicated {
                    request: request.to_bits(),
                    round: round.0,
                    stage: Some(match stage {
                        Ok(stage) => Stage::Reached(stage.code()),
                        Err(refusal) => Stage::Refused(from_refusal(*refusal)),
                    }),
                    behind: match stage {
                        Err(ReplicateRefusal::Behind(epoch)) => Some((*epoch).into()),
                        Ok(_) | Err(_) => None,
                    },
                    kept_for: kept_for.map(NodeId::get),
                    mark: from_mark(*mark),
                    held: held.map(|held| u64::try_from(held.as_micros()).unwrap_or(u64::MAX)),
                })
            }
            ShardMessage::Read { request, epoch, round, key, kind } => {
                let (bucket, key) = from_object_key(key);
                Self::Read(Read {
                    request: request.to_bits(),
                    ring: epoch.ring.0,
                    level: epoch.level.code(),
                    bucket,
                    key,
                    kind: kind.code(),
                    round: round.0,
                })
            }
            ShardMessage::ReadAnswered { request, round, answer } => {
                Self::ReadAnswered(ReadAnswered {
                    request: request.to_bits(),
                    round: round.0,
                    answer: Some(answer.into()),
                })
            }
            ShardMessage::ForwardPut { request, ring, asked, remaining, expires } => {
                Self::ForwardPut(ForwardPut {
                    request: request.to_bits(),
                    ring: ring.0,
                    asked: Some(asked.into()),
                    remaining: Some((*remaining).into()),
                    expires: expires.map(Into::into),
                })
            }
            ShardMessage::PutAnswered { request, result } => Self::PutAnswered(PutAnswered {
                request: request.to_bits(),
                result: Some(match result {
                    Ok(reply) => PutResult::Done(reply.into()),
                    Err(error) => PutResult::Failed(error.into()),
                }),
            }),
            ShardMessage::List { request, epoch, asked } => Self::List(List {
                request: request.to_bits(),
                ring: epoch.ring.0,
                level: epoch.level.code(),
                asked: Some(asked.into()),
            }),
            ShardMessage::Listed { request, page } => Self::Listed(Listed {
                request: request.to_bits(),
                page: page.as_ref().map(ListPageMessage::from),
            }),
            ShardMessage::Changes { request, asked } => Self::Changes(Changes::of(*request, asked)),
            ShardMessage::ChangesAnswered { request, page } => {
                Self::ChangesAnswered(ChangesAnswered::of(*request, page.as_ref()))
            }
            ShardMessage::Exchange { request, ring, partition, round, ask } => {
                let place = (*ring, *partition, *round);
                Self::Exchange(Exchange::of(*request, place, ask))
            }
            ShardMessage::ExchangeAnswered { request, round, has, answer } => {
                Self::ExchangeAnswered(ExchangeAnswered::of(*request, *round, *has, answer))
            }
            ShardMessage::Collect { request, ring, partition, round, ask } => {
                let place = (*ring, *partition, *round);
                Self::Collect(Collect::of(*request, place, ask))
            }
            ShardMessage::AskStrong { request, number, epoch, round, key, question } => {
                Self::AskStrong(AskStrong::of((*request, *number), (*epoch, *round), key, question))
            }
            ShardMessage::StrongAnswered { request, number, answer, mark } => {
                Self::StrongAnswered(StrongAnswered::of(*request, *number, answer, *mark))
            }
            ShardMessage::ForwardStrong { request, ring, asked, remaining, expires } => {
                Self::ForwardStrong(ForwardStrong::of(
                    *request,
                    *ring,
                    asked,
                    (*remaining, *expires),
                ))
            }
            ShardMessage::StrongReplied { request, result } => {
                Self::StrongReplied(StrongReplied::of(*request, result))
            }
            ShardMessage::Probe { request, shard, mark } => {
                Self::Probe(Probe::of(*request, *shard, *mark))
            }
            ShardMessage::ProbeAnswered { request, answer } => {
                Self::ProbeAnswered(ProbeAnswered::of(*request, *answer))
            }
            ShardMessage::Collected { request, partition, round, answer } => {
                Self::Collected(Collected::of(*request, (*partition, *round), answer))
            }
        }
    }
}

impl From<Epoch> for FootingMessage {
    fn from(epoch: Epoch) -> Self {
        Self { ring: epoch.ring.0, level: epoch.level.code() }
    }
}

impl From<&ReadAnswer> for Answer {
    fn from(answer: &ReadAnswer) -> Self {
        match answer {
            ReadAnswer::State(Some(state)) => Self::State(state.as_bytes().clone()),
            ReadAnswer::State(None) => Self::NoState(()),
            ReadAnswer::Digest(Some(digest)) => Self::Digest(from_digest(digest)),
            ReadAnswer::Digest(None) => Self::NoDigest(()),
            ReadAnswer::Unknown => Self::Unknown(()),
            ReadAnswer::Behind(epoch) => Self::Behind((*epoch).into()),
        }
    }
}
