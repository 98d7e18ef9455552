//! Encodes messages between shards. [`decode`] is the inverse.

pub(super) mod compact;
mod decode;
pub(super) mod encoder;
mod strong;

use stator_core::identity::NodeId;
use stator_core::protocol::message::{Purpose, ReadResponse, ReplicateRefusal, ShardMessage};
use stator_core::ring::transfer::Epoch;

use super::code::{Code, encode_refusal};
use super::field::{encode_digest, encode_object_key};
use super::generated::peer::{
    Changes, ChangesResponseMessage, Collect, CollectResponseMessage, EpochMessage, Exchange,
    ExchangeResponseMessage, ForwardPut, ForwardStrong, Keys, KeysResponseMessage, List,
    ListPageMessage, ListResponseMessage, Paxos, PaxosResponseMessage, Probe, ProbeResponseMessage,
    PutResultMessage, Read, ReadResponseMessage, Replicate, Replicated, ShardFrame,
    StrongResponseMessage, put_result_message::Result as PutResult,
    read_response_message::Response, replicate::Purpose as PurposeKind, replicated::Stage,
    shard_frame::Kind as ShardKind,
};
use super::probe::encode_mark;

impl From<&ShardMessage> for ShardFrame {
    fn from(message: &ShardMessage) -> Self {
        Self { kind: Some(message.into()) }
    }
}

