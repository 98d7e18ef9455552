//! A command's result: its exit status and, on failure, the cause and advice.

use std::fmt::Display;
use std::process::ExitCode;

use stator_client::{ClientError, Outcome};

pub type CommandResult = Result<Exit, Failure>;

/// A command's exit status. The codes must not change, since scripts depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Success,
    /// The command failed or was refused: nothing was written.
    Failed,
    /// The command line or the configuration is invalid.
    Usage,
    /// The write's outcome is unknown: it may still take effect.
    Indeterminate,
    /// The object does not exist.
    NotFound,
    /// The object has siblings, but a single value was requested.
    Siblings,
    /// A condition did not hold: nothing was written.
    ConditionFailed,
    /// The exit status of a child process.
    Child(u8),
}

impl Exit {
    pub const fn status(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Indeterminate => 3,
            Self::NotFound => 4,
            Self::Siblings => 5,
            Self::ConditionFailed => 6,
            Self::Child(status) => status,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.status())
    }
}

/// Why a command failed, as printed on stderr.
#[derive(Debug)]
pub struct Failure {
    cause: String,
    advice: Option<String>,
    exit: Exit,
}

impl Failure {
    /// A failure with exit status 1.
    pub fn new(cause: impl Display) -> Self {
        Self { cause: cause.to_string(), advice: None, exit: Exit::Failed }
    }

    /// An invalid command line or configuration.
    pub fn usage(cause: impl Display) -> Self {
        Self { exit: Exit::Usage, ..Self::new(cause) }
    }

    /// Ends a command silently and successfully because its output was closed, for instance by `head`.
    pub fn broken_pipe() -> Self {
        Self { cause: String::new(), advice: None, exit: Exit::Success }
    }

    pub fn with_advice(self, advice: impl Display) -> Self {
        Self { advice: Some(advice.to_string()), ..self }
    }

    pub fn with_exit(self, exit: Exit) -> Self {
        Self { exit, ..self }
    }

    pub const fn exit(&self) -> Exit {
        self.exit
    }

    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// The suggested next step, if any.
    pub fn advice(&self) -> Option<&str> {
        self.advice.as_deref()
    }
}

/// Maps the header names in server errors to the flags that set them.
const HEADER_FLAGS: [(&str, &str); 4] = [
    ("Stator-Context", "--context"),
    ("Stator-TTL", "--ttl"),
    ("Stator-Meta-*", "--meta"),
    ("Content-Type", "--content-type"),
];

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let is_indeterminate = error.outcome() == Outcome::Indeterminate;
        let cause = if is_indeterminate {
            format!("{error}; the outcome is indeterminate: the write may appear later")
        } else {
            error.to_string()
        };
        let cause =
            HEADER_FLAGS.iter().fold(cause, |cause, (header, flag)| cause.replace(header, flag));
        let exit = match &error {
            _ if is_indeterminate => Exit::Indeterminate,
            ClientError::Problem(problem) if problem.slug == "not-found" => Exit::NotFound,
            ClientError::Problem(problem) if problem.status == 412 => Exit::ConditionFailed,
            _ => Exit::Failed,
        };
        Self { cause, advice: error.advice(), exit }
    }
}

impl std::error::Error for Failure {}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.cause)
    }
}

#[cfg(test)]
mod tests;
