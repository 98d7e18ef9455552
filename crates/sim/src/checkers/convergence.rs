//! Once all faults have healed, the cluster converges within one full round of exchanges: all primaries of a
//! partition have identical states and trees, no hints remain, and nothing is quarantined or waiting to be
//! refilled.

use crate::history::History;

pub(super) fn check(history: &History) -> Vec<String> {
    history.unconverged.clone()
}
