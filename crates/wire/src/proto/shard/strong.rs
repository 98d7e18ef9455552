//! Messages about strong keys.

use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{Ballot, Content, ObjectKey, ObjectState, StrongState, WriteId};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::protocol::probe::ProcessTime;
use stator_core::protocol::request::{RequestError, StrongOutcome, StrongRequest};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::strong::{
    Change, Condition, EncodedStrong, PaxosRequest, PaxosResponse, Refusal, Revision, Work, Write,
};
use stator_core::time::WallTime;

use super::decode::decode_epoch;
use crate::error::WireError;
use crate::proto::code::Code;
use crate::proto::field::{Field, encode_object_key, known_kind, object_key, required};
use crate::proto::generated::peer::{
    AcceptMessage, AddMessage, DuplicateMessage, ForwardStrong, Paxos, PaxosResponseMessage,
    RefusedMessage, RevisionMessage, StrongBallotMessage, StrongResponseMessage, VersionsMessage,
    WriteMessage, paxos::Body as RequestKind, paxos_response_message::Response as ResponseKind,
    refused_message::Reason as RefusalKind, strong_response_message::Result as ResultKind,
    write_message::Change as ChangeKind, write_message::Condition as ConditionKind,
};
use crate::proto::probe::{decode_mark, encode_mark};

impl From<Revision> for RevisionMessage {
    fn from(revision: Revision) -> Self {
        Self {
            version: revision.version,
            has_value: revision.has_value,
            expires_at: revision.expires_at.map(WallTime::as_millis),
            last_write_high: (revision.last_write.0 >> 64) as u64,
            last_write_low: revision.last_write.0 as u64,
        }
    }
}

impl From<RevisionMessage> for Revision {
    fn from(message: RevisionMessage) -> Self {
        Self {
            version: message.version,
            has_value: message.has_value,
            expires_at: message.expires_at.map(WallTime::from_millis),
            last_write: join_id(message.last_write_high, message.last_write_low),
        }
    }
}

/// Splits a write id into its high and low halves.
const fn split_id(id: WriteId) -> (u64, u64) {
    ((id.0 >> 64) as u64, id.0 as u64)
}

fn join_id(high: u64, low: u64) -> WriteId {
    WriteId(u128::from(high) << 64 | u128::from(low))
}

fn decode_state(
    field: Field,
    bytes: &Bytes,
    legacy: Option<&Bytes>,
) -> Result<StrongState, WireError> {
    let invalid = |source| WireError::State { field, source };
    let state = StrongState::decode(bytes).map_err(invalid)?;
    Ok(match legacy {
        Some(object) => state.with_legacy(ObjectState::decode(object).map_err(invalid)?),
        None => state,
    })
}

/// Encodes the state's legacy siblings. They go in a separate field so that nodes that don't support them can
/// skip it.
fn encode_legacy(state: &StrongState) -> Option<Bytes> {
    state.legacy.as_deref().map(ObjectState::encode)
}

impl From<Ballot> for StrongBallotMessage {
    fn from(ballot: Ballot) -> Self {
        Self { round: ballot.round, draw: ballot.draw }
    }
}

impl From<StrongBallotMessage> for Ballot {
    fn from(ballot: StrongBallotMessage) -> Self {
        Self { round: ballot.round, draw: ballot.draw }
    }
}

/// Encodes a request. Any legacy siblings in its state are returned separately.
fn encode_request(request: &PaxosRequest) -> (RequestKind, Option<Bytes>) {
    let parts = |encoded: &EncodedStrong| match encoded.decode() {
        Ok(state) if state.legacy.is_some() => {
            (state.encode_without_legacy(), encode_legacy(&state))
        }
        _ => (encoded.encoded().as_bytes().clone(), None),
    };
    match request {
        PaxosRequest::Read => (RequestKind::Read(()), None),
        PaxosRequest::ReadBallot => (RequestKind::ReadBallot(()), None),
        PaxosRequest::Prepare(ballot) => (RequestKind::Prepare((*ballot).into()), None),
        PaxosRequest::Accept { state, next } => {
            let (state, legacy) = parts(state);
            (RequestKind::Accept(AcceptMessage { state, next: Some((*next).into()) }), legacy)
        }
        PaxosRequest::Copy(state) => {
            let (state, legacy) = parts(state);
            (RequestKind::Copy(state), legacy)
        }
    }
}

