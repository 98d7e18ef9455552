//! Request errors, with the outcome of a failed write and advice for the user.

use std::time::Duration;

use crate::outcome::Outcome;
use crate::problem::Problem;

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No connection could be opened. Nothing was sent.
    #[error("no node answers at {endpoint}: {cause}")]
    Unreachable {
        /// The node's address.
        endpoint: String,
        /// The underlying error.
        cause: String,
    },
    /// The node is reachable, but the TLS handshake failed. Nothing was written.
    #[error("no TLS connection to {endpoint}: {cause}")]
    Tls {
        /// The node's address.
        endpoint: String,
        /// The reason for the failure.
        cause: String,
        /// What to try next.
        advice: &'static str,
    },
    /// The node is reachable but refuses this client. Nothing was sent.
    #[error("{endpoint} refuses this client: {cause}")]
    KeyRefused {
        /// The node's address.
        endpoint: String,
        /// The reason, as given by the node if available.
        cause: String,
    },
    /// The connection broke after some or all of the request was sent.
    #[error("the connection to {endpoint} was lost before the answer arrived: {cause}")]
    Broken {
        /// The node's address.
        endpoint: String,
        /// The underlying error.
        cause: String,
        /// The outcome, if the request was a write.
        outcome: Outcome,
    },
    /// No response arrived in time.
    #[error("{endpoint} did not answer within {} ms", waited.as_millis())]
    TimedOut {
        /// The node's address.
        endpoint: String,
        /// How long the client waited.
        waited: Duration,
        /// The outcome, if the request was a write.
        outcome: Outcome,
    },
    /// The server responded with a problem document.
    #[error(transparent)]
    Problem(#[from] Box<Problem>),
    /// The response violates the API.
    #[error("{endpoint} sent an invalid answer: {detail}")]
    Protocol {
        /// The node's address.
        endpoint: String,
        /// A description of the violation.
        detail: String,
        /// The outcome, if the request was a write.
        outcome: Outcome,
    },
    /// The response came from a server that isn't a Stator node, or through a proxy that strips the node's
    /// headers.
    #[error("{endpoint} is not a Stator node: its answer lacks the headers of one")]
    NotANode {
        /// The address.
        endpoint: String,
        /// The outcome, if the request was a write.
        outcome: Outcome,
    },
    /// The request can't be expressed in HTTP. Nothing was sent.
    #[error("the request can't be sent: {0}")]
    Invalid(String),
    /// An operation of a batch was skipped.
    #[error("the operation was not sent, since an earlier part of its batch has failed: try again")]
    NotSent,
}

impl ClientError {
    /// The outcome of a write that failed with this error. `Refused` for reads.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Unreachable { .. }
            | Self::Tls { .. }
            | Self::KeyRefused { .. }
            | Self::Invalid(_)
            | Self::NotSent => Outcome::Refused,
            Self::Broken { outcome, .. }
            | Self::TimedOut { outcome, .. }
            | Self::Protocol { outcome, .. }
            | Self::NotANode { outcome, .. } => *outcome,
            Self::Problem(problem) => problem.outcome,
        }
    }

    /// Whether the error is transient and the request can be retried without risking a duplicate write.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::NotSent => true,
            Self::Broken { outcome, .. } | Self::TimedOut { outcome, .. } => {
                *outcome == Outcome::Refused
            }
            Self::Problem(problem) => {
                problem.outcome == Outcome::Refused
                    && matches!(problem.status, 429 | 503 | 504)
                    && !problem.needs_merge()
                    && !problem.is_full()
            }
            Self::Tls { .. }
            | Self::KeyRefused { .. }
            | Self::Protocol { .. }
            | Self::NotANode { .. }
            | Self::Invalid(_) => false,
        }
    }

    /// Suggests a next step, unless the error message already covers it.
    pub fn advice(&self) -> Option<String> {
        match self {
            Self::Unreachable { .. } => Some(
                "start a node with `stator serve`, or choose another with --endpoint or \
                 STATOR_ENDPOINT"
                    .to_owned(),
            ),
            Self::Tls { advice, .. } => Some((*advice).to_owned()),
            Self::KeyRefused { .. } => Some(
                "check the user and its password or token, if there is one; print the cluster's \
                 client key with `stator secret --client`, or unset STATOR_CLIENT_KEY and \
                 STATOR_CLIENT_KEY_FILE to speak HTTP"
                    .to_owned(),
            ),
            Self::Broken { .. } | Self::TimedOut { .. } | Self::Protocol { .. } => {
                Some(self.no_response_advice())
            }
            Self::Problem(problem) => problem.advice(),
            Self::NotANode { .. } => Some(
                "name the HTTP address of a node with --endpoint or STATOR_ENDPOINT; a proxy must \
                 pass on the Stator-* headers"
                    .to_owned(),
            ),
            Self::Invalid(_) | Self::NotSent => None,
        }
    }

    fn no_response_advice(&self) -> String {
        match self.outcome() {
            Outcome::Refused => "try again, or ask another node with --endpoint".to_owned(),
            Outcome::Indeterminate => {
                "read the object to see whether the write succeeded; if not, \
                                       write again with the context of that read"
                    .to_owned()
            }
        }
    }
}
