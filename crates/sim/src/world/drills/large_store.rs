//! Operations on small databases in a store that has far more rows than one step can read (safety rule 28).

use std::time::Duration;

use stator_core::membership::admin::AdminRequest;
use stator_db::Expiry;

use super::{Drill, key, run_drill_with};
use crate::event::Event;
use crate::release::Release;
use crate::tuning::Tuning;

#[test]
fn make_strong_finishes_in_time_on_large_store() {
    make_strong_after(|drill| drill.kill(&[0]));
}

/// The saved counts aren't trusted, and the scrub isn't due for a long time.
#[test]
fn make_strong_does_not_wait_for_scrub_interval() {
    make_strong_after(|drill| {
        drill.world.nodes[0].is_absent = true;
        drill.world.schedule(Duration::ZERO, Event::Stop(drill.world.nodes[0].process()));
    });
}

fn make_strong_after(stop: impl Fn(&mut Drill)) {
    let tuning = Tuning { scrub_interval: Duration::from_hours(100_000), ..Tuning::DEFAULT };
    run_drill_with(tuning, Release::Current, 1, 8, |drill| {
        drill.call(0, async |db| {
            for number in 0..2_000 {
                db.set(key("default", format!("{number}")), "a".into(), Expiry::Never)
                    .await
                    .expect("stored");
            }
        });
        drill.set(0, &key("redis.6", "k"), "a", Expiry::Never);
        stop(drill);
        drill.wait(20);
        (drill.world.layout.shards[0], drill.world.limits.replica.inspected_rows) = (1, 1);
        drill.start(&[0]);
        for (database, is_empty) in [(5, true), (6, false)] {
            drill.wait(20);
            drill.world.send_admin_request(0, AdminRequest::MakeStrong(database));
            drill.wait(20);
            let view = drill.world.view_of(0).expect("it runs");
            assert_eq!(view.is_strong_database(database), is_empty);
        }
    });
}
