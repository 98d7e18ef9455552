//! Locates an object from this node's view alone: its token, partition and preference list (the paper, 4.3).

use stator_client::{LocateDocument, LocatedNode};
use stator_core::identity::NodeId;
use stator_core::membership::admin::MemberState;
use stator_core::object::ObjectKey;
use stator_core::ring::Ring;
use stator_core::ring::view::View;
use stator_status::member_state::state_name;

/// Locates an object in this node's region, or in all. Returns `None` if the view has no ring.
pub(crate) fn location(view: &View, key: &ObjectKey, all_regions: bool) -> Option<LocateDocument> {
    let ring = view.ring.as_ref()?;
    let n = view.bucket(key.bucket()).fixed.n;
    let partition = ring.partition_of(key.token());
    let regions =
        ring.regions.iter().map(|region| region.id).filter(|&id| all_regions || id == view.region);
    let describe = |&node| located_node(view, ring, node);
    Some(LocateDocument {
        token: key.token().to_string(),
        partition: partition.get(),
        ring_version: ring.version.0,
        primaries: regions
            .clone()
            .flat_map(|id| ring.primaries(id, partition, n))
            .map(describe)
            .collect(),
        fallbacks: regions.flat_map(|id| ring.fallbacks(id, partition, n)).map(describe).collect(),
    })
}

fn located_node(view: &View, ring: &Ring, node: NodeId) -> LocatedNode {
    let id = node.to_string();
    let name = ring.members.get(&node).map_or(&id, |member| &member.name).clone();
    let state =
        if view.suspected.contains_key(&node) { MemberState::Down } else { MemberState::Up };
    LocatedNode { name, id, state: state_name(state).to_owned() }
}
