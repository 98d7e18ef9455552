//! Decodes and validates untrusted messages between shards.
//!
//! Keys, states and values share the bytes of their frame.

use std::sync::Arc;
use std::time::Duration;

use stator_core::encoded::EncodedState;
use stator_core::identity::NodeId;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::message::{
    Purpose, ReadResponse, ReplicateRefusal, RequestId, ShardMessage,
};
use stator_core::protocol::request::PutResponse;
use stator_core::protocol::snapshot::{MemberQuery, MoreRows, Snapshot};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::time::Stamp;
use stator_core::types::Receipt;

use super::super::code::{BEHIND_CODE, Code, decode_refusal};
use super::super::field::{decoded, digest, known_kind, object_key, required};
use super::super::generated::peer::{
    ShardFrame, put_result_message::Result as PutResult, read_response_message::Response,
    replicate::Purpose as PurposeKind, replicated::Stage, shard_frame::Kind as ShardKind,
};
use super::super::probe::decode_mark;
use crate::error::WireError;

impl TryFrom<ShardFrame> for ShardMessage {
    type Error = WireError;

    fn try_from(frame: ShardFrame) -> Result<Self, WireError> {
        Ok(match known_kind("shard_message.kind", frame.kind)? {
            ShardKind::Replicate(message) => Self::Replicate {
                request: RequestId::from_bits(message.request),
                epoch: decode_epoch(message.ring, message.level)?,
                round: CollectRound(message.round),
                purpose: match message.purpose {
                    None => Purpose::Write,
                    Some(PurposeKind::Hint(owner)) => Purpose::Hint { owner: NodeId::new(owner) },
                    Some(PurposeKind::Repair(())) => Purpose::Repair,
                },
                key: object_key("replicate.key", message.bucket, message.key)?,
                state: EncodedState::from_bytes(message.state),
                more_rows: decoded("replicate.more_rows", MoreRows::decode(message.more_rows))?,
                acks: Code::from_code("replicate.acks", message.acks)?,
            },
            ShardKind::Replicated(message) => Self::Replicated {
                request: RequestId::from_bits(message.request),
                round: CollectRound(message.round),
                hint_owner: message.hint_owner.map(NodeId::new),
                service_time: message.service_micros.map(Duration::from_micros),
                mark: decode_mark(message.mark),
                stage: match known_kind("replicated.stage", message.stage)? {
                    Stage::Reached(code) => Ok(Code::from_code("replicated.stage", code)?),
                    Stage::Refused(BEHIND_CODE) => {
                        let behind = required("replicated.behind", message.behind)?;
                        Err(ReplicateRefusal::Behind(decode_epoch(behind.ring, behind.level)?))
                    }
                    Stage::Refused(code) => Err(decode_refusal(code)?),
                },
            },
            ShardKind::Read(message) => Self::Read {
                request: RequestId::from_bits(message.request),
                epoch: decode_epoch(message.ring, message.level)?,
                round: CollectRound(message.round),
                key: object_key("read.key", message.bucket, message.key)?,
                members: decoded(
                    "read.members",
                    message.members.map(MemberQuery::decode).transpose(),
                )?
                .map(Arc::new),
                kind: Code::from_code("read.kind", message.kind)?,
            },
            ShardKind::ReadResponse(message) => Self::ReadResponse {
                request: RequestId::from_bits(message.request),
                round: CollectRound(message.round),
                response: known_kind("read_response.response", message.response)?.try_into()?,
            },
            ShardKind::ForwardPut(message) => Self::ForwardPut {
                request: RequestId::from_bits(message.request),
                ring: RingVersion(message.ring),
                body: Box::new(required("forward_put.body", message.body)?.try_into()?),
                remaining: required("forward_put.remaining", message.remaining)?
                    .duration("forward_put.remaining")?,
                expires: message.expires.map(Into::into),
                clock: Stamp::from_bits(message.clock),
            },
            ShardKind::PutResponse(message) => Self::PutResponse {
                request: RequestId::from_bits(message.request),
                result: match known_kind("put_response.result", message.result)? {
                    PutResult::Written(response) => {
                        let receipt = message.receipt.map(Receipt::decode).transpose();
                        let receipt = decoded("put_response.receipt", receipt)?.map(Arc::new);
                        Ok(PutResponse { receipt, ..response.try_into()? })
                    }
                    PutResult::Failed(error) => Err(error.try_into()?),
                },
            },
            ShardKind::List(message) => Self::List {
                request: RequestId::from_bits(message.request),
                epoch: decode_epoch(message.ring, message.level)?,
                body: Box::new(required("list.body", message.body)?.try_into()?),
            },
            ShardKind::ListResponse(message) => Self::ListResponse {
                request: RequestId::from_bits(message.request),
                page: message.page.map(TryInto::try_into).transpose()?.map(Box::new),
            },
            ShardKind::Probe(message) => message.into(),
            ShardKind::ProbeResponse(message) => message.into(),
            ShardKind::Keys(message) => message.try_into()?,
            ShardKind::KeysResponse(message) => message.try_into()?,
            ShardKind::Changes(message) => message.try_into()?,
            ShardKind::ChangesResponse(message) => message.try_into()?,
            ShardKind::Exchange(message) => message.try_into()?,
            ShardKind::ExchangeResponse(message) => message.try_into()?,
            ShardKind::Collect(message) => message.try_into()?,
            ShardKind::CollectResponse(message) => message.try_into()?,
            ShardKind::Paxos(message) => message.try_into()?,
            ShardKind::PaxosResponse(message) => message.try_into()?,
            ShardKind::ForwardStrong(message) => message.try_into()?,
            ShardKind::StrongResponse(message) => message.try_into()?,
        })
    }
}

pub(super) fn decode_epoch(ring: u64, level: u32) -> Result<Epoch, WireError> {
    Ok(Epoch { ring: RingVersion(ring), level: Code::from_code("epoch.level", level)? })
}

impl TryFrom<Response> for ReadResponse {
    type Error = WireError;

    fn try_from(response: Response) -> Result<Self, WireError> {
        Ok(match response {
            Response::State(state) => Self::State(Some(EncodedState::from_bytes(state))),
            Response::NoState(()) => Self::State(None),
            Response::Snapshot(bytes) => Self::Snapshot(Arc::new(decoded(
                "read_response.snapshot",
                Snapshot::decode(bytes),
            )?)),
            Response::Digest(bytes) => Self::Digest(Some(digest("read_response.digest", &bytes)?)),
            Response::NoDigest(()) => Self::Digest(None),
            Response::Unknown(()) => Self::Unknown,
            Response::Behind(behind) => Self::Behind(decode_epoch(behind.ring, behind.level)?),
        })
    }
}
