//! The scrub and the candidate search only read objects that have been prefetched.

use std::time::Duration;

use super::single_node::SingleNode;
use crate::protocol::effect::{Effect, Input, Scan, Timer, WarmupId};

fn start() -> SingleNode {
    SingleNode::new(1, 1, |config| {
        (config.read_ahead, config.collect_interval) = (true, Duration::ZERO);
        config.scrub_interval = Duration::from_hours(24);
    })
}

/// Returns whether the step read any objects, and which scans requested a read-ahead.
fn step(node: &mut SingleNode, input: Input) -> (bool, Vec<Scan>) {
    node.now.instant = node.now.instant.after(Duration::from_secs(1));
    node.now.wall = node.now.wall.after(Duration::from_secs(1));
    node.driver.disk.objects_read.set(0);
    let scans = node.step(input).into_iter().filter_map(|effect| match effect {
        Effect::Warm { id: WarmupId::Scan(scan), .. } => Some(scan),
        _ => None,
    });
    (node.driver.disk.objects_read.get() > 0, scans.collect())
}

const TICK: Input = Input::Timer(Timer::Tick);

#[test]
fn scans_wait_for_read_ahead() {
    let mut node = start();
    for scan in [Scan::Scrub, Scan::Search] {
        assert_eq!(step(&mut node, TICK), (false, vec![scan]));
        assert_eq!(step(&mut node, TICK), (false, vec![]));
        assert_eq!(step(&mut node, Input::Warmed(WarmupId::Scan(scan))), (true, vec![]));
        assert!(!node.driver.shard.shared.replica.trees.is_any_missing());
    }
}

#[test]
fn page_is_not_scrubbed_after_shutdown() {
    let mut node = start();
    assert_eq!(step(&mut node, TICK), (false, vec![Scan::Scrub]));
    step(&mut node, Input::Stopping);
    assert_eq!(step(&mut node, Input::Warmed(WarmupId::Scan(Scan::Scrub))), (false, vec![]));
}
