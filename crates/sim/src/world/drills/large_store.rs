//! Operations on small databases in a store that has far more rows than one step can read (safety rule 28).

use stator_core::membership::admin::AdminRequest;
use stator_db::Expiry;

use super::{key, run_drill};

#[test]
fn make_strong_finishes_in_time_on_large_store() {
    run_drill(1, 8, |drill| {
        drill.call(0, async |db| {
            for number in 0..2_000 {
                db.set(key("default", format!("{number}")), "a".into(), Expiry::Never)
                    .await
                    .expect("stored");
            }
        });
        drill.set(0, &key("redis.6", "k"), "a", Expiry::Never);
        drill.kill(&[0]);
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
