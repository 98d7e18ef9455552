//! Runs the examples over the native protocol and over HTTP.

#[path = "../../../examples/bestsellers.rs"]
mod bestsellers;
#[path = "../../../examples/cart.rs"]
pub(super) mod cart;
#[path = "../../../examples/sessions.rs"]
mod sessions;

use stator_client::RingOptions;

use super::{http_options, native_options, runtime};
use crate::harness::{Cluster, Node, retry_on_stall};

fn transports(nodes: &[Node]) -> [RingOptions; 2] {
    [native_options(nodes), http_options(nodes)]
}

#[test]
fn cart_loses_no_items() {
    let cluster = Cluster::three();
    for options in transports(&cluster.nodes) {
        let shop = || {
            let result = runtime().block_on(cart::shop(options.clone()));
            if let Ok(outcome) = &result {
                let lost: Vec<_> = outcome.acknowledged.difference(&outcome.cart.items).collect();
                assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
            }
            result
        };
        let has_indeterminate = |result: &Result<cart::ShopResult, _>| {
            result.as_ref().is_ok_and(|outcome| outcome.acknowledged.len() < 200)
        };
        let result = retry_on_stall(shop, |result| result.is_err() || has_indeterminate(result));
        let acknowledged = result.expect("the example succeeds").acknowledged;
        assert_eq!(acknowledged.len(), 200, "without failures, every write is acknowledged");
    }
}

#[test]
fn bestseller_counts_are_exact() {
    let cluster = Cluster::three();
    for options in transports(&cluster.nodes) {
        let sell = || runtime().block_on(bestsellers::sell(options.clone()));
        let (list, sold) = retry_on_stall(sell, Result::is_err).expect("the example succeeds");
        let counts: std::collections::BTreeMap<String, u64> =
            list.into_iter().map(|(count, book)| (book, count)).collect();
        assert_eq!(counts, sold);
    }
}

#[test]
fn users_read_their_own_writes() {
    let cluster = Cluster::three();
    for options in transports(&cluster.nodes) {
        let browse = || runtime().block_on(sessions::browse(options.clone()));
        let stale_reads = retry_on_stall(browse, Result::is_err).expect("users browse");
        assert_eq!(stale_reads, 0);
    }
}