impl From<&ShardMessage> for ShardKind {
    fn from(message: &ShardMessage) -> Self {
        match message {
            ShardMessage::Replicate {
                request,
                epoch,
                round,
                purpose,
                key,
                state,
                more_rows,
                acks,
            } => {
                let (bucket, key) = encode_object_key(key);
                Self::Replicate(Replicate {
                    request: request.to_bits(),
                    ring: epoch.ring.0,
                    level: epoch.level.code(),
                    bucket,
                    key,
                    state: state.as_bytes().clone(),
                    more_rows: more_rows.encode(),
                    acks: acks.code(),
                    round: round.0,
                    purpose: match purpose {
                        Purpose::Write => None,
                        Purpose::Hint { owner } => Some(PurposeKind::Hint(owner.get())),
                        Purpose::Repair => Some(PurposeKind::Repair(())),
                    },
                })
            }
            ShardMessage::Replicated { request, round, hint_owner, service_time, stage, mark } => {
                Self::Replicated(Replicated {
                    request: request.to_bits(),
                    round: round.0,
                    stage: Some(match stage {
                        Ok(stage) => Stage::Reached(stage.code()),
                        Err(refusal) => Stage::Refused(encode_refusal(*refusal)),
                    }),
                    behind: match stage {
                        Err(ReplicateRefusal::Behind(epoch)) => Some((*epoch).into()),
                        Ok(_) | Err(_) => None,
                    },
                    hint_owner: hint_owner.map(NodeId::get),
                    mark: encode_mark(*mark),
                    service_micros: service_time
                        .map(|duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)),
                })
            }
            ShardMessage::Read { request, epoch, round, key, members, kind } => {
                let (bucket, key) = encode_object_key(key);
                Self::Read(Read {
                    request: request.to_bits(),
                    ring: epoch.ring.0,
                    level: epoch.level.code(),
                    bucket,
                    key,
                    members: members.as_ref().map(|members| members.encode()),
                    kind: kind.code(),
                    round: round.0,
                })
            }
            ShardMessage::ReadResponse { request, round, response } => {
                Self::ReadResponse(ReadResponseMessage {
                    request: request.to_bits(),
                    round: round.0,
                    response: Some(response.into()),
                })
            }
            ShardMessage::ForwardPut { request, ring, body, remaining, expires, clock } => {
                Self::ForwardPut(ForwardPut {
                    clock: clock.to_bits(),
                    request: request.to_bits(),
                    ring: ring.0,
                    body: Some(body.as_ref().into()),
                    remaining: Some((*remaining).into()),
                    expires: expires.map(Into::into),
                })
            }
            ShardMessage::PutResponse { request, result } => Self::PutResponse(PutResultMessage {
                request: request.to_bits(),
                receipt: result.as_ref().ok().and_then(|put| Some(put.receipt.as_ref()?.encode())),
                result: Some(match result {
                    Ok(response) => PutResult::Written(response.into()),
                    Err(error) => PutResult::Failed(error.into()),
                }),
            }),
            ShardMessage::List { request, epoch, body } => Self::List(List {
                request: request.to_bits(),
                ring: epoch.ring.0,
                level: epoch.level.code(),
                body: Some(body.as_ref().into()),
            }),
            ShardMessage::ListResponse { request, page } => {
                Self::ListResponse(ListResponseMessage {
                    request: request.to_bits(),
                    page: page.as_deref().map(ListPageMessage::from),
                })
            }
            ShardMessage::Keys { request, body } => Self::Keys(Keys::new(*request, body)),
            ShardMessage::KeysResponse { request, page } => {
                Self::KeysResponse(KeysResponseMessage::new(*request, page.as_deref()))
            }
            ShardMessage::Changes { request, body } => Self::Changes(Changes::new(*request, body)),
            ShardMessage::ChangesResponse { request, page } => {
                Self::ChangesResponse(ChangesResponseMessage::new(*request, page.as_deref()))
            }
            ShardMessage::Exchange { request, ring, partition, round, body } => {
                Self::Exchange(Exchange::new(*request, *ring, *partition, *round, body))
            }
            ShardMessage::ExchangeResponse { request, round, completeness, response } => {
                Self::ExchangeResponse(ExchangeResponseMessage::new(
                    *request,
                    *round,
                    *completeness,
                    response,
                ))
            }
            ShardMessage::Collect { request, ring, partition, round, body } => {
                Self::Collect(Collect::new(*request, *ring, *partition, *round, body))
            }
            ShardMessage::Paxos { request, number, epoch, round, key, body } => {
                Self::Paxos(Paxos::new(*request, *number, *epoch, *round, key, body))
            }
            ShardMessage::PaxosResponse { request, number, response, mark } => {
                Self::PaxosResponse(PaxosResponseMessage::new(*request, *number, response, *mark))
            }
            ShardMessage::ForwardStrong {
                request,
                ring,
                body,
                remaining,
                expires,
                keeps_value,
            } => Self::ForwardStrong(ForwardStrong::new(
                *request,
                *ring,
                body,
                *keeps_value,
                *remaining,
                *expires,
            )),
            ShardMessage::StrongResponse { request, result } => {
                Self::StrongResponse(StrongResponseMessage::new(*request, result))
            }
            ShardMessage::Probe { request, shard, mark } => {
                Self::Probe(Probe::new(*request, *shard, *mark))
            }
            ShardMessage::ProbeResponse { request, response } => {
                Self::ProbeResponse(ProbeResponseMessage::new(*request, *response))
            }
            ShardMessage::CollectResponse { request, partition, round, response } => {
                Self::CollectResponse(CollectResponseMessage::new(
                    *request, *partition, *round, response,
                ))
            }
        }
    }
}

impl From<Epoch> for EpochMessage {
    fn from(epoch: Epoch) -> Self {
        Self { ring: epoch.ring.0, level: epoch.level.code() }
    }
}

impl From<&ReadResponse> for Response {
    fn from(response: &ReadResponse) -> Self {
        match response {
            ReadResponse::State(Some(state)) => Self::State(state.as_bytes().clone()),
            ReadResponse::State(None) => Self::NoState(()),
            ReadResponse::Snapshot(snapshot) => Self::Snapshot(snapshot.encode()),
            ReadResponse::Digest(Some(digest)) => Self::Digest(encode_digest(digest)),
            ReadResponse::Digest(None) => Self::NoDigest(()),
            ReadResponse::Unknown => Self::Unknown(()),
            ReadResponse::Behind(epoch) => Self::Behind((*epoch).into()),
        }
    }
}
