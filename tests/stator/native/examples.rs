//! The examples do what they say, natively and over HTTP.

#[path = "../../../examples/bestsellers.rs"]
mod bestsellers;
#[path = "../../../examples/cart.rs"]
pub(super) mod cart;
#[path = "../../../examples/sessions.rs"]
mod sessions;

use stator_client::RingOptions;

use super::{by_http, natively, runtime};
use crate::harness::{Cluster, Node, answered};

fn both(nodes: &[Node]) -> [RingOptions; 2] {
    [natively(nodes), by_http(nodes)]
}

#[test]
fn the_cart_loses_nothing() {
    let cluster = Cluster::three();
    for options in both(&cluster.nodes) {
        let shop = || {
            let shopped = runtime().block_on(cart::shop(options.clone()));
            if let Ok(shopped) = &shopped {
                let lost: Vec<_> = shopped.acknowledged.difference(&shopped.cart.items).collect();
                assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
            }
            shopped
        };
        let is_in_doubt = |shopped: &Result<cart::ShopResult, _>| {
            shopped.as_ref().is_ok_and(|shopped| shopped.acknowledged.len() < 200)
        };
        let shopped = answered(shop, |shopped| shopped.is_err() || is_in_doubt(shopped));
        let acknowledged = shopped.expect("it shops").acknowledged;
        assert_eq!(acknowledged.len(), 200, "nothing failed, so that nothing was in doubt");
    }
}

#[test]
fn the_best_sellers_are_counted_right() {
    let cluster = Cluster::three();
    for options in both(&cluster.nodes) {
        let sell = || runtime().block_on(bestsellers::sell(options.clone()));
        let (list, sold) = answered(sell, Result::is_err).expect("it sells");
        let told: std::collections::BTreeMap<String, u64> =
            list.into_iter().map(|(count, book)| (book, count)).collect();
        assert_eq!(told, sold);
    }
}

#[test]
fn users_read_their_own_writes() {
    let cluster = Cluster::three();
    for options in both(&cluster.nodes) {
        let browse = || runtime().block_on(sessions::browse(options.clone()));
        let stale = answered(browse, Result::is_err).expect("users browse");
        assert_eq!(stale, 0);
    }
}