fn decode_request(kind: RequestKind, legacy: Option<&Bytes>) -> Result<PaxosRequest, WireError> {
    Ok(match kind {
        RequestKind::Read(()) => PaxosRequest::Read,
        RequestKind::ReadBallot(()) => PaxosRequest::ReadBallot,
        RequestKind::Prepare(ballot) => PaxosRequest::Prepare(ballot.into()),
        RequestKind::Accept(accept) => PaxosRequest::Accept {
            state: EncodedStrong::from_state(&decode_state("paxos.accept", &accept.state, legacy)?),
            next: required("paxos.next", accept.next)?.into(),
        },
        RequestKind::Copy(bytes) => PaxosRequest::Copy(EncodedStrong::from_state(&decode_state(
            "paxos.copy",
            &bytes,
            legacy,
        )?)),
    })
}

impl Paxos {
    pub(super) fn new(
        request: RequestId,
        number: u64,
        epoch: Epoch,
        round: CollectRound,
        key: &ObjectKey,
        body: &PaxosRequest,
    ) -> Self {
        let ((bucket, key), (body, legacy)) = (encode_object_key(key), encode_request(body));
        Self {
            request: request.to_bits(),
            number,
            ring: epoch.ring.0,
            level: epoch.level.code(),
            round: round.0,
            bucket,
            key,
            body: Some(body),
            legacy,
        }
    }
}

impl TryFrom<Paxos> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Paxos) -> Result<Self, WireError> {
        Ok(Self::Paxos {
            request: RequestId::from_bits(message.request),
            number: message.number,
            epoch: decode_epoch(message.ring, message.level)?,
            round: CollectRound(message.round),
            key: object_key("paxos.key", message.bucket, message.key)?,
            body: Box::new(decode_request(
                known_kind("paxos.body", message.body)?,
                message.legacy.as_ref(),
            )?),
        })
    }
}

impl PaxosResponseMessage {
    pub(super) fn new(
        request: RequestId,
        number: u64,
        response: &Result<PaxosResponse, Epoch>,
        mark: Mark,
    ) -> Self {
        let legacy = match response {
            Ok(PaxosResponse::State { state, .. }) => encode_legacy(state),
            _ => None,
        };
        let response = match response {
            Ok(PaxosResponse::State { state, is_durable: true }) => {
                ResponseKind::Durable(state.encode_without_legacy())
            }
            Ok(PaxosResponse::State { state, is_durable: false }) => {
                ResponseKind::Received(state.encode_without_legacy())
            }
            Ok(PaxosResponse::Ballot(ballot)) => ResponseKind::Ballot((*ballot).into()),
            Ok(PaxosResponse::Accepted) => ResponseKind::Accepted(()),
            Ok(PaxosResponse::Outbid(ballot)) => ResponseKind::Outbid((*ballot).into()),
            Err(epoch) => ResponseKind::Behind((*epoch).into()),
        };
        Self {
            request: request.to_bits(),
            number,
            response: Some(response),
            mark: encode_mark(mark),
            legacy,
        }
    }
}

impl TryFrom<PaxosResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: PaxosResponseMessage) -> Result<Self, WireError> {
        let state_response = |bytes: &Bytes, is_durable| {
            Ok::<_, WireError>(PaxosResponse::State {
                state: decode_state("paxos_response.state", bytes, message.legacy.as_ref())?,
                is_durable,
            })
        };
        Ok(Self::PaxosResponse {
            request: RequestId::from_bits(message.request),
            number: message.number,
            mark: decode_mark(message.mark),
            response: Box::new(match known_kind("paxos_response.response", message.response)? {
                ResponseKind::Durable(bytes) => Ok(state_response(&bytes, true)?),
                ResponseKind::Received(bytes) => Ok(state_response(&bytes, false)?),
                ResponseKind::Ballot(ballot) => Ok(PaxosResponse::Ballot(ballot.into())),
                ResponseKind::Accepted(()) => Ok(PaxosResponse::Accepted),
                ResponseKind::Outbid(ballot) => Ok(PaxosResponse::Outbid(ballot.into())),
                ResponseKind::Behind(behind) => Err(decode_epoch(behind.ring, behind.level)?),
            }),
        })
    }
}

