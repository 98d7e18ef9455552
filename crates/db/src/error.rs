//! The errors of database calls.

use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::TypeError;

/// The maximum memory that one request may use at a time.
pub const MAX_REQUEST_BYTES: usize = 256 << 20;

/// The error message for a read-modify-write of a legacy object that has siblings.
pub const HAS_SIBLINGS: &str =
    "the key has siblings: read them, and replace them with a put or a delete";

/// A limit in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimit {
    pub bytes: usize,
    /// The description of the limit in error messages.
    pub name: &'static str,
}

impl SizeLimit {
    /// An object, including its key and metadata, must fit in one 64 MiB peer frame.
    pub const PEER_FRAME: Self =
        Self { bytes: 63 << 20, name: "the most that the nodes of a cluster can exchange" };

    pub const fn new(bytes: usize) -> Self {
        Self { bytes, name: "the limit" }
    }
}

/// An error from a database call. Nothing was written, unless [`Self::outcome`] says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the value has {bytes} bytes: at most {} are allowed", limit.bytes)]
    TooLarge { bytes: usize, limit: SizeLimit },
    #[error(
        "the request needs more than {} MiB of memory: send or read fewer members at a time, such as with HSCAN or SSCAN",
        MAX_REQUEST_BYTES >> 20
    )]
    OverBudget,
    #[error("others keep changing the key, so nothing was written: try again")]
    Contended,
    #[error("conditions require a strong key: use a bucket whose name begins with strong.")]
    NotStrong,
    #[error(r#"in a strong bucket, add takes a whole number such as 1 or -1: send a fraction as the update {{"add": 0.5}}"#)]
    NotInteger,
    #[error("there is no such object, or it has expired")]
    NotFound,
    #[error(
        "a plain value can be renewed only once all nodes are upgraded: until then, put it again with Stator-TTL"
    )]
    NotRenewable,
    #[error("only sets and maps have members: leave out member=, limit= and after=")]
    NoMembers,
    /// The response had the wrong type. A write may still have been executed.
    #[error("the node answered a different request: this is a bug, please report it")]
    UnexpectedResponse,
}

impl Error {
    /// The outcome of a write that failed with this error.
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Request(error) => error.outcome(),
            Self::UnexpectedResponse => Outcome::Indeterminate,
            _ => Outcome::Refused,
        }
    }

    /// Whether a read failed because too few replicas responded.
    pub const fn is_unavailable(&self) -> bool {
        matches!(self, Self::Request(error) if error.is_unavailable())
    }

    /// Whether a write was refused because a collection round has passed since its read.
    pub const fn is_stale_read(&self) -> bool {
        matches!(self, Self::Request(RequestError::LaterRound(_)))
    }

    /// Turns a refusal into a partial failure, for a call whose earlier steps have already written something.
    #[must_use]
    pub fn after_write(self) -> Self {
        match self {
            Self::Request(error) if error.outcome() == Outcome::Refused => {
                RequestError::Partial(Box::new(error)).into()
            }
            Self::OverBudget => Self::invalid(self.to_string()).after_write(),
            other => other,
        }
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        TypeError::Invalid(reason.into()).into()
    }
}

impl From<TypeError> for Error {
    fn from(error: TypeError) -> Self {
        Self::Request(error.into())
    }
}
