//! The regions of a cluster, as one node sees them.

use std::collections::BTreeSet;

use stator_client::RegionDocument;
use stator_core::membership::admin::MemberStatus;
use stator_core::ring::view::View;

/// The members that this node's clients may use (rule 32).
pub fn local_members<'a>(
    view: &View,
    members: &'a [MemberStatus],
) -> impl Iterator<Item = &'a MemberStatus> + use<'a> {
    // The view has no name for a region that is still joining.
    let local = members.iter().find(|member| member.id == view.me).map(|me| &me.region);
    members.iter().filter(move |member| local.is_none_or(|local| member.region == *local))
}

/// Describes the ring's regions, oldest first, and then those that want to join or are leaving.
pub fn documents<'a>(
    view: &View,
    members: impl Iterator<Item = &'a MemberStatus> + Clone,
) -> Vec<RegionDocument> {
    let ring = view.ring.as_deref();
    let in_ring = ring.iter().flat_map(|ring| &ring.regions).map(|region| &*region.name);
    let mut seen = BTreeSet::new();
    let names = in_ring.chain(members.clone().map(|member| &*member.region));
    let describe = |name: &str| {
        let members = members.clone().filter(|member| member.region == name);
        let id = ring.and_then(|ring| ring.find_region(name));
        let mut region = RegionDocument::default();
        name.clone_into(&mut region.name);
        region.is_local = members.clone().any(|member| member.id == view.me);
        region.members = members.map(|member| member.id.to_string()).collect();
        region.replicas =
            id.and_then(|id| ring?.region(id)).map_or(0, |ring| ring.target_replicas() as u8);
        region.in_service = id.is_some_and(|id| view.is_in_service(id));
        region
    };
    names.filter(|name| !name.is_empty() && seen.insert(*name)).map(describe).collect()
}