impl From<&Write> for WriteMessage {
    fn from(write: &Write) -> Self {
        let (id_high, id_low) = split_id(write.id);
        Self {
            id_high,
            id_low,
            requested_at: write.requested_at.as_millis(),
            may_be_applied: write.may_be_applied,
            has_client_id: write.has_client_id,
            fence: write.fence,
            keeps_expiry: write.keeps_expiry,
            condition: Some(match &write.condition {
                Condition::None => ConditionKind::Always(()),
                Condition::Versions(versions) => {
                    ConditionKind::Versions(VersionsMessage { versions: versions.clone() })
                }
                Condition::Not(versions) => {
                    ConditionKind::Not(VersionsMessage { versions: versions.clone() })
                }
                Condition::Exists => ConditionKind::Exists(()),
                Condition::Equals(bytes) => ConditionKind::Equals(bytes.clone()),
                Condition::Unchanged(revision) => ConditionKind::Versions(VersionsMessage {
                    versions: vec![revision.visible_version()],
                }),
            }),
            revision: match write.condition {
                Condition::Unchanged(revision) => Some(revision.into()),
                _ => None,
            },
            change: Some(match &write.change {
                Change::Put(value) => ChangeKind::Put((&Content::Value(value.clone())).into()),
                Change::Delete => ChangeKind::Put((&Content::Tombstone).into()),
                Change::Add { delta, expires_at } => ChangeKind::Add(AddMessage {
                    number: *delta,
                    expires_at: expires_at.map(WallTime::as_millis),
                }),
                Change::Append(bytes) => ChangeKind::Append(bytes.clone()),
                Change::Expire(Some(at)) => ChangeKind::ExpireAt(at.as_millis()),
                Change::Expire(None) => ChangeKind::NeverExpire(()),
            }),
        }
    }
}

impl TryFrom<WriteMessage> for Write {
    type Error = WireError;

    fn try_from(write: WriteMessage) -> Result<Self, WireError> {
        Ok(Self {
            id: join_id(write.id_high, write.id_low),
            requested_at: WallTime::from_millis(write.requested_at),
            may_be_applied: write.may_be_applied,
            has_client_id: write.has_client_id,
            fence: write.fence,
            keeps_expiry: write.keeps_expiry,
            condition: match known_kind("write.condition", write.condition)? {
                _ if let Some(revision) = write.revision => Condition::Unchanged(revision.into()),
                ConditionKind::Always(()) => Condition::None,
                ConditionKind::Versions(message) => Condition::Versions(message.versions),
                ConditionKind::Not(message) => Condition::Not(message.versions),
                ConditionKind::Exists(()) => Condition::Exists,
                ConditionKind::Equals(bytes) => Condition::Equals(bytes),
            },
            change: match known_kind("write.change", write.change)? {
                ChangeKind::Put(content) => match content.try_into()? {
                    Content::Value(value) => Change::Put(value),
                    Content::Tombstone => Change::Delete,
                },
                ChangeKind::Add(AddMessage { number: delta, expires_at }) => {
                    Change::Add { delta, expires_at: expires_at.map(WallTime::from_millis) }
                }
                ChangeKind::Append(bytes) => Change::Append(bytes),
                ChangeKind::ExpireAt(at) => Change::Expire(Some(WallTime::from_millis(at))),
                ChangeKind::NeverExpire(()) => Change::Expire(None),
            },
        })
    }
}

