//! Key encodings for command-line arguments and output: raw, percent-encoded or hex.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::ValueEnum;
use stator_tool::keys::{from_hex, from_percent};

use crate::failure::Failure;

pub(crate) use stator_tool::keys::format_key;

/// How a key is written on the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeyFormat {
    /// The argument's bytes as they are.
    #[default]
    Raw,
    /// Percent-encoded, as in URLs and in the output of `stator keys`.
    Percent,
    /// Two hexadecimal digits per byte.
    Hex,
}

impl KeyFormat {
    /// Decodes a key argument.
    pub(crate) fn decode(self, argument: &OsStr) -> Result<Bytes, Failure> {
        match self {
            Self::Raw => Ok(Bytes::copy_from_slice(argument.as_bytes())),
            Self::Percent => from_percent(argument),
            Self::Hex => from_hex(argument),
        }
    }
}

#[cfg(test)]
mod tests;
