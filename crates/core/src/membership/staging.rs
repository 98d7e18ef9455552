//! Validates staged changes, and determines which still need a commit.
//!
//! Nodes are added or removed only by explicit operator action (section 4.8.1 of the paper). A change is
//! staged, reviewed in a plan, and then committed. A change that the ring already contains needs no commit.

use crate::bucket::Moment;
use crate::identity::NodeId;
use crate::membership::facts::{Facts, StagedFact};
use crate::ring::{Change, MAX_REPLICAS, Region, Ring, StageSlot, StagedChange, WHOLE_RING};

/// The changes that a commit would include, sorted by node and slot.
pub fn pending(facts: &Facts) -> Vec<Change> {
    let Some(ring) = &facts.ring else { return Vec::new() };
    let staged = facts.staged.iter().filter_map(|(&(node, _), fact)| {
        let change = fact.change.clone()?;
        (!is_done(ring, node, &change)).then_some(Change { node, change })
    });
    // The dead owners that a cancellation has kept are always removed next, unless they are replaced.
    let mut changes: Vec<Change> = staged.collect();
    for &node in ring.dead.iter().filter(|node| ring.members.contains_key(node)) {
        let key = (node, StageSlot::Membership);
        if let Err(index) =
            changes.binary_search_by_key(&key, |staged| (staged.node, staged.change.slot()))
        {
            changes.insert(index, Change { node, change: StagedChange::RemoveDead });
        }
    }
    changes
}

/// The nodes waiting to join.
pub fn joining(facts: &Facts) -> impl Iterator<Item = NodeId> {
    let is_join = |change: &Change| matches!(change.change, StagedChange::Join { .. });
    pending(facts).into_iter().filter(is_join).map(|change| change.node)
}

/// Facts that discard everything staged.
pub fn discard_all(facts: &Facts, at: Moment) -> Facts {
    let withdraw = |key: &_| (*key, StagedFact { at, change: None });
    Facts { staged: facts.staged.keys().map(withdraw).collect(), ..Facts::default() }
}

/// Whether the ring already contains the change, or can never contain it.
fn is_done(ring: &Ring, node: NodeId, change: &StagedChange) -> bool {
    if ring.removed.contains(&node) {
        return true;
    }
    let member = ring.members.get(&node);
    match change {
        StagedChange::Join { .. } => member.is_some(),
        // The replacement was committed, and then cancelled.
        StagedChange::ReplaceBy(new)
            if ring.reinstated > 0
                && (ring.members.contains_key(new) || ring.removed.contains(new)) =>
        {
            true
        }
        StagedChange::Leave | StagedChange::RemoveDead | StagedChange::ReplaceBy(_) => {
            member.is_none()
        }
        StagedChange::Weight(weight) => member.is_none_or(|member| member.weight == *weight),
        StagedChange::Zone(zone) => member.is_none_or(|member| member.zone == *zone),
        StagedChange::Replicas(replicas) => ring.replicas == *replicas,
        StagedChange::Rebalance(version) | StagedChange::RenameRegion(_, version) => {
            ring.version > *version
        }
    }
}

/// Explains to the operator why a change can't be staged. Returns `None` if it is valid.
pub fn validation_error(facts: &Facts, node: NodeId, change: &StagedChange) -> Option<String> {
    let ring = facts.ring.as_ref()?;
    if ring.removed.contains(&node) {
        return Some(format!("node {node} was removed and can't rejoin with the same id"));
    }
    match change {
        // Reject control characters, since plan and status output prints zone names to terminals.
        StagedChange::Zone(zone) | StagedChange::Join { zone, .. }
            if zone.contains(char::is_control) =>
        {
            Some("the zone's name has a control character: use printable text".to_owned())
        }
        StagedChange::Join { name, .. } => joiner_error(facts, ring, node, name),
        StagedChange::ReplaceBy(other) => {
            let is_known = facts.nodes.contains_key(other);
            member_error(ring, node).or_else(|| {
                (!is_known || ring.members.contains_key(other)).then(|| {
                    format!(
                        "node {other} can't replace a member: start it with --join, then try again"
                    )
                })
            })
        }
        StagedChange::Zone(zone) if zone.trim().is_empty() => {
            Some("the zone's name is empty: name what fails together, such as a rack".to_owned())
        }
        StagedChange::Replicas(replicas) if !(1..=MAX_REPLICAS).contains(replicas) => {
            Some(format!("replicas must be from 1 to {MAX_REPLICAS}"))
        }
        // Staging the current value is only allowed to cancel a staged change.
        StagedChange::Replicas(replicas)
            if *replicas == ring.replicas
                && pending(facts).iter().all(|staged| staged.change.slot() != change.slot()) =>
        {
            Some(format!("replicas is {replicas} already, so there is nothing to change"))
        }
        StagedChange::RenameRegion(name, _) if let Some(error) = rename_error(ring, name) => {
            Some(error)
        }
        StagedChange::Replicas(_) | StagedChange::Rebalance(_) | StagedChange::RenameRegion(..) => {
            (node != WHOLE_RING)
                .then(|| "this change concerns the whole ring: name no node".to_owned())
        }
        _ => member_error(ring, node),
    }
}

