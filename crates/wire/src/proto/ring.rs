//! A ring: its members, and a table that refers to them by position.
//!
//! The table is a single packed list of small integers. For each partition, in token order, it holds the
//! owners' 1-based positions in the member list, in order of preference, followed by a 0. With three replicas
//! and up to 127 members this takes four bytes per partition, rather than 24 for three node ids.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::identity::NodeId;
use stator_core::lifecycle::Databases;
use stator_core::ring::{
    Cancellation, Member, Region, RegionId, ReplicaHistory, Ring, RingCache, RingVersion, Weight,
};
use stator_core::token::PartitionCount;

use super::field::{Field, cluster, encode_cluster, in_range, positive_byte};
use super::generated::common::{MemberMessage, RegionMessage, RingMessage};
use super::progress::{decode_bitmap, encode_bitmap};
use crate::error::WireError;

/// Ends a partition's list of replicas in the table.
const END_OF_LIST: u32 = 0;

impl From<&Ring> for RingMessage {
    fn from(ring: &Ring) -> Self {
        Self {
            cluster: encode_cluster(ring.cluster),
            version: ring.version.0,
            replicas: ring.replicas.into(),
            partitions: ring.partitions.get(),
            members: ring
                .members
                .iter()
                .map(|(&node, member)| encode_member(node, member))
                .collect(),
            regions: ring
                .regions
                .iter()
                .filter(|_| ring.uses_regions())
                .map(encode_region)
                .collect(),
            removed: ring.removed.iter().map(|node| node.get()).collect(),
            table: encode_table(ring),
            dead: ring.dead.iter().map(|node| node.get()).collect(),
            forced: ring.forced.iter().map(|version| version.0).collect(),
            cancellation: ring
                .cancellation
                .as_ref()
                .map(|cancellation| encode_bitmap(&cancellation.lost)),
            reinstated: ring.reinstated,
            awaits_members: ring.awaits_members,
            converted: ring.converted.0.into(),
            strong_databases: ring.strong_databases,
            founding_replicas: ring.replica_history.map_or(0, |history| history.initial.into()),
            lowest_replicas: ring.replica_history.map_or(0, |history| history.lowest.into()),
        }
    }
}

fn encode_region(region: &Region) -> RegionMessage {
    RegionMessage { id: region.id.0, name: region.name.clone(), removals: region.removals }
}

fn encode_member(node: NodeId, member: &Member) -> MemberMessage {
    MemberMessage {
        node: node.get(),
        name: member.name.clone(),
        zone: member.zone.clone(),
        weight: member.weight.get(),
        region: member.region.0,
    }
}

fn encode_table(ring: &Ring) -> Vec<u32> {
    let positions: BTreeMap<NodeId, u32> = ring.members.keys().copied().zip(1..).collect();
    let mut table = Vec::with_capacity(ring.table.iter().map(|replicas| replicas.len() + 1).sum());
    for replicas in &ring.table {
        table.extend(replicas.iter().map(|node| {
            *positions.get(node).expect("every node in the table of a ring is one of its members")
        }));
        table.push(END_OF_LIST);
    }
    table
}

impl TryFrom<RingMessage> for Ring {
    type Error = WireError;

