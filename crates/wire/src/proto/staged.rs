//! Ring changes that are staged but not yet committed.

use stator_core::identity::NodeId;
use stator_core::membership::facts::StagedFact;
use stator_core::ring::{RingVersion, StageSlot, StagedChange};

use super::bucket::moment;
use super::code::Code;
use super::field::{known_kind, positive_byte};
use super::generated::peer::{
    ChangeMessage, Join, RenameRegion, StagedEntry, change_message::Kind as ChangeKind,
};
use super::ring::decode_weight;
use crate::error::WireError;

impl From<(&(NodeId, StageSlot), &StagedFact)> for StagedEntry {
    fn from(((node, slot), fact): (&(NodeId, StageSlot), &StagedFact)) -> Self {
        let change = fact.change.as_ref().map(ChangeMessage::from);
        Self { node: node.get(), slot: slot.code(), at: Some(fact.at.into()), change }
    }
}

impl TryFrom<StagedEntry> for ((NodeId, StageSlot), StagedFact) {
    type Error = WireError;

    fn try_from(entry: StagedEntry) -> Result<Self, WireError> {
        let slot = Code::from_code("staged.slot", entry.slot)?;
        let change = entry.change.map(StagedChange::try_from).transpose()?;
        if change.as_ref().is_some_and(|change| change.slot() != slot) {
            return Err(WireError::WrongSlot { field: "staged.change" });
        }
        let at = moment("staged.at", entry.at)?;
        Ok(((NodeId::new(entry.node), slot), StagedFact { at, change }))
    }
}

impl From<&StagedChange> for ChangeMessage {
    fn from(change: &StagedChange) -> Self {
        let kind = match change {
            StagedChange::Join { name, zone, region, weight } => ChangeKind::Join(Join {
                name: name.clone(),
                zone: zone.clone(),
                region: region.clone(),
                weight: weight.get(),
            }),
            StagedChange::Leave => ChangeKind::Leave(()),
            StagedChange::RemoveDead => ChangeKind::RemoveDead(()),
            StagedChange::ReplaceBy(node) => ChangeKind::ReplaceBy(node.get()),
            StagedChange::Weight(weight) => ChangeKind::Weight(weight.get()),
            StagedChange::Zone(zone) => ChangeKind::Zone(zone.clone()),
            StagedChange::Replicas(replicas) => ChangeKind::Replicas((*replicas).into()),
            StagedChange::Rebalance(version) => ChangeKind::Rebalance(version.0),
            StagedChange::RenameRegion(name, version) => {
                ChangeKind::RenameRegion(RenameRegion { name: name.clone(), ring: version.0 })
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<ChangeMessage> for StagedChange {
    type Error = WireError;

    fn try_from(message: ChangeMessage) -> Result<Self, WireError> {
        Ok(match known_kind("staged.change", message.kind)? {
            ChangeKind::Join(Join { name, zone, region, weight: number }) => Self::Join {
                name,
                zone,
                region,
                weight: decode_weight("staged.join.weight", number)?,
            },
            ChangeKind::Leave(()) => Self::Leave,
            ChangeKind::RemoveDead(()) => Self::RemoveDead,
            ChangeKind::ReplaceBy(node) => Self::ReplaceBy(NodeId::new(node)),
            ChangeKind::Weight(number) => Self::Weight(decode_weight("staged.weight", number)?),
            ChangeKind::Zone(zone) => Self::Zone(zone),
            ChangeKind::Replicas(replicas) => {
                Self::Replicas(positive_byte("staged.replicas", replicas)?)
            }
            ChangeKind::Rebalance(version) => Self::Rebalance(RingVersion(version)),
            ChangeKind::RenameRegion(RenameRegion { name, ring }) => {
                Self::RenameRegion(name, RingVersion(ring))
            }
        })
    }
}
