//! Command errors and their replies. The prefix tells the client what to do:
//!
//! - `ERR`: fix the command.
//! - `REFUSED`: nothing was written, and a retry is safe.
//! - `INDETERMINATE`: the write may appear later (rule 9, three outcomes).
//! - `CONTEXT`: read again and use the new context.
//! - `CHANGED`: another client changed a strong key, so nothing was written. Read again.
//! - `NOAUTH`, `NOPERM`: the user is not allowed to do this.
//! - `TRYAGAIN`: the user has exceeded the per-second rate limit.

use std::fmt::Display;

use stator_core::access::Denied;
use stator_core::object::NameError;
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::TypeError;

use crate::Reply;

pub type CommandResult = Result<Reply, Failure>;

/// A command error. Displays as its error reply without the prefix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("syntax error")]
    Syntax,
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    #[error("value is not a valid float")]
    NotAFloat,
    #[error("increment or decrement would overflow")]
    Overflow,
    #[error("{}", stator_db::Error::OverBudget)]
    OverBudget,
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The command itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// Nothing was written, or nothing could be read. A retry is safe.
    #[error("{0}")]
    Refused(String),
    /// The write was partly applied, or may still take effect.
    #[error("{0}")]
    Indeterminate(String),
    /// An error with a custom prefix.
    #[error("{detail}")]
    Other { code: &'static str, detail: String },
    /// An error raised by a script, including its prefix.
    #[error("{0}")]
    Raised(String),
}

impl Failure {
    pub fn err(text: impl Display) -> Self {
        Self::Invalid(text.to_string())
    }

    pub fn refused(text: impl Display) -> Self {
        Self::Refused(text.to_string())
    }

    pub fn other(code: &'static str, detail: impl Display) -> Self {
        Self::Other { code, detail: detail.to_string() }
    }

    pub fn wrong_arity(command: &str) -> Self {
        let name = command.to_ascii_lowercase();
        Self::err(format!("wrong number of arguments for '{name}' command"))
    }

    pub fn wrong_password() -> Self {
        Self::other("WRONGPASS", "invalid username-password pair or user is disabled.")
    }

    pub fn not_member() -> Self {
        Self::refused("the node doesn't know the ring yet: commit its join, or ask another node")
    }

    /// Whether something may have been written.
    pub const fn is_indeterminate(&self) -> bool {
        matches!(self, Self::Indeterminate(_))
    }

    pub fn into_reply(self) -> Reply {
        let code = match self {
            Self::Raised(text) => return Reply::Error(text),
            Self::WrongType => "WRONGTYPE",
            Self::Refused(_) => "REFUSED",
            Self::Indeterminate(_) => "INDETERMINATE",
            Self::Other { code, .. } => code,
            Self::Syntax
            | Self::NotAnInteger
            | Self::NotAFloat
            | Self::Overflow
            | Self::OverBudget
            | Self::Invalid(_) => "ERR",
        };
        Reply::Error(format!("{code} {self}"))
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::err(error)
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match &denied {
            Denied::NotSignedIn(_) | Denied::NoUser => {
                Self::other("NOAUTH", "Authentication required.")
            }
            Denied::SignedOut(_) | Denied::NoUsersYet => Self::other("NOAUTH", denied),
            Denied::UsersUnknown => Self::refused(denied),
            Denied::NoPermission { .. } => Self::other("NOPERM", denied),
            // Redis Cluster clients retry this error after a delay.
            Denied::RateLimited { .. } => Self::other("TRYAGAIN", denied),
            // Matches Redis's reply when it is out of memory.
            Denied::Full { .. } => Self::other("OOM", denied),
            Denied::TooLarge { .. }
            | Denied::TooManyBuckets { .. }
            | Denied::TooManyFeeds { .. } => Self::err(denied),
        }
    }
}

impl From<stator_db::Error> for Failure {
    fn from(error: stator_db::Error) -> Self {
        match error {
            stator_db::Error::Request(error) => error.into(),
            stator_db::Error::OverBudget => Self::OverBudget,
            stator_db::Error::Contended => Self::refused(error),
            _ => Self::err(error),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match &error {
            RequestError::Denied(denied) => Denied::clone(denied).into(),
            RequestError::Type(error) => error.clone().into(),
            RequestError::Context(_) => Self::other("CONTEXT", error),
            RequestError::Changed { .. } => Self::other("CHANGED", error),
            RequestError::Quorum(_)
            | RequestError::TooManySiblings { .. }
            | RequestError::MajorityOnly => Self::err(error),
            other if other.outcome() == Outcome::Indeterminate => {
                Self::Indeterminate(error.to_string())
            }
            _ => Self::refused(error),
        }
    }
}

impl From<TypeError> for Failure {
    fn from(error: TypeError) -> Self {
        match error {
            TypeError::WrongType { .. } => Self::WrongType,
            TypeError::NotANumber => Self::NotAnInteger,
            TypeError::Overflow => Self::Overflow,
            TypeError::Invalid(_) | TypeError::Full => Self::err(error),
            TypeError::Unsure | TypeError::Unsupported(_) => Self::refused(error),
        }
    }
}

#[cfg(test)]
mod tests;
