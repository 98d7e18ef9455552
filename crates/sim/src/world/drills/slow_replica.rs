//! Replicas or their links are slow, and clients hardly notice. Times are simulated, so they are exact.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use stator_core::object::ObjectKey;
use stator_core::types::Update;
use stator_db::{Db, Expiry, Mutation, Node, Preconditions};

use super::{Drill, SimulatedNode, add, key, run_drill};
use crate::network::Direction;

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

/// Delays the frames from `senders` to `receivers`, and no others.
fn lag(drill: &mut Drill, senders: &[usize], receivers: &[usize], delay: Duration) {
    let directions =
        senders.iter().flat_map(|&from| receivers.iter().map(move |&to| Direction { from, to }));
    drill.world.network.lags = directions.map(|direction| (direction, delay)).collect();
}

#[test]
fn get_sees_the_last_put_while_links_lag() {
    const LAG: Duration = Duration::from_millis(100);
    run_drill(6, 1, |drill| {
        let cart = key("redis.0", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.set(nodes[0], &cart, "empty", Expiry::Never);
        drill.wait(1);
        // The reader has only the old value, and the fallbacks are nearer to it than the other primaries.
        lag(drill, &nodes[1..3], &nodes[..1], LAG);
        drill.set(nodes[1], &cart, "apple", Expiry::Never);
        assert_eq!(drill.get(nodes[0], &cart).as_deref(), Ok("apple"));
        // Now the fallbacks are nearer to the writer.
        lag(drill, &nodes[..1], &nodes[1..3], LAG);
        drill.set(nodes[0], &cart, "pear", Expiry::Never);
        assert_eq!(drill.get(nodes[1], &cart).as_deref(), Ok("pear"));
    });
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
        lag(drill, &nodes[1..], &nodes[..1], LAG);
        for node in [nodes[1], nodes[2]] {
            let times: Vec<_> = keys("strong.a").map(|name| time(drill, node, name, put)).collect();
            // The first ones measure the lag.
            assert!(times[20..].iter().all(|time| *time < LAG), "{times:?}");
        }
    });
}

/// Lets two clients of each node increment a new key for three seconds. All their requests must succeed.
fn increment_everywhere(drill: &mut Drill, nodes: &[usize], counter: &ObjectKey, pause: Duration) {
    let results = Rc::new(RefCell::new(Vec::new()));
    for &node in nodes.iter().chain(nodes) {
        let counter = counter.clone();
        let increments = move |node: SimulatedNode| async move {
            let end = node.instant().after(Duration::from_secs(3));
            while node.instant() < end {
                node.db().increment(&counter, 1).await?;
                node.sleep(pause).await;
            }
            Ok::<(), stator_db::Error>(())
        };
        let results = Rc::clone(&results);
        drill.world.spawn(node, increments, move |_, result| results.borrow_mut().push(result));
    }
    drill.world.finish_tasks();
    let results = results.take();
    assert_eq!(results.len(), 2 * nodes.len());
    assert!(results.iter().all(|result| matches!(result, Some(Ok(())))), "{results:?}");
}

/// Sends ordinary puts, from which the nodes learn their distances.
fn measure_lags(drill: &mut Drill, nodes: &[usize]) {
    for &node in nodes {
        for name in keys("default") {
            time(drill, node, name, put);
            drill.advance(Duration::from_millis(40));
        }
    }
}

/// The lagging owner can't know that it lags, so it proposes its own clients' writes.
#[test]
fn busy_strong_key_serves_every_node_while_its_first_owner_lags() {
    for node_count in [3, 4] {
        run_drill(node_count, 1, |drill| {
            let counter = key("strong.a", "counter");
            let nodes = drill.nodes_for(&counter);
            lag(drill, &nodes[..1], &nodes[1..], Duration::from_millis(30));
            measure_lags(drill, &nodes);
            increment_everywhere(drill, &nodes, &counter, Duration::from_millis(40));
        });
    }
}

/// Only the second owner passes the first over, so its write competes with a busy proposer.
#[test]
fn busy_strong_key_serves_every_node_while_one_link_lags() {
    for second_to_third in [0, 10].map(Duration::from_millis) {
        run_drill(3, 1, |drill| {
            let nodes = drill.nodes_for(&key("strong.a", "any"));
            lag(drill, &nodes[..1], &nodes[1..2], Duration::from_millis(60));
            let direction = Direction { from: nodes[1], to: nodes[2] };
            drill.world.network.lags.insert(direction, second_to_third);
            measure_lags(drill, &nodes);
            for counter in keys("strong.a").take(3) {
                increment_everywhere(drill, &nodes, &counter, Duration::from_millis(2));
            }
        });
    }
}

/// As long as a peer's silence lasts before the failure detector notices it.
const SILENCE: Duration = Duration::from_secs(10);

/// An HTTP request has no shared deadline, but its write would be late after a read that used the whole timeout.
#[test]
fn insertion_succeeds_while_all_primaries_are_silent() {
    run_drill(5, 1, |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        let expiry = Expiry::At(drill.in_seconds(3_600));
        lag(drill, &nodes[..3], &nodes[3..], SILENCE);
        let result = drill.call_node(nodes[3], async move |node| {
            node.sleep(Duration::from_millis(1)).await;
            let insertion = Update::Members([("apple".into(), true)].into());
            node.for_request().db().update(&cart, &insertion, expiry).await.map(drop)
        });
        assert_eq!(result, Ok(()));
    });
}

#[test]
fn silent_primary_delays_only_the_first_update_of_an_expired_counter() {
    run_drill(3, 1, |drill| {
        let counters = ["first", "second"].map(|name| key("default", name));
        for counter in &counters {
            let soon = Expiry::At(drill.in_seconds(1));
            drill.update(0, counter, add(1), soon);
        }
        drill.wait(5);
        lag(drill, &[2], &[0, 1], SILENCE);
        let increment = async |db: Db<'_>, key| assert_eq!(db.increment(&key, 1).await, Ok(1));
        let times = counters.map(|counter| time(drill, 0, counter, increment));
        assert!(times[1] < Duration::from_millis(250), "{times:?}");
    });
}

#[test]
fn large_set_is_found_although_its_read_outlasts_the_expiry_before_a_renewal() {
    run_drill(3, 1, |drill| {
        let set = key("default", "set");
        let members = (0..5_000).map(|number| (number.to_string().into(), true));
        let expires_at = drill.in_seconds(10);
        drill.update(0, &set, Update::Members(members.collect()), Expiry::At(expires_at));
        let left = expires_at.as_millis() - drill.in_seconds(0).as_millis();
        drill.advance(Duration::from_millis(left - 100));
        lag(drill, &[1, 2], &[0], Duration::from_millis(20));
        let renewal = Mutation::Renew(Some(drill.in_seconds(3_600)));
        let is_found = drill.call_node(0, async move |node| {
            let db = node.db();
            let renew = async {
                node.sleep(Duration::from_millis(30)).await;
                db.write(set.clone(), renewal, Preconditions::default()).await
            };
            let (read, renewed) = join(db.get(&set), renew).await;
            renewed.expect("it has not expired yet");
            assert!(db.now() > expires_at, "the read is too quick for this drill");
            let state = read.expect("the cluster is healthy").state;
            state.siblings().iter().any(|sibling| sibling.live(db.now()).is_some())
        });
        assert!(is_found);
    });
}
