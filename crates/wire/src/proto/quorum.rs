//! Requested quorums, and the error for quorums that can't be met.

use stator_core::quorum::{ImpossibleQuorum, Level, QuorumSettings};

use super::code::Code;
use super::field::{Field, byte, known_kind};
use super::generated::common::{
    ImpossibleQuorumMessage, MoreThanReplicas, MoreThanTotal, QuorumMessage,
    impossible_quorum_message::Kind as ImpossibleKind,
};
use crate::error::WireError;

/// Wire codes for levels: 0 to 255 are literal counts, and the named levels follow.
const LEVEL_ONE: u32 = 256;
const LEVEL_QUORUM: u32 = 257;
const LEVEL_ALL: u32 = 258;

/// The names of the quorum options, as the core spells them.
const NAMES: [&str; 7] = ["r", "pr", "w", "pw", "dw", "node_confirms", "region_confirms"];

impl From<&QuorumSettings> for QuorumMessage {
    fn from(options: &QuorumSettings) -> Self {
        Self {
            r: options.r.map(encode_level),
            pr: options.pr.map(encode_level),
            w: options.w.map(encode_level),
            pw: options.pw.map(encode_level),
            dw: options.dw.map(encode_level),
            node_confirms: options.node_confirms.map(encode_level),
            region_confirms: options.region_confirms.map(encode_level),
            mode: options.mode.map(Code::code),
        }
    }
}

impl TryFrom<QuorumMessage> for QuorumSettings {
    type Error = WireError;

    fn try_from(message: QuorumMessage) -> Result<Self, WireError> {
        Ok(Self {
            r: decode_level("quorum.r", message.r)?,
            pr: decode_level("quorum.pr", message.pr)?,
            w: decode_level("quorum.w", message.w)?,
            pw: decode_level("quorum.pw", message.pw)?,
            dw: decode_level("quorum.dw", message.dw)?,
            node_confirms: decode_level("quorum.node_confirms", message.node_confirms)?,
            region_confirms: decode_level("quorum.region_confirms", message.region_confirms)?,
            mode: message.mode.map(|mode| Code::from_code("quorum.mode", mode)).transpose()?,
        })
    }
}

fn encode_level(level: Level) -> u32 {
    match level {
        Level::Count(count) => u32::from(count),
        Level::One => LEVEL_ONE,
        Level::Quorum => LEVEL_QUORUM,
        Level::All => LEVEL_ALL,
    }
}

fn decode_level(field: Field, value: Option<u32>) -> Result<Option<Level>, WireError> {
    let Some(value) = value else { return Ok(None) };
    match value {
        LEVEL_ONE => Ok(Some(Level::One)),
        LEVEL_QUORUM => Ok(Some(Level::Quorum)),
        LEVEL_ALL => Ok(Some(Level::All)),
        _ => match u8::try_from(value) {
            Ok(count) => Ok(Some(Level::Count(count))),
            Err(_) => Err(WireError::UnknownValue { field, value: value.into() }),
        },
    }
}

impl From<&ImpossibleQuorum> for ImpossibleQuorumMessage {
    fn from(error: &ImpossibleQuorum) -> Self {
        let kind = match *error {
            ImpossibleQuorum::MoreThanReplicas { name, requested, n } => {
                ImpossibleKind::MoreThanReplicas(MoreThanReplicas {
                    name: name.to_owned(),
                    requested: requested.into(),
                    n: n.into(),
                    counts_regions: false,
                })
            }
            ImpossibleQuorum::MoreThanRegions { requested, regions } => {
                ImpossibleKind::MoreThanReplicas(MoreThanReplicas {
                    name: "w".to_owned(),
                    requested: requested.into(),
                    n: regions.into(),
                    counts_regions: true,
                })
            }
            ImpossibleQuorum::MoreThanTotal { name, requested, total_name, total } => {
                ImpossibleKind::MoreThanTotal(MoreThanTotal {
                    name: name.to_owned(),
                    requested: requested.into(),
                    total_name: total_name.to_owned(),
                    total: total.into(),
                })
            }
            ImpossibleQuorum::Zero { name } => ImpossibleKind::Zero(name.to_owned()),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<ImpossibleQuorumMessage> for ImpossibleQuorum {
    type Error = WireError;

    fn try_from(message: ImpossibleQuorumMessage) -> Result<Self, WireError> {
        match known_kind("impossible_quorum.kind", message.kind)? {
            ImpossibleKind::MoreThanReplicas(details) if details.counts_regions => {
                Ok(Self::MoreThanRegions {
                    requested: byte("impossible_quorum.requested", details.requested)?,
                    regions: byte("impossible_quorum.n", details.n)?,
                })
            }
            ImpossibleKind::MoreThanReplicas(details) => Ok(Self::MoreThanReplicas {
                name: option_name("impossible_quorum.name", &details.name)?,
                requested: byte("impossible_quorum.requested", details.requested)?,
                n: byte("impossible_quorum.n", details.n)?,
            }),
            ImpossibleKind::MoreThanTotal(details) => Ok(Self::MoreThanTotal {
                name: option_name("impossible_quorum.name", &details.name)?,
                requested: byte("impossible_quorum.requested", details.requested)?,
                total_name: option_name("impossible_quorum.total_name", &details.total_name)?,
                total: byte("impossible_quorum.total", details.total)?,
            }),
            ImpossibleKind::Zero(text) => {
                Ok(Self::Zero { name: option_name("impossible_quorum.name", &text)? })
            }
        }
    }
}

fn option_name(field: Field, text: &str) -> Result<&'static str, WireError> {
    NAMES.into_iter().find(|name| *name == text).ok_or(WireError::UnknownKind { field })
}
