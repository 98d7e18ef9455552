//! Requested quorums, and the error for quorums that can't be met.

use stator_core::quorum::{ImpossibleQuorum, Level, QuorumOptions};

use super::code::Code;
use super::field::{Field, byte, known};
use super::generated::common::{
    ImpossibleQuorumMessage, MoreThanReplicas, MoreThanWhole, QuorumMessage,
    impossible_quorum_message::Kind as ImpossibleKind,
};
use crate::error::WireError;

/// Levels are numbers: counts up to 255 stand for themselves, and named levels follow.
const ONE: u32 = 256;
const QUORUM: u32 = 257;
const ALL: u32 = 258;

/// The names that the core gives to quorums.
const NAMES: [&str; 6] = ["r", "pr", "w", "pw", "dw", "node_confirms"];

impl From<&QuorumOptions> for QuorumMessage {
    fn from(options: &QuorumOptions) -> Self {
        Self {
            r: options.r.map(from_level),
            pr: options.pr.map(from_level),
            w: options.w.map(from_level),
            pw: options.pw.map(from_level),
            dw: options.dw.map(from_level),
            node_confirms: options.node_confirms.map(from_level),
            mode: options.mode.map(Code::code),
        }
    }
}

impl TryFrom<QuorumMessage> for QuorumOptions {
    type Error = WireError;

    fn try_from(message: QuorumMessage) -> Result<Self, WireError> {
        Ok(Self {
            r: level("quorum.r", message.r)?,
            pr: level("quorum.pr", message.pr)?,
            w: level("quorum.w", message.w)?,
            pw: level("quorum.pw", message.pw)?,
            dw: level("quorum.dw", message.dw)?,
            node_confirms: level("quorum.node_confirms", message.node_confirms)?,
            mode: message.mode.map(|mode| Code::of_code("quorum.mode", mode)).transpose()?,
        })
    }
}

fn from_level(level: Level) -> u32 {
    match level {
        Level::Count(count) => u32::from(count),
        Level::One => ONE,
        Level::Quorum => QUORUM,
        Level::All => ALL,
    }
}

fn level(field: Field, value: Option<u32>) -> Result<Option<Level>, WireError> {
    let Some(value) = value else { return Ok(None) };
    match value {
        ONE => Ok(Some(Level::One)),
        QUORUM => Ok(Some(Level::Quorum)),
        ALL => Ok(Some(Level::All)),
        _ => match u8::try_from(value) {
            Ok(count) => Ok(Some(Level::Count(count))),
            Err(_) => Err(WireError::UnknownValue { field, value: value.into() }),
        },
    }
}

impl From<&ImpossibleQuorum> for ImpossibleQuorumMessage {
    fn from(impossible: &ImpossibleQuorum) -> Self {
        let kind = match *impossible {
            ImpossibleQuorum::MoreThanReplicas { name, requested: asked, n } => {
                ImpossibleKind::MoreThanReplicas(MoreThanReplicas {
                    name: name.to_owned(),
                    asked: asked.into(),
                    n: n.into(),
                })
            }
            ImpossibleQuorum::MoreThanTotal {
                name,
                requested: asked,
                total_name: whole_name,
                total: whole,
            } => ImpossibleKind::MoreThanWhole(MoreThanWhole {
                name: name.to_owned(),
                asked: asked.into(),
                whole_name: whole_name.to_owned(),
                whole: whole.into(),
            }),
            ImpossibleQuorum::Zero { name } => ImpossibleKind::Zero(name.to_owned()),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<ImpossibleQuorumMessage> for ImpossibleQuorum {
    type Error = WireError;

    fn try_from(message: ImpossibleQuorumMessage) -> Result<Self, WireError> {
        match known("impossible_quorum.kind", message.kind)? {
            ImpossibleKind::MoreThanReplicas(part) => Ok(Self::MoreThanReplicas {
                name: name("impossible_quorum.name", &part.name)?,
                requested: byte("impossible_quorum.asked", part.asked)?,
                n: byte("impossible_quorum.n", part.n)?,
            }),
            ImpossibleKind::MoreThanWhole(part) => Ok(Self::MoreThanTotal {
                name: name("impossible_quorum.name", &part.name)?,
                requested: byte("impossible_quorum.asked", part.asked)?,
                total_name: name("impossible_quorum.whole_name", &part.whole_name)?,
                total: byte("impossible_quorum.whole", part.whole)?,
            }),
            ImpossibleKind::Zero(text) => {
                Ok(Self::Zero { name: name("impossible_quorum.name", &text)? })
            }
        }
    }
}

fn name(field: Field, text: &str) -> Result<&'static str, WireError> {
    NAMES.into_iter().find(|name| *name == text).ok_or(WireError::UnknownKind { field })
}
