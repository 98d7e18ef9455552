//! With sloppy quorums, once the failure detector has caught up, no write is refused while the coordinator
//! can reach at least W of the key's primaries and fallbacks, including the required number of primaries.
//!
//! While a partition moves, no writer is told to retry later if all old and new owners are reachable, and no
//! write is reported as indeterminate before its deadline.

use crate::history::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let violations = history.unavailable.iter().map(|&call| {
        let (node, name) =
            (history.call(call).node + 1, &history.keys[history.call(call).key].name);
        format!(
            "the put #{} of {name} was not acknowledged by n{node}, although enough nodes could be reached",
            call.0
        )
    });
    violations.collect()
}
