//! Limits and run-time invariants hold:
//!
//! - Version vectors contain only actors that minted for the key, and stamps increase.
//! - Every call to a healthy node gets exactly one response, in time.
//! - Merkle trees match their objects.
//! - No put exceeds its bucket's sibling limit, and no get completes below its quorum.
//! - A disk that is down to its reserve accepts deletes but no new values.
//! - A node serves only what it stores (`crates/sim/src/world/reads.rs`).
//! - A node doesn't serve lost data until it is restored (`crates/sim/src/world/losses.rs`).
//! - A hint never loses data, and is deleted only once its owner has it on disk.
//! - No frame is in flight once the cluster is idle.
//!
//! Collection rounds, rings, moves, identities, budgets, the owners of strong keys and change logs have their
//! own invariants, with one file each in `crates/sim/src/world`.

use std::collections::BTreeSet;

use crate::history::{History, KeyHistory};

pub(super) fn check_key(key: &KeyHistory) -> Vec<String> {
    let actors: BTreeSet<_> = key.dots.keys().map(|dot| dot.actor).collect();
    let too_long = key.reads.iter().find(|read| read.vector_len > actors.len());
    too_long
        .map(|read| {
            format!(
                "the get #{} returned a vector of {} actors, but only {} ever minted for the key",
                read.call.0,
                read.vector_len,
                actors.len()
            )
        })
        .into_iter()
        .collect()
}

pub(super) fn check_run(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    for call in &history.unanswered {
        let node = history.call(*call).node + 1;
        violations.push(format!("call #{} to the healthy n{node} was never answered", call.0));
    }
    for call in &history.duplicate_responses {
        violations.push(format!("call #{} was answered twice", call.0));
    }
    if history.unattributed_mints > 0 {
        violations.push(format!(
            "{} writes were minted in a step that belongs to no call",
            history.unattributed_mints
        ));
    }
    violations.extend(history.violations.iter().cloned());
    if history.stray_frames > 0 {
        let frames = history.stray_frames;
        violations.push(format!("{frames} frames were sent long after everything had healed"));
    }
    violations
}
