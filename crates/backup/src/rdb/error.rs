//! Errors from parsing an RDB file.

use std::fmt::{Display, Formatter};
use std::io;

/// A parse error and its position.
#[derive(Debug)]
pub(crate) struct RdbError {
    /// The number of bytes read before the error.
    pub(super) offset: u64,
    pub(super) reason: RdbErrorKind,
}

#[derive(Debug)]
pub(super) enum RdbErrorKind {
    BadMagic,
    Truncated,
    Io(io::Error),
    /// The data is malformed in the described way.
    Damaged(&'static str),
    UnknownType {
        kind: u8,
    },
    BadChecksum,
}

impl From<io::Error> for RdbErrorKind {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(error),
        }
    }
}

impl Display for RdbError {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let Self { offset, reason } = self;
        match reason {
            RdbErrorKind::BadMagic => {
                f.write_str("it does not begin as an RDB file does, with REDIS or VALKEY")
            }
            RdbErrorKind::Truncated => {
                write!(f, "it ends after {offset} bytes, in the middle of a value")
            }
            RdbErrorKind::Io(error) => write!(f, "it can't be read after {offset} bytes: {error}"),
            RdbErrorKind::Damaged(detail) => {
                write!(f, "it is damaged: {detail} before byte {offset}")
            }
            RdbErrorKind::UnknownType { kind } => {
                write!(f, "byte {offset} begins a value of type {kind}, which is unknown here")
            }
            RdbErrorKind::BadChecksum => {
                f.write_str("it is damaged: its checksum does not match its content")
            }
        }
    }
}
