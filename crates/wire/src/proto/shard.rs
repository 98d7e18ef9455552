//! Messages between shards for gets and puts. [`read`] decodes them.

pub(super) mod compact;
pub(super) mod encoder;
mod read;
mod strong;

use stator_core::identity::NodeId;
use stator_core::protocol::message::{Purpose, ReadResponse, ReplicateRefusal, ShardMessage};
use stator_core::ring::transfer::Epoch;

use super::code::{Code, from_refusal};
use super::field::{from_digest, from_object_key};
use super::generated::peer::{
    AskStrong, Changes, ChangesAnswered, Collect, Collected, Exchange, ExchangeAnswered,
    FootingMessage, ForwardPut, ForwardStrong, Keys, KeysAnswered, List, ListPageMessage, Listed,
    Probe, ProbeAnswered, PutAnswered, Read, ReadAnswered, Replicate, Replicated, ShardFrame,
    StrongAnswered, StrongReplied, put_answered::Result as PutResult, read_answered::Answer,
    replicate::Purpose as PurposeKind, replicated::Stage, shard_frame::Kind as ShardKind,
};
use super::probe::from_mark;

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
            ShardMessage::Replicated {
                request,
                round,
                hint_owner: kept_for,
                service_time: held,
                stage,
                mark,
            } => Self::Replicated(Replicated {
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
            }),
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
            ShardMessage::ReadResponse { request, round, response: answer } => {
                Self::ReadAnswered(ReadAnswered {
                    request: request.to_bits(),
                    round: round.0,
                    answer: Some(answer.into()),
                })
            }
            ShardMessage::ForwardPut { request, ring, body: asked, remaining, expires } => {
                Self::ForwardPut(ForwardPut {
                    request: request.to_bits(),
                    ring: ring.0,
                    asked: Some(asked.as_ref().into()),
                    remaining: Some((*remaining).into()),
                    expires: expires.map(Into::into),
                })
            }
            ShardMessage::PutResponse { request, result } => Self::PutAnswered(PutAnswered {
                request: request.to_bits(),
                result: Some(match result {
                    Ok(reply) => PutResult::Done(reply.into()),
                    Err(error) => PutResult::Failed(error.into()),
                }),
            }),
            ShardMessage::List { request, epoch, body: asked } => Self::List(List {
                request: request.to_bits(),
                ring: epoch.ring.0,
                level: epoch.level.code(),
                asked: Some(asked.as_ref().into()),
            }),
            ShardMessage::ListResponse { request, page } => Self::Listed(Listed {
                request: request.to_bits(),
                page: page.as_ref().map(ListPageMessage::from),
            }),
            ShardMessage::Keys { request, body: asked } => Self::Keys(Keys::of(*request, asked)),
            ShardMessage::KeysResponse { request, page } => {
                Self::KeysAnswered(KeysAnswered::of(*request, page.as_deref()))
            }
            ShardMessage::Changes { request, body: asked } => {
                Self::Changes(Changes::of(*request, asked))
            }
            ShardMessage::ChangesResponse { request, page } => {
                Self::ChangesAnswered(ChangesAnswered::of(*request, page.as_deref()))
            }
            ShardMessage::Exchange { request, ring, partition, round, body: ask } => {
                let place = (*ring, *partition, *round);
                Self::Exchange(Exchange::of(*request, place, ask))
            }
            ShardMessage::ExchangeResponse {
                request,
                round,
                completeness: has,
                response: answer,
            } => Self::ExchangeAnswered(ExchangeAnswered::of(*request, *round, *has, answer)),
            ShardMessage::Collect { request, ring, partition, round, body: ask } => {
                let place = (*ring, *partition, *round);
                Self::Collect(Collect::of(*request, place, ask))
            }
            ShardMessage::Paxos { request, number, epoch, round, key, body: question } => {
                Self::AskStrong(AskStrong::of((*request, *number), (*epoch, *round), key, question))
            }
            ShardMessage::PaxosResponse { request, number, response: answer, mark } => {
                Self::StrongAnswered(StrongAnswered::of(*request, *number, answer, *mark))
            }
            ShardMessage::ForwardStrong {
                request,
                ring,
                body: asked,
                remaining,
                expires,
                keeps_value,
            } => Self::ForwardStrong(ForwardStrong::of(
                *request,
                *ring,
                (asked, *keeps_value),
                (*remaining, *expires),
            )),
            ShardMessage::StrongResponse { request, result } => {
                Self::StrongReplied(StrongReplied::of(*request, result))
            }
            ShardMessage::Probe { request, shard, mark } => {
                Self::Probe(Probe::of(*request, *shard, *mark))
            }
            ShardMessage::ProbeResponse { request, response: answer } => {
                Self::ProbeAnswered(ProbeAnswered::of(*request, *answer))
            }
            ShardMessage::CollectResponse { request, partition, round, response: answer } => {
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

impl From<&ReadResponse> for Answer {
    fn from(answer: &ReadResponse) -> Self {
        match answer {
            ReadResponse::State(Some(state)) => Self::State(state.as_bytes().clone()),
            ReadResponse::State(None) => Self::NoState(()),
            ReadResponse::Digest(Some(digest)) => Self::Digest(from_digest(digest)),
            ReadResponse::Digest(None) => Self::NoDigest(()),
            ReadResponse::Unknown => Self::Unknown(()),
            ReadResponse::Behind(epoch) => Self::Behind((*epoch).into()),
        }
    }
}