impl ForwardStrong {
    pub(super) fn new(
        request: RequestId,
        ring: RingVersion,
        body: &StrongRequest,
        keeps_value: bool,
        remaining: Duration,
        expires: Option<ProcessTime>,
    ) -> Self {
        let (bucket, key) = encode_object_key(&body.key);
        let write = match &body.work {
            Work::Read | Work::Repair => None,
            Work::Write(write) => Some(write.into()),
        };
        let (request, remaining) = (request.to_bits(), Some(remaining.into()));
        Self {
            request,
            ring: ring.0,
            remaining,
            bucket,
            key,
            write,
            expires: expires.map(Into::into),
            keeps_value,
        }
    }
}

impl TryFrom<ForwardStrong> for ShardMessage {
    type Error = WireError;

    fn try_from(message: ForwardStrong) -> Result<Self, WireError> {
        let key = object_key("forward_strong.key", message.bucket, message.key)?;
        let write = message.write.map(Write::try_from).transpose()?;
        Ok(Self::ForwardStrong {
            request: RequestId::from_bits(message.request),
            ring: RingVersion(message.ring),
            body: Box::new(StrongRequest {
                key,
                work: write.map_or(Work::Read, Work::Write),
                context: None,
            }),
            remaining: required("forward_strong.remaining", message.remaining)?
                .duration("forward_strong.remaining")?,
            expires: message.expires.map(Into::into),
            keeps_value: message.keeps_value,
        })
    }
}

impl StrongResponseMessage {
    pub(super) fn new(request: RequestId, result: &Result<StrongOutcome, RequestError>) -> Self {
        let legacy = match result {
            Ok(StrongOutcome::State(state) | StrongOutcome::Refused(_, state)) => {
                encode_legacy(state)
            }
            _ => None,
        };
        let result = match result {
            Ok(StrongOutcome::State(state)) => ResultKind::State(state.encode_without_legacy()),
            Ok(StrongOutcome::Duplicate { version, sum }) => {
                ResultKind::Duplicate(DuplicateMessage { version: *version, sum: *sum })
            }
            Ok(StrongOutcome::Refused(reason, state)) => ResultKind::Refused(RefusedMessage {
                state: state.encode_without_legacy(),
                reason: Some(match reason {
                    Refusal::Condition => RefusalKind::Condition(()),
                    Refusal::Fence(token) => RefusalKind::Fence(*token),
                    Refusal::NotANumber => RefusalKind::NotANumber(()),
                    Refusal::TooLarge => RefusalKind::TooLarge(()),
                    Refusal::IdReused => RefusalKind::IdReused(()),
                }),
            }),
            Err(error) => ResultKind::Failed(error.into()),
        };
        Self { request: request.to_bits(), result: Some(result), legacy }
    }
}

impl TryFrom<StrongResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: StrongResponseMessage) -> Result<Self, WireError> {
        let request = RequestId::from_bits(message.request);
        let legacy = message.legacy.as_ref();
        let result = match known_kind("strong_response.result", message.result)? {
            ResultKind::State(bytes) => {
                Ok(StrongOutcome::State(decode_state("strong_response.state", &bytes, legacy)?))
            }
            ResultKind::Duplicate(DuplicateMessage { version, sum }) => {
                Ok(StrongOutcome::Duplicate { version, sum })
            }
            ResultKind::Refused(refusal) => {
                let reason = match known_kind("strong_response.reason", refusal.reason)? {
                    RefusalKind::Condition(()) => Refusal::Condition,
                    RefusalKind::Fence(token) => Refusal::Fence(token),
                    RefusalKind::NotANumber(()) => Refusal::NotANumber,
                    RefusalKind::TooLarge(()) => Refusal::TooLarge,
                    RefusalKind::IdReused(()) => Refusal::IdReused,
                };
                Ok(StrongOutcome::Refused(
                    reason,
                    decode_state("strong_response.refused", &refusal.state, legacy)?,
                ))
            }
            ResultKind::Failed(error) => Err(error.try_into()?),
        };
        Ok(Self::StrongResponse { request, result: Box::new(result) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_that_keeps_the_expiry_round_trips() {
        let write = Write::new(WallTime::default(), Condition::None, Change::Delete);
        let write = Write { keeps_expiry: true, ..write };
        assert_eq!(Write::try_from(WriteMessage::from(&write)).ok(), Some(write));
    }
}
