//! A bulk load that fills the link between two regions.

use std::ops::Range;
use std::time::Duration;

use stator_client::HealthState;
use stator_core::object::ObjectKey;
use stator_db::Expiry;

use super::regions::{run_regions, two_regions};
use super::tools::status;
use super::{Drill, key};

const FIVE_MEGABITS: u64 = 625_000;
const VALUE_BYTES: usize = 10_000;

fn bulk_key(number: usize) -> ObjectKey {
    key("default", format!("bulk-{number}"))
}

/// Stores values in the first region, much faster than the link carries them.
pub(super) fn load(drill: &mut Drill, numbers: Range<usize>) {
    for number in numbers {
        let value = vec![b'v'; VALUE_BYTES].into();
        let put = drill
            .call(number % 3, async move |db| db.set(bulk_key(number), value, Expiry::Never).await);
        put.expect("the region is healthy");
    }
}

/// Makes a strong and a confirmed write, each of which needs the link.
fn assert_requests_pass(drill: &mut Drill, round: usize) {
    let node = round % 6;
    drill.set(node, &key("strong.locks", format!("lock-{round}")), "held", Expiry::Never);
    let put = drill.call(node, async move |db| {
        let order = key("default", format!("order-{round}"));
        db.with_quorum(two_regions()).set(order, "paid".into(), Expiry::Never).await
    });
    put.expect("requests go first");
}

fn copies_abroad(drill: &Drill, numbers: Range<usize>) -> usize {
    numbers.map(|number| (3..6).filter(|&node| drill.stores(node, &bulk_key(number))).count()).sum()
}

#[test]
fn requests_overtake_a_bulk_load_and_the_regions_converge() {
    run_regions(&[3, 3], |drill| {
        drill.world.network.region_bandwidth = Some(FIVE_MEGABITS);
        drill.wait(30);
        load(drill, 0..600);
        let loaded_at = drill.world.now;
        let mut rounds = 0..;
        while drill.world.now.since(loaded_at) < Duration::from_secs(6) {
            assert_requests_pass(drill, rounds.next().expect("it is endless"));
        }
        assert_eq!(status(drill).0, HealthState::Degraded, "the other region lags");
        while copies_abroad(drill, 0..600) < 3 * 600 {
            assert_requests_pass(drill, rounds.next().expect("it is endless"));
            assert!(drill.world.now.since(loaded_at) < Duration::from_secs(90));
        }
    });
}

#[test]
fn exchanges_advance_beside_an_endless_load() {
    run_regions(&[3, 3], |drill| {
        drill.world.network.region_bandwidth = Some(FIVE_MEGABITS / 5);
        drill.wait(30);
        drill.split(&[0, 1, 2], 2);
        load(drill, 0..10);
        for step in 1..80 {
            load(drill, 10 * step..10 * (step + 1));
            drill.advance(Duration::from_millis(500));
        }
        assert!(copies_abroad(drill, 0..10) > 0);
    });
}
