//! One replica of three is slow, and the clients of the other two don't notice. Times are simulated, so they are exact.

use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_db::{Db, Expiry, Node};

use super::{Drill, key, run_drill};

fn keys(bucket: &'static str) -> impl Iterator<Item = ObjectKey> {
    (0..40).map(move |number| key(bucket, number.to_string()))
}

async fn get(db: Db<'_>, key: ObjectKey) {
    db.value(&key).await.expect("the get succeeds");
}

async fn put(db: Db<'_>, key: ObjectKey) {
    db.set(key, "apple".into(), Expiry::Never).await.expect("the put succeeds");
}

fn time(
    drill: &mut Drill,
    node: usize,
    key: ObjectKey,
    request: impl AsyncFnOnce(Db<'_>, ObjectKey) + 'static,
) -> Duration {
    drill.call_node(node, async move |node| {
        let started_at = node.instant();
        request(node.db(), key).await;
        node.instant().since(started_at)
    })
}

#[test]
fn get_is_hedged_soon_after_its_replica_pauses() {
    run_drill(3, 1, |drill| {
        let nodes = drill.nodes_for(&key("default", "any"));
        for name in keys("default") {
            time(drill, nodes[0], name, get);
        }
        drill.world.pause_for(nodes[2], Duration::from_millis(200));
        let slowest = keys("default").map(|name| time(drill, nodes[0], name, get)).max();
        let hedged = Duration::from_millis(5)..Duration::from_millis(15);
        assert!(slowest.is_some_and(|time| hedged.contains(&time)), "{slowest:?}");
    });
}

#[test]
fn strong_put_avoids_a_first_owner_that_lags() {
    const LAG: Duration = Duration::from_millis(100);
    run_drill(3, 1, |drill| {
        let nodes = drill.nodes_for(&key("strong.a", "any"));
        drill.world.network.lagging = Some((nodes[0], LAG));
        for node in [nodes[1], nodes[2]] {
            let times: Vec<_> = keys("strong.a").map(|name| time(drill, node, name, put)).collect();
            // The first ones measure the lag.
            assert!(times[20..].iter().all(|time| *time < LAG), "{times:?}");
        }
    });
}
