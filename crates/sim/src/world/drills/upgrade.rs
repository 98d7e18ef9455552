//! An upgrade can be rolled back until the last member runs the new release (rule 29).

use stator_core::feature::DataFormat;
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::ring::StagedChange;

use super::{Drill, run_drill, run_drill_on};
use crate::release::Release;

fn install(drill: &mut Drill, node: usize, release: Release) {
    drill.kill(&[node]);
    drill.world.nodes[node].installed_release = release;
    drill.start(&[node]);
    drill.wait(10);
}

fn formats(drill: &Drill) -> [DataFormat; 3] {
    [0, 1, 2].map(|node| drill.world.nodes[node].member.as_ref().expect("a member").format())
}

#[test]
fn format_rises_only_after_last_upgrade() {
    run_drill_on(Release::V0_2, 3, 8, |drill| {
        install(drill, 0, Release::Current);
        install(drill, 1, Release::Current);
        // The last node is upgraded while the first one is being rolled back.
        drill.kill(&[0]);
        drill.wait(10);
        install(drill, 2, Release::Current);
        install(drill, 0, Release::V0_2);
        assert_eq!(formats(drill), [DataFormat::FIRST; 3]);
        drill.world.send_admin_request(1, AdminRequest::MakeStrong(2));
        drill.wait(10);
        assert_eq!(drill.world.admin_log.last_response, None);

        install(drill, 0, Release::Current);
        assert_eq!(formats(drill), [DataFormat::CURRENT; 3]);
        drill.world.send_admin_request(1, AdminRequest::MakeStrong(2));
        drill.wait(10);
        assert_eq!(drill.world.admin_log.last_response, Some(AdminResponse::MadeStrong));
    });
}

#[test]
fn format_rises_as_far_as_the_oldest_release_reads() {
    run_drill_on(Release::V0_2, 3, 8, |drill| {
        install(drill, 0, Release::Current);
        install(drill, 1, Release::V0_3);
        install(drill, 2, Release::Current);
        assert_eq!(formats(drill), [DataFormat::SECOND; 3]);
        install(drill, 1, Release::V0_4);
        assert_eq!(formats(drill), [DataFormat::THIRD; 3]);
        install(drill, 1, Release::Current);
        assert_eq!(formats(drill), [DataFormat::FOURTH; 3]);
    });
}

/// It would ignore the ranks of collections, or fail to decode renewed values.
#[test]
fn old_release_cannot_join_upgraded_cluster() {
    run_drill(3, 8, |drill| {
        for (release, members) in
            [(Release::V0_2, 3), (Release::V0_3, 3), (Release::V0_4, 3), (Release::Current, 4)]
        {
            install(drill, 3, release);
            drill.commit(0, None, StagedChange::Rebalance(drill.world.layout.ring.version));
            drill.wait(30);
            assert_eq!(drill.world.live_members().len(), members);
        }
    });
}