    fn try_from(message: RingMessage) -> Result<Self, WireError> {
        let replicas = positive_byte("ring.replicas", message.replicas)?;
        let partitions = PartitionCount::new(message.partitions)?;
        let members = decode_members(message.members)?;
        let removed: BTreeSet<_> = message.removed.into_iter().map(NodeId::new).collect();
        if members.keys().any(|node| removed.contains(node)) {
            return Err(WireError::Unsorted { field: "ring.removed" });
        }
        let dead: BTreeSet<_> = message.dead.into_iter().map(NodeId::new).collect();
        let lost = message
            .cancellation
            .map(|lost| decode_bitmap("ring.cancellation", &lost))
            .transpose()?;
        let cancellation = lost.map(|lost| Cancellation { lost });
        if !dead
            .difference(&removed)
            .all(|node| cancellation.is_some() && members.contains_key(node))
        {
            return Err(WireError::Unsorted { field: "ring.dead" });
        }
        let replica_history = match (message.founding_replicas, message.lowest_replicas) {
            (0, 0) => None,
            (initial, lowest) => Some(ReplicaHistory {
                initial: positive_byte("ring.founding_replicas", initial)?,
                lowest: positive_byte("ring.lowest_replicas", lowest)?,
            }),
        };
        let regions = decode_regions(message.regions, &members)?;
        let max_owners = replicas.saturating_mul(u8::try_from(regions.len()).unwrap_or(u8::MAX));
        let table = decode_table(&message.table, partitions, max_owners, &members)?;
        Ok(Self {
            cluster: cluster("ring.cluster", &message.cluster)?,
            version: RingVersion(message.version),
            replicas,
            replica_history,
            partitions,
            regions,
            members,
            removed,
            dead,
            forced: message.forced.into_iter().map(RingVersion).collect(),
            cancellation,
            reinstated: message.reinstated,
            awaits_members: message.awaits_members,
            converted: Databases(message.converted as u16),
            strong_databases: message.strong_databases,
            table,
            cache: RingCache::default(),
        })
    }
}

/// Decodes the members, which must be strictly ascending, since the table refers to their positions.
fn decode_members(messages: Vec<MemberMessage>) -> Result<BTreeMap<NodeId, Member>, WireError> {
    if !messages.is_sorted_by(|a, b| a.node < b.node) {
        return Err(WireError::Unsorted { field: "ring.members" });
    }
    let member = |message: MemberMessage| {
        let weight = decode_weight("member.weight", message.weight)?;
        let member = Member {
            name: message.name,
            zone: message.zone,
            region: RegionId(message.region),
            weight,
        };
        Ok((NodeId::new(message.node), member))
    };
    messages.into_iter().map(member).collect()
}

/// Decodes the regions, which must be strictly ascending and include those of all members.
fn decode_regions(
    messages: Vec<RegionMessage>,
    members: &BTreeMap<NodeId, Member>,
) -> Result<Vec<Region>, WireError> {
    let region = |RegionMessage { id, name, removals }| Region { id: RegionId(id), name, removals };
    let regions: Vec<Region> = if messages.is_empty() {
        vec![Region::default()]
    } else {
        messages.into_iter().map(region).collect()
    };
    let has_region = |member: &Member| regions.iter().any(|region| region.id == member.region);
    if !regions.is_sorted_by(|a, b| a.id < b.id) || !members.values().all(has_region) {
        return Err(WireError::Unsorted { field: "ring.regions" });
    }
    Ok(regions)
}

fn decode_table(
    packed: &[u32],
    partitions: PartitionCount,
    max_replicas: u8,
    members: &BTreeMap<NodeId, Member>,
) -> Result<Vec<Vec<NodeId>>, WireError> {
    let expected = partitions.get() as usize;
    let actual = packed.iter().filter(|&&position| position == END_OF_LIST).count();
    if actual != expected || packed.last() != Some(&END_OF_LIST) {
        return Err(WireError::Length { field: "ring.table", actual, expected });
    }
    let nodes: Vec<NodeId> = members.keys().copied().collect();
    packed[..packed.len() - 1]
        .split(|&position| position == END_OF_LIST)
        .map(|positions| decode_replicas(positions, max_replicas, &nodes))
        .collect()
}

/// Decodes one partition's replicas, which must be a non-empty list of distinct members.
fn decode_replicas(
    positions: &[u32],
    max_replicas: u8,
    nodes: &[NodeId],
) -> Result<Vec<NodeId>, WireError> {
    in_range("ring.table.replicas", positions.len() as u32, 1, max_replicas.into())?;
    let mut replicas = Vec::with_capacity(positions.len());
    for &position in positions {
        let position = in_range("ring.table.index", position, 1, nodes.len() as u32)?;
        let node = nodes[position as usize - 1];
        if replicas.contains(&node) {
            return Err(WireError::Unsorted { field: "ring.table.replicas" });
        }
        replicas.push(node);
    }
    Ok(replicas)
}

pub(super) fn decode_weight(field: Field, value: u32) -> Result<Weight, WireError> {
    Weight::new(value).ok_or(WireError::OutOfRange {
        field,
        value: value.into(),
        min: 1,
        max: Weight::MAX.into(),
    })
}
