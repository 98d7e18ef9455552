//! All errors of commands, as error replies. The first word tells the client what to do. After `ERR`:
//! send a different command. `REFUSED`: nothing was written, and a retry is safe. `INDETERMINATE`:
//! the write may appear later (rule 9, three outcomes). `CONTEXT`: read again and use the new
//! context. `CHANGED`: nothing was written, since somebody else has changed a strong key; the same applies.
//! `NOAUTH` and `NOPERM`: the user may not do this. `TRYAGAIN`: it has sent too many commands in this second.

use std::fmt::Display;

use stator_core::access::Denied;
use stator_core::object::NameError;
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::TypeError;

use super::reply::Reply;
use crate::scan::ScanError;

/// Why a command failed: the text of its error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure(String);

pub(super) type Answer = Result<Reply, Failure>;

impl Failure {
    /// The command itself is wrong.
    pub(super) fn err(text: impl Display) -> Self {
        Self(format!("ERR {text}"))
    }

    /// Nothing was written, or nothing could be read. A retry is safe.
    pub(super) fn refused(text: impl Display) -> Self {
        Self(format!("REFUSED {text}"))
    }

    /// Something was written, or may still be.
    pub(super) fn indeterminate(text: impl Display) -> Self {
        Self(format!("INDETERMINATE {text}"))
    }

    /// The context can't be used; nothing was written.
    pub(super) fn context(text: impl Display) -> Self {
        Self(format!("CONTEXT {text}"))
    }

    /// An error with a prefix of Redis's own.
    pub(super) fn as_redis(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub(super) fn syntax() -> Self {
        Self::err("syntax error")
    }

    pub(super) fn not_an_integer() -> Self {
        Self::err("value is not an integer or out of range")
    }

    pub(super) fn not_a_float() -> Self {
        Self::err("value is not a valid float")
    }

    pub(super) fn overflow() -> Self {
        Self::err("increment or decrement would overflow")
    }

    pub(super) fn wrong_type() -> Self {
        Self::as_redis("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    pub(super) fn wrong_number(command: &str) -> Self {
        let name = command.to_ascii_lowercase();
        Self::err(format!("wrong number of arguments for '{name}' command"))
    }

    /// The node answered a different request, which is a bug.
    pub(super) fn mismatched() -> Self {
        Self::err("the node answered a different request: this is a bug, please report it")
    }

    /// Too many values are on their way to clients.
    pub(super) fn no_memory() -> Self {
        Self::refused(
            "the values of other requests use all the memory reserved for them: try again shortly",
        )
    }

    pub(super) fn wrong_password() -> Self {
        Self::as_redis("WRONGPASS invalid username-password pair or user is disabled.")
    }

    /// Whether something may have been written.
    pub(super) fn is_indeterminate(&self) -> bool {
        self.0.starts_with("INDETERMINATE ")
    }

    /// The text without its first word.
    pub(super) fn detail(&self) -> &str {
        self.0.split_once(' ').map_or("", |(_, detail)| detail)
    }

    pub(super) fn into_reply(self) -> Reply {
        Reply::Error(self.0)
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::err(error)
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Self(match &denied {
            Denied::NotSignedIn(_) | Denied::NoUser => "NOAUTH Authentication required.".to_owned(),
            Denied::SignedOut(_) => format!("NOAUTH {denied}"),
            Denied::NoRight { .. } => format!("NOPERM {denied}"),
            // Clients of Redis clusters send such a command again after a while.
            Denied::TooFast { .. } => format!("TRYAGAIN {denied}"),
            // As a Redis whose memory is used up.
            Denied::Full { .. } => format!("OOM {denied}"),
            Denied::TooLarge { .. } => format!("ERR {denied}"),
        })
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match &error {
            RequestError::Denied(denied) => Denied::clone(denied).into(),
            RequestError::Type(error) => error.clone().into(),
            RequestError::Context(_) => Self::context(error),
            RequestError::Changed { .. } => Self(format!("CHANGED {error}")),
            RequestError::Quorum(_)
            | RequestError::TooManySiblings { .. }
            | RequestError::MajorityOnly => Self::err(error),
            other if other.outcome() == Outcome::Indeterminate => Self::indeterminate(error),
            _ => Self::refused(error),
        }
    }
}

impl From<TypeError> for Failure {
    fn from(error: TypeError) -> Self {
        match error {
            TypeError::WrongType { .. } => Self::wrong_type(),
            TypeError::NotANumber => Self::not_an_integer(),
            TypeError::Overflow => Self::overflow(),
            TypeError::Invalid(_) | TypeError::Full => Self::err(error),
            TypeError::Unsure | TypeError::Unsupported(_) => Self::refused(error),
        }
    }
}

impl From<ScanError> for Failure {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Request(error) => error.into(),
            ScanError::Mismatched => Self::mismatched(),
        }
    }
}

#[cfg(test)]
mod tests;
