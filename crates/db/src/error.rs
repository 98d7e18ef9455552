//! Why a call has failed.

use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::TypeError;

/// The most memory that one request may use at a time.
pub const MAX_REQUEST_BYTES: usize = 256 << 20;

/// Why a change that builds on a value is refused for a legacy object with several.
pub const HAS_SIBLINGS: &str =
    "the key has siblings: read them, and replace them with a put or a delete";

/// A limit in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimit {
    pub bytes: usize,
    /// Names the limit in errors.
    pub name: &'static str,
}

impl SizeLimit {
    /// Nodes send each other an object in one frame of 64 MiB, with its key and its metadata.
    pub const EXCHANGED: Self =
        Self { bytes: 63 << 20, name: "the most that the nodes of a cluster can exchange" };

    pub const fn of(bytes: usize) -> Self {
        Self { bytes, name: "the limit" }
    }
}

/// Nothing was written, unless [`Self::outcome`] says otherwise.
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
    NotWhole,
    #[error("there is no such object, or it has expired")]
    NotFound,
    #[error(
        "renew is for a typed object or a strong key, and this is neither: put the value again with Stator-TTL"
    )]
    NotRenewable,
    #[error("only sets and maps have members: leave out member=, limit= and after=")]
    NoMembers,
    /// A write may have been executed.
    #[error("the node answered a different request: this is a bug, please report it")]
    Mismatched,
}

impl Error {
    /// What this error says about a write.
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Request(error) => error.outcome(),
            Self::Mismatched => Outcome::Indeterminate,
            _ => Outcome::Refused,
        }
    }

    /// Whether a read has failed because too few replicas answered.
    pub const fn is_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Request(
                RequestError::NotEnoughReplicas { .. } | RequestError::ReadTimeout { .. }
            )
        )
    }

    /// The same failure after other steps of the call have written something.
    #[must_use]
    pub fn after_write(self) -> Self {
        match self {
            Self::Request(error) if error.outcome() == Outcome::Refused => {
                RequestError::Partial(Box::new(error)).into()
            }
            other => other,
        }
    }

    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        TypeError::Invalid(why.into()).into()
    }
}

impl From<TypeError> for Error {
    fn from(error: TypeError) -> Self {
        Self::Request(error.into())
    }
}
