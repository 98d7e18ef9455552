//! Encodes and decodes the errors of forwarded requests.

use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::RequestError;
use stator_core::types::{Kind, TypeError};

use super::code::Code;
use super::field::{byte, known_kind, partition};
use super::generated::common::{
    RequestErrorMessage, Shortfall, Siblings, TypeErrorMessage,
    request_error_message::Kind as ErrorKind,
};
use crate::error::WireError;

impl From<&TypeError> for TypeErrorMessage {
    fn from(error: &TypeError) -> Self {
        let with_code = |code| Self { code, ..Self::default() };
        match error {
            TypeError::WrongType { found: actual, asked: requested } => Self {
                actual: actual.map(|kind| kind as u32),
                requested: *requested as u32,
                ..with_code(0)
            },
            TypeError::NotANumber => with_code(1),
            TypeError::Overflow => with_code(2),
            TypeError::Full => with_code(3),
            TypeError::Unsure => with_code(4),
            TypeError::Invalid(reason) => Self { reason: reason.clone(), ..with_code(5) },
            TypeError::Unsupported(reason) => Self { reason: reason.clone(), ..with_code(6) },
        }
    }
}

impl TryFrom<TypeErrorMessage> for TypeError {
    type Error = WireError;

    fn try_from(message: TypeErrorMessage) -> Result<Self, WireError> {
        let kind =
            |index: u32| known_kind("type_error.kind", Kind::ALL.get(index as usize).copied());
        Ok(match message.code {
            0 => Self::WrongType {
                found: message.actual.map(kind).transpose()?,
                asked: kind(message.requested)?,
            },
            1 => Self::NotANumber,
            2 => Self::Overflow,
            3 => Self::Full,
            4 => Self::Unsure,
            5 => Self::Invalid(message.reason),
            6 => Self::Unsupported(message.reason),
            _ => return Err(WireError::UnknownKind { field: "type_error.code" }),
        })
    }
}

impl Shortfall {
    fn new(needed: u8, actual: u8) -> Self {
        Self { needed: needed.into(), actual: actual.into() }
    }

    fn decode(self) -> Result<(u8, u8), WireError> {
        Ok((byte("shortfall.needed", self.needed)?, byte("shortfall.actual", self.actual)?))
    }
}

impl From<&RequestError> for RequestErrorMessage {
    fn from(error: &RequestError) -> Self {
        let kind = match *error {
            RequestError::Context(error) => ErrorKind::Context(error.code()),
            RequestError::Quorum(ref quorum_error) => ErrorKind::Quorum(quorum_error.into()),
            RequestError::NotEnoughReplicas { needed, reachable }
            | RequestError::NotEnoughRegions { needed, reachable } => {
                ErrorKind::NotEnoughReplicas(Shortfall::new(needed, reachable))
            }
            RequestError::TooManySiblings { siblings, max } => {
                ErrorKind::TooManySiblings(Siblings { siblings, max })
            }
            RequestError::Overloaded | RequestError::ClocksDisagree => ErrorKind::Overloaded(()),
            RequestError::Moving { partition } => ErrorKind::Moving(partition.get()),
            RequestError::NotMember => ErrorKind::NotMember(()),
            RequestError::Expired | RequestError::Stalled => ErrorKind::Expired(()),
            RequestError::Indeterminate { needed, acked } => {
                ErrorKind::Indeterminate(Shortfall::new(needed, acked))
            }
            RequestError::ReadTimeout { needed, received } => {
                ErrorKind::ReadTimeout(Shortfall::new(needed, received))
            }
            RequestError::Damaged(ref detail) => ErrorKind::Damaged(detail.clone()),
            RequestError::DiskReserve => ErrorKind::DiskReserve(()),
            RequestError::Changed { version } => ErrorKind::Changed(version),
            RequestError::Overtaken => ErrorKind::Overtaken(()),
            RequestError::MajorityOnly => ErrorKind::MajorityOnly(()),
            RequestError::Forgotten => ErrorKind::Forgotten(()),
            RequestError::Type(ref error) => ErrorKind::Type(error.into()),
            RequestError::LaterRound(round) => ErrorKind::LaterRound(round.0),
            RequestError::BucketDropped => ErrorKind::BucketDropped(()),
            RequestError::Converting => ErrorKind::Converting(()),
            RequestError::Converted => ErrorKind::Converted(()),
            RequestError::Partial(_) => ErrorKind::Indeterminate(Shortfall::new(1, 0)),
            // An error without an encoding is sent without a kind. The receiver ignores the message, and
            // the put ends as indeterminate.
            _ => return Self::default(),
        };
        Self {
            kind: Some(kind),
            clocks_disagree: *error == RequestError::ClocksDisagree,
            counts_regions: matches!(error, RequestError::NotEnoughRegions { .. }),
        }
    }
}

impl TryFrom<RequestErrorMessage> for RequestError {
    type Error = WireError;

    fn try_from(error: RequestErrorMessage) -> Result<Self, WireError> {
        Ok(match known_kind("request_error.kind", error.kind)? {
            ErrorKind::Context(code) => {
                Self::Context(Code::from_code("request_error.context", code)?)
            }
            ErrorKind::Quorum(quorum_error) => Self::Quorum(quorum_error.try_into()?),
            ErrorKind::NotEnoughReplicas(shortfall) => {
                let (needed, reachable) = shortfall.decode()?;
                if error.counts_regions {
                    Self::NotEnoughRegions { needed, reachable }
                } else {
                    Self::NotEnoughReplicas { needed, reachable }
                }
            }
            ErrorKind::TooManySiblings(Siblings { siblings, max }) => {
                Self::TooManySiblings { siblings, max }
            }
            ErrorKind::Overloaded(()) if error.clocks_disagree => Self::ClocksDisagree,
            ErrorKind::Overloaded(()) => Self::Overloaded,
            ErrorKind::Moving(index) => {
                Self::Moving { partition: partition("request_error.moving", index)? }
            }
            ErrorKind::NotMember(()) => Self::NotMember,
            ErrorKind::Expired(()) => Self::Expired,
            ErrorKind::Indeterminate(shortfall) => {
                let (needed, acked) = shortfall.decode()?;
                Self::Indeterminate { needed, acked }
            }
            ErrorKind::ReadTimeout(shortfall) => {
                let (needed, received) = shortfall.decode()?;
                Self::ReadTimeout { needed, received }
            }
            ErrorKind::Damaged(detail) => Self::Damaged(detail),
            ErrorKind::DiskReserve(()) => Self::DiskReserve,
            ErrorKind::Changed(version) => Self::Changed { version },
            ErrorKind::Overtaken(()) => Self::Overtaken,
            ErrorKind::MajorityOnly(()) => Self::MajorityOnly,
            ErrorKind::BucketDropped(()) => Self::BucketDropped,
            ErrorKind::Converting(()) => Self::Converting,
            ErrorKind::Converted(()) => Self::Converted,
            ErrorKind::Forgotten(()) => Self::Forgotten,
            ErrorKind::Type(error) => Self::Type(error.try_into()?),
            ErrorKind::LaterRound(round) => Self::LaterRound(CollectRound(round)),
        })
    }
}
