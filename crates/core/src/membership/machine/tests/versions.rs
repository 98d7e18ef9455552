//! Tests that features wait for older members, and that older nodes can't join once features are in use.

use std::time::Duration;

use super::world::{Flags, World, assert_committed, assert_refused, id};
use crate::feature::Feature;
use crate::membership::admin::{AdminError, AdminRequest, AdminResult};
use crate::ring::{RingVersion, StagedChange, WHOLE_RING};

/// A cluster that a current node has founded admits no old one, so a member only begins to announce an old release.
fn with_last_node_old(count: u64) -> World {
    let mut world = World::cluster(1, count);
    world.old_nodes.insert(id(count));
    world.run(Duration::from_secs(5));
    world
}

fn rename_region(world: &mut World) -> AdminResult {
    let change = StagedChange::RenameRegion("eu".to_owned(), RingVersion(world.version(id(1))));
    world.call(id(1), AdminRequest::Stage { node: WHOLE_RING, change })
}

#[track_caller]
fn assert_waits_for(world: &mut World, name: &str) {
    assert_refused(&rename_region(world), |error| {
        *error == AdminError::RegionsUnsupported { names: vec![name.to_owned()] }
    });
}

#[test]
fn feature_requires_support_on_all_members() {
    let mut world = with_last_node_old(3);
    assert_waits_for(&mut world, "n3");
    world.kill(id(3));
    world.run(Duration::from_secs(30));
    assert_waits_for(&mut world, "n3");
    world.old_nodes.clear();
    world.restart(id(3));
    world.run(Duration::from_secs(5));
    assert!(rename_region(&mut world).is_ok());
}

#[test]
fn old_leaver_blocks_features_until_it_is_stopped() {
    let mut world = with_last_node_old(4);
    world.stalled_nodes.insert(id(4));
    let leave = AdminRequest::Stage { node: id(4), change: StagedChange::Leave };
    assert!(world.call(id(1), leave).is_ok());
    assert_committed(&world.commit(id(1), 3));
    assert_waits_for(&mut world, "n4");

    world.stalled_nodes.clear();
    for node in [id(1), id(4)] {
        world.kill(node);
        world.restart(node);
    }
    world.run(Duration::from_mins(3));
    assert!(world.is_settled(id(1)));
    assert_waits_for(&mut world, "n4");

    world.kill(id(4));
    world.run(Duration::from_mins(3));
    assert!(rename_region(&mut world).is_ok());
    let view = world.nodes[&id(2)].view.as_ref().expect("a view");
    assert!(view.all_support(Feature::Regions));
}

#[test]
fn old_node_can_neither_join_nor_replace_a_member() {
    for name in ["n9", "n3"] {
        let mut world = World::cluster(1, 3);
        world.old_nodes.insert(id(9));
        world.start_as(name, id(9), &Flags { seeds: vec!["n1".into()], ..Flags::default() });
        world.run(Duration::from_secs(5));
        if name == "n3" {
            let change = StagedChange::ReplaceBy(id(9));
            assert!(world.call(id(1), AdminRequest::Stage { node: id(3), change }).is_ok());
        }
        let result = world.commit(id(1), world.version(id(1)) + 1);
        assert_refused(&result, |error| matches!(error, AdminError::FormatUnsupported { .. }));
    }
}
