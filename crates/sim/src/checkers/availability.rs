//! h. With sloppy quorums, no write is refused while the coordinator can reach at least W of the key's
//! primaries and fallbacks (and the required number of primaries), once the failure detector has caught up.
//! While a partition moves, no write is asked to retry later if all old and new owners are reachable, and
//! none is reported as indeterminate before its deadline.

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
