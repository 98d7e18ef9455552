//! Decoding errors.

use stator_core::object::{DecodeError, NameError};
use stator_core::token::InvalidPartitionCount;

/// Why a payload could not be decoded as a message.
///
/// [`Self::UnknownKind`] and [`Self::UnknownValue`] come from a newer peer during a rolling upgrade, and the
/// receiver skips the message. All others mean that the sender is broken and its connection should be closed.
/// `field` locates the error, as `message.field`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The bytes are not valid protobuf, or a field has the wrong type.
    #[error("the message is damaged ({0}): does the peer run a compatible version of Stator?")]
    Malformed(#[from] prost::DecodeError),
    #[error(
        "{field} is of a kind that this version does not know: the peer is probably newer; this is ignored until this node is upgraded"
    )]
    UnknownKind { field: &'static str },
    #[error(
        "{field} is {value}, which this version does not know: the peer is probably newer; this is ignored until this node is upgraded"
    )]
    UnknownValue { field: &'static str, value: u64 },
    #[error("{field} is missing")]
    Missing { field: &'static str },
    /// A number outside the field's range.
    #[error("{field} is {value}, and must be from {min} to {max}")]
    OutOfRange { field: &'static str, value: u64, min: u64, max: u64 },
    /// A field of fixed length, or a list that must match another, has the wrong length.
    #[error("{field} has length {actual}, and must have {expected}")]
    Length { field: &'static str, actual: usize, expected: usize },
    /// A list has duplicate or unsorted entries.
    #[error("{field} has an entry twice, or out of order")]
    Unsorted { field: &'static str },
    /// An invalid bucket name or key.
    #[error("{field} is not a name: {source}")]
    Name { field: &'static str, source: NameError },
    #[error("{field} is not an object: {source}")]
    State { field: &'static str, source: DecodeError },
    #[error("ring.partitions: {0}")]
    Partitions(#[from] InvalidPartitionCount),
    /// A staged change whose kind does not match its slot.
    #[error("{field} does not belong to the slot that it was sent for")]
    WrongSlot { field: &'static str },
}

impl WireError {
    /// Whether a newer peer may have sent this legitimately, in which case the receiver skips the message.
    pub const fn is_from_newer_version(&self) -> bool {
        matches!(self, Self::UnknownKind { .. } | Self::UnknownValue { .. })
    }
}
