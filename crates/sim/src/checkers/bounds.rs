//! i. Limits hold. Version vectors name only actors that minted for the key. Every call to a healthy
//! node is answered once, in time. No tree differs from its objects. No put creates more siblings than
//! its bucket allows. No get ends with fewer answers than it needs. The disk's reserve accepts no new
//! value and refuses no delete. No node tells a reader anything but what it has, or answers for lost
//! data before it has been restored (`crates/sim/src/world/reads.rs` and `losses.rs` there). Stamps
//! rise. No node drops something from a hint, or deletes a hint that its owner does not have on disk.
//! Collection rounds keep their promises (`rounds.rs` there), and so do rings, moves, identities, budgets,
//! the owners of strong keys and change logs (a file for each). And when everything is quiet, no frame
//! is on its way.

use std::collections::BTreeSet;

use crate::history::{History, KeyHistory};

pub(super) fn check_key(key: &KeyHistory) -> Vec<String> {
    let actors: BTreeSet<_> = key.dots.keys().map(|dot| dot.actor).collect();
    let too_long = key.readings.iter().find(|reading| reading.vector_len > actors.len());
    too_long
        .map(|reading| {
            format!(
                "the get #{} returned a vector of {} actors, but only {} ever minted for the key",
                reading.call.0,
                reading.vector_len,
                actors.len()
            )
        })
        .into_iter()
        .collect()
}

pub(super) fn check_run(history: &History) -> Vec<String> {
    let mut found = Vec::new();
    for call in &history.unanswered {
        let node = history.call(*call).node + 1;
        found.push(format!("call #{} to the healthy n{node} was never answered", call.0));
    }
    for call in &history.answered_twice {
        found.push(format!("call #{} was answered twice", call.0));
    }
    if history.unattributed_mints > 0 {
        found.push(format!(
            "{} writes were minted in a turn that belongs to no call",
            history.unattributed_mints
        ));
    }
    found.extend(history.amiss.iter().cloned());
    if history.restless_frames > 0 {
        let frames = history.restless_frames;
        found.push(format!("{frames} frames were sent long after everything had healed"));
    }
    found
}