fn rename_error(ring: &Ring, name: &str) -> Option<String> {
    if ring.has_several_regions() {
        return Some(format!(
            "regions can't be renamed once there are several ({})",
            ring.region_names()
        ));
    }
    if ring.find_region(name).is_some() {
        return Some(format!("the region is called {name} already, so there is nothing to change"));
    }
    Region::check_name(name).err().map(|error| error.to_string())
}

fn member_error(ring: &Ring, node: NodeId) -> Option<String> {
    let is_member = ring.members.contains_key(&node);
    (!is_member)
        .then(|| format!("node {node} is not a member: the cluster's status lists the members"))
}

fn joiner_error(facts: &Facts, ring: &Ring, node: NodeId, name: &str) -> Option<String> {
    if !facts.nodes.contains_key(&node) {
        return Some(format!("node {node} is unknown: start it with --join"));
    }
    if name.trim().is_empty() {
        return Some("the node's name is empty: give it one with --name".to_owned());
    }
    if ring.members.contains_key(&node) {
        return Some(format!("node {node} is already a member"));
    }
    let is_taken = ring.members.values().any(|member| member.name == name);
    is_taken.then(|| format!("a member is already called {name}: give this node another --name"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::identity::ClusterId;
    use crate::ring::{Member, RegionId, Weight};
    use crate::time::{Stamp, WallTime};
    use crate::token::PartitionCount;

    const ME: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);

    fn weight(number: u32) -> Weight {
        Weight::new(number).expect("a nonzero weight")
    }

    fn facts(staged: &[(NodeId, StagedChange)]) -> Facts {
        let member = Member {
            name: "n1".into(),
            zone: "here".into(),
            weight: weight(3),
            region: RegionId::FIRST,
        };
        let partitions = PartitionCount::new(4).expect("a power of two");
        let ring = Ring::bootstrap(ClusterId::new(7), partitions, 3, ME, member);
        let at = (Stamp::at(WallTime::from_millis(1)), ME);
        let staged = staged.iter().map(|(node, change)| {
            ((*node, change.slot()), StagedFact { at, change: Some(change.clone()) })
        });
        Facts { ring: Some(Arc::new(ring)), staged: staged.collect(), ..Facts::default() }
    }

    #[test]
    fn applied_changes_are_not_pending() {
        let applied_changes = [StagedChange::Weight(weight(3)), StagedChange::Zone("here".into())];
        for change in applied_changes {
            assert_eq!(pending(&facts(&[(ME, change)])), []);
        }
        for change in [StagedChange::Weight(weight(4)), StagedChange::Zone("there".into())] {
            let expected = Change { node: ME, change: change.clone() };
            assert_eq!(pending(&facts(&[(ME, change)])), [expected]);
        }
    }

    #[test]
    fn joining_lists_staged_joins() {
        let join = |name: &str| StagedChange::Join {
            name: name.into(),
            zone: String::new(),
            weight: weight(1),
            region: None,
        };
        let facts = facts(&[(OTHER, join("n2")), (ME, StagedChange::Weight(weight(9)))]);
        assert_eq!(joining(&facts).collect::<Vec<_>>(), [OTHER]);
    }

    #[test]
    fn zone_must_be_printable_and_non_empty() {
        let zone = |name: &str| validation_error(&facts(&[]), ME, &StagedChange::Zone(name.into()));
        assert_eq!(zone("rack 1"), None);
        assert!(zone(" ").is_some_and(|error| error.contains("empty")));
        for name in ["a\nb", "\x1b[2J", "\u{9b}2J"] {
            let join = StagedChange::Join {
                name: "n2".into(),
                zone: name.into(),
                weight: weight(1),
                region: None,
            };
            for error in [zone(name), validation_error(&facts(&[]), OTHER, &join)] {
                assert!(error.is_some_and(|error| error.contains("control character")), "{name:?}");
            }
        }
    }
}
