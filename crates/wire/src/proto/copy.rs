//! What nodes answer to a backup.

use stator_core::identity::NodeId;
use stator_core::merkle::LEAVES;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{Copied, CopiedLeaves, CopyAnswer};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;

use super::code::Code;
use super::exchange::{from_sums, named, sums_of, unnamed};
use super::field::known;
use super::generated::peer::{CopiedMessage, Leaves, Objects, copied_message::Answer};
use crate::error::WireError;

impl From<&Copied> for CopiedMessage {
    fn from(copied: &Copied) -> Self {
        let answer = match &copied.answer {
            CopyAnswer::Unready => Answer::Unready(()),
            CopyAnswer::Busy => Answer::Busy(()),
            CopyAnswer::Leaves(CopiedLeaves { owners, fallbacks, sums }) => {
                Answer::Leaves(Leaves {
                    owners: owners.iter().map(|node| node.get()).collect(),
                    fallbacks: fallbacks.iter().map(|node| node.get()).collect(),
                    sums: from_sums(sums),
                })
            }
            CopyAnswer::Objects { objects, next } => {
                let objects = objects.iter().map(|(key, state)| named(key, state)).collect();
                Answer::Objects(Objects { objects, next: next.clone() })
            }
        };
        let Epoch { ring, level } = copied.epoch;
        let (ring, level, round) = (ring.0, level.code(), copied.round.0);
        Self { ring, level, round, answer: Some(answer) }
    }
}

impl TryFrom<CopiedMessage> for Copied {
    type Error = WireError;

    fn try_from(message: CopiedMessage) -> Result<Self, WireError> {
        let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId::new);
        let answer = match known("copied.answer", message.answer)? {
            Answer::Unready(()) => CopyAnswer::Unready,
            Answer::Busy(()) => CopyAnswer::Busy,
            Answer::Leaves(Leaves { owners, fallbacks, sums }) => {
                CopyAnswer::Leaves(CopiedLeaves {
                    owners: nodes(owners).collect(),
                    fallbacks: nodes(fallbacks).collect(),
                    sums: sums_of("copied.sums", &sums, LEAVES)?,
                })
            }
            Answer::Objects(Objects { objects, next }) => {
                let objects = objects.into_iter().map(unnamed).collect::<Result<_, _>>()?;
                CopyAnswer::Objects { objects, next }
            }
        };
        let level = Code::of_code("copied.level", message.level)?;
        let epoch = Epoch { ring: RingVersion(message.ring), level };
        Ok(Self { epoch, round: CollectRound(message.round), answer })
    }
}
