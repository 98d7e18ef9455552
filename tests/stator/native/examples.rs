//! Runs the examples over the native protocol and over HTTP.

#[path = "../../../examples/bestsellers.rs"]
mod bestsellers;
#[path = "../../../examples/cart.rs"]
pub(super) mod cart;
#[path = "../../../examples/sessions.rs"]
mod sessions;

use std::collections::BTreeMap;
use std::error::Error;

use stator_client::{ClientError, RingOptions, TypedError};

use super::{http_options, native_options, runtime};
use crate::harness::{Cluster, Node, StallWatch};

fn transports(nodes: &[Node]) -> [RingOptions; 2] {
    [native_options(nodes), http_options(nodes)]
}

/// Runs an example. Returns `None` if it timed out during a machine stall. That is tolerated because the
/// examples use the default timeout, which may not outlast a stall.
fn run_example<T>(
    example: impl Future<Output = Result<T, Box<dyn Error + Send + Sync>>>,
) -> Option<T> {
    let watch = StallWatch::start();
    let error = match runtime().block_on(example) {
        Ok(result) => return Some(result),
        Err(error) => error,
    };
    let cause = match error.downcast_ref() {
        Some(TypedError::Client(cause)) => Some(cause),
        _ => error.downcast_ref(),
    };
    assert!(cause.is_some_and(is_timeout) && watch.has_stalled(), "{error}");
    None
}

fn is_timeout(error: &ClientError) -> bool {
    match error {
        ClientError::TimedOut { .. } => true,
        ClientError::Problem(problem) => problem.status == 504 || problem.slug == "expired",
        _ => false,
    }
}

#[test]
fn cart_loses_no_items() {
    for options in transports(&Cluster::shared().nodes) {
        let watch = StallWatch::start();
        let Some(result) = run_example(cart::shop(options)) else { continue };
        let lost: Vec<_> = result.acknowledged.difference(&result.cart.items).collect();
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
        assert!(
            result.acknowledged.len() == 200 || watch.has_stalled(),
            "writes timed out without a stall"
        );
    }
}

#[test]
fn bestseller_counts_are_exact() {
    for options in transports(&Cluster::shared().nodes) {
        let Some((ranking, sold)) = run_example(bestsellers::sell(options)) else { continue };
        let counts: BTreeMap<String, u64> =
            ranking.into_iter().map(|(count, book)| (book, count)).collect();
        assert_eq!(counts, sold);
    }
}

#[test]
fn users_read_their_own_writes() {
    for options in transports(&Cluster::shared().nodes) {
        let Some(stale_reads) = run_example(sessions::browse(options)) else { continue };
        assert_eq!(stale_reads, 0);
    }
}
