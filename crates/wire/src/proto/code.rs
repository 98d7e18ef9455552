//! Wire codes for enums. Most start at 1, so that a missing field isn't mistaken for the first variant.

use stator_core::object::ConflictRule;
use stator_core::object::context::ContextError;
use stator_core::protocol::message::{AckMode, AckStage, ReadKind, ReplicateRefusal};
use stator_core::quorum::QuorumMode;
use stator_core::ring::StageSlot;
use stator_core::ring::transfer::MoveLevel;

use super::field::Field;
use crate::client::{Denial, OversizedPart};
use crate::error::WireError;

/// An enum whose values are sent as numbers.
pub(super) trait Code: Sized {
    fn code(self) -> u32;
    fn from_code(field: Field, code: u32) -> Result<Self, WireError>;
}

macro_rules! codes {
    ($($kind:ident { $($value:ident = $code:literal),+ })+) => {$(
        impl Code for $kind {
            fn code(self) -> u32 {
                match self {
                    $(Self::$value => $code,)+
                }
            }

            fn from_code(field: Field, code: u32) -> Result<Self, WireError> {
                match code {
                    $($code => Ok(Self::$value),)+
                    _ => Err(WireError::UnknownValue { field, value: code.into() }),
                }
            }
        }
    )+};
}

codes! {
    AckMode { Durable = 1, ReceivedAndDurable = 2 }
    AckStage { Received = 1, Durable = 2 }
    ConflictRule { Siblings = 1, LastWriteWins = 2 }
    ContextError { Malformed = 1, UnknownFormat = 2, UnknownKey = 3, Forged = 4 }
    Denial { SignIn = 1, NoPermission = 2, Limit = 3 }
    OversizedPart { Key = 1, Object = 2, Metadata = 3 }
    // Peers that predate move levels also send 0.
    MoveLevel { New = 0, Old = 1, Both = 2, ReadNew = 3 }
    QuorumMode { Sloppy = 1, Strict = 2 }
    ReadKind { State = 1, Digest = 2 }
    StageSlot { Membership = 1, Weight = 2, Zone = 3, Replicas = 4, Rebalance = 5, RegionName = 6 }
}

/// The wire code for `ReplicateRefusal::Behind`, whose epoch is sent in a separate field.
pub(super) const BEHIND_CODE: u32 = 8;

pub(super) const fn encode_refusal(refusal: ReplicateRefusal) -> u32 {
    match refusal {
        ReplicateRefusal::StaleRing => 1,
        ReplicateRefusal::Undecodable => 2,
        ReplicateRefusal::Overloaded => 3,
        ReplicateRefusal::Damaged => 4,
        ReplicateRefusal::DiskReserve => 5,
        ReplicateRefusal::HintsFull => 6,
        ReplicateRefusal::EarlierRound => 7,
        ReplicateRefusal::Behind(_) => BEHIND_CODE,
    }
}

pub(super) fn decode_refusal(code: u32) -> Result<ReplicateRefusal, WireError> {
    match code {
        1 => Ok(ReplicateRefusal::StaleRing),
        2 => Ok(ReplicateRefusal::Undecodable),
        3 => Ok(ReplicateRefusal::Overloaded),
        4 => Ok(ReplicateRefusal::Damaged),
        5 => Ok(ReplicateRefusal::DiskReserve),
        6 => Ok(ReplicateRefusal::HintsFull),
        7 => Ok(ReplicateRefusal::EarlierRound),
        _ => Err(WireError::UnknownValue { field: "replicated.refusal", value: code.into() }),
    }
}
