//! Responses to backup requests.

use stator_core::identity::NodeId;
use stator_core::merkle::LEAVES;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{Copied, CopiedLeaves, CopyAnswer};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;

use super::code::Code;
use super::exchange::{decode_named_state, decode_sums, encode_named_state, encode_sums};
use super::field::known_kind;
use super::generated::peer::{
    CopyResponseMessage, Leaves, Objects, copy_response_message::Response,
};
use crate::error::WireError;

impl From<&Copied> for CopyResponseMessage {
    fn from(result: &Copied) -> Self {
        let response = match &result.answer {
            CopyAnswer::Unready => Response::Unready(()),
            CopyAnswer::Busy => Response::Busy(()),
            CopyAnswer::Leaves(CopiedLeaves { owners, fallbacks, sums }) => {
                Response::Leaves(Leaves {
                    owners: owners.iter().map(|node| node.get()).collect(),
                    fallbacks: fallbacks.iter().map(|node| node.get()).collect(),
                    sums: encode_sums(sums),
                })
            }
            CopyAnswer::Objects { objects, next } => {
                let objects =
                    objects.iter().map(|(key, state)| encode_named_state(key, state)).collect();
                Response::Objects(Objects { objects, next: next.clone() })
            }
        };
        let Epoch { ring, level } = result.epoch;
        let (ring, level, round) = (ring.0, level.code(), result.round.0);
        Self { ring, level, round, response: Some(response) }
    }
}

impl TryFrom<CopyResponseMessage> for Copied {
    type Error = WireError;

    fn try_from(message: CopyResponseMessage) -> Result<Self, WireError> {
        let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId::new);
        let response = match known_kind("copy_response.response", message.response)? {
            Response::Unready(()) => CopyAnswer::Unready,
            Response::Busy(()) => CopyAnswer::Busy,
            Response::Leaves(Leaves { owners, fallbacks, sums }) => {
                CopyAnswer::Leaves(CopiedLeaves {
                    owners: nodes(owners).collect(),
                    fallbacks: nodes(fallbacks).collect(),
                    sums: decode_sums("copy_response.sums", &sums, LEAVES)?,
                })
            }
            Response::Objects(Objects { objects, next }) => {
                let objects =
                    objects.into_iter().map(decode_named_state).collect::<Result<_, _>>()?;
                CopyAnswer::Objects { objects, next }
            }
        };
        let level = Code::from_code("copy_response.level", message.level)?;
        let epoch = Epoch { ring: RingVersion(message.ring), level };
        Ok(Self { epoch, round: CollectRound(message.round), answer: response })
    }
}
