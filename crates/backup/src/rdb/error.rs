//! Why an RDB file can't be read any further.

use std::fmt::{Display, Formatter};
use std::io;

/// What is wrong, and where.
#[derive(Debug)]
pub(crate) struct RdbError {
    /// The number of bytes before it.
    pub(super) at: u64,
    pub(super) why: Why,
}

#[derive(Debug)]
pub(super) enum Why {
    NoRdb,
    EndsEarly,
    Unreadable(io::Error),
    /// What is not as it must be.
    Damaged(&'static str),
    Unknown {
        kind: u8,
    },
    Sum,
}

impl From<io::Error> for Why {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::EndsEarly,
            _ => Self::Unreadable(error),
        }
    }
}

impl Display for RdbError {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let Self { at, why } = self;
        match why {
            Why::NoRdb => {
                f.write_str("it does not begin as an RDB file does, with REDIS or VALKEY")
            }
            Why::EndsEarly => write!(f, "it ends after {at} bytes, in the middle of a value"),
            Why::Unreadable(error) => write!(f, "it can't be read after {at} bytes: {error}"),
            Why::Damaged(what) => write!(f, "it is damaged: {what} before byte {at}"),
            Why::Unknown { kind } => {
                write!(f, "byte {at} begins a value of type {kind}, which is unknown here")
            }
            Why::Sum => f.write_str("it is damaged: its checksum is not that of its content"),
        }
    }
}
