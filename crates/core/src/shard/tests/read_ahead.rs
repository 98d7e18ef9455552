//! The scrub and the search for candidates read no object before it was read ahead.

use std::time::Duration;

use super::alone::Alone;
use crate::protocol::effect::{Effect, Input, Scan, Timer};

fn start() -> Alone {
    Alone::new(1, 1, |config| (config.reads_ahead, config.collect_every) = (true, Duration::ZERO))
}

/// Returns whether the step has read objects, and which scans it has asked to read ahead.
fn step(alone: &mut Alone, input: Input) -> (bool, Vec<Scan>) {
    alone.now.instant = alone.now.instant.after(Duration::from_secs(1));
    alone.disk.objects_read.set(0);
    let mut out = alone.step(input);
    let scans = out.drain().filter_map(|effect| match effect {
        Effect::ReadAhead { scan, .. } => Some(scan),
        _ => None,
    });
    (alone.disk.objects_read.get() > 0, scans.collect())
}

const TICK: Input = Input::Timer(Timer::Tick);

#[test]
fn scans_wait_until_their_page_was_read_ahead() {
    let mut alone = start();
    for scan in [Scan::Scrub, Scan::Search] {
        assert_eq!(step(&mut alone, TICK), (false, vec![scan]));
        assert_eq!(step(&mut alone, TICK), (false, vec![]));
        assert_eq!(step(&mut alone, Input::ReadAhead(scan)), (true, vec![]));
        assert!(!alone.shard.replica.lacks_trees());
    }
}

#[test]
fn a_page_that_arrives_after_the_trees_were_saved_is_not_scrubbed() {
    let mut alone = start();
    assert_eq!(step(&mut alone, TICK), (false, vec![Scan::Scrub]));
    step(&mut alone, Input::Stopping);
    assert_eq!(step(&mut alone, Input::ReadAhead(Scan::Scrub)), (false, vec![]));
}
