//! The shopping cart loses no acknowledged item while two of five nodes are killed and restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use stator_client::{Bucket, RingClient};

use super::examples::cart::{Cart, add};
use super::{native_options, runtime};
use crate::harness::{Cluster, wait_until};

const DEVICES: usize = 8;
const CUSTOMERS: usize = 4;

/// State shared by the devices: a stop flag and counts of write outcomes.
#[derive(Default)]
struct Workload {
    stop: AtomicBool,
    acknowledged: AtomicUsize,
    indeterminate: AtomicUsize,
    refused: AtomicUsize,
}

/// Adds items to the carts round-robin until stopped. Returns the acknowledged items by customer.
async fn shop(
    device: usize,
    carts: Bucket<Cart>,
    workload: Arc<Workload>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut acknowledged: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for number in 0.. {
        if workload.stop.load(Ordering::SeqCst) {
            break;
        }
        let customer = format!("customer-{}", number % CUSTOMERS);
        let item = format!("item-{device}-{number}");
        let counter = match add(&carts, &customer, &item).await {
            Ok(true) => {
                acknowledged.entry(customer).or_default().insert(item);
                &workload.acknowledged
            }
            Ok(false) => &workload.indeterminate,
            Err(_) => &workload.refused,
        };
        counter.fetch_add(1, Ordering::SeqCst);
    }
    acknowledged
}

#[test]
fn cart_loses_no_item_when_two_of_five_nodes_die() {
    let mut cluster = Cluster::new(5);
    let options = native_options(&cluster.nodes);
    let runtime = runtime();
    let workload = Arc::new(Workload::default());
    let devices: Vec<_> = (0..DEVICES)
        .map(|device| {
            let carts = RingClient::new(options.clone()).bucket("carts");
            runtime.spawn(shop(device, carts, Arc::clone(&workload)))
        })
        .collect();
    let wait_for_acks = |count: usize, description: &str| {
        let before = workload.acknowledged.load(Ordering::SeqCst);
        wait_until(description, || {
            (workload.acknowledged.load(Ordering::SeqCst) >= before + count).then_some(())
        });
    };
    wait_for_acks(100, "devices shop");
    cluster.nodes[1].kill();
    cluster.nodes[3].kill();
    wait_for_acks(300, "writes continue with two nodes down");
    for index in [1, 3] {
        cluster.nodes[index].start(&[]);
    }
    wait_for_acks(200, "writes continue after the restart");
    workload.stop.store(true, Ordering::SeqCst);
    let mut acknowledged: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for device in devices {
        for (customer, items) in runtime.block_on(device).expect("a device does not panic") {
            acknowledged.entry(customer).or_default().extend(items);
        }
    }
    eprintln!(
        "acknowledged {}, in doubt {}, refused {}",
        workload.acknowledged.load(Ordering::SeqCst),
        workload.indeterminate.load(Ordering::SeqCst),
        workload.refused.load(Ordering::SeqCst),
    );

    cluster.converge("100s").expect("all replicas agree");
    let carts: Bucket<Cart> = RingClient::new(options).bucket("carts");
    for (customer, items) in acknowledged {
        let entry = runtime.block_on(carts.get(&customer)).expect("carts are read");
        let cart = entry.value.unwrap_or_default();
        let lost: Vec<_> = items.difference(&cart.items).collect();
        assert!(lost.is_empty(), "{customer}: acknowledged and lost: {lost:?}");
    }
}
