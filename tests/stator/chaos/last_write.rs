//! Checks the final value of last-write-wins objects against real time.
//!
//! All nodes share one clock. A write acknowledged before another started has the lower stamp, up to the
//! clock's resolution, so it must not be the final value. And if any write was acknowledged, some version
//! must remain.

use std::time::Duration;

use stator_core::object::ConflictRule;
use stator_sim::checkers::Violation;
use stator_sim::history::{CallOutcome, History, KeyHistory};

/// Stamps have millisecond resolution, and can run a few milliseconds ahead of the clock during a burst.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(50);

/// Reports each last-write-wins object that has lost its latest write.
pub(super) fn check(history: &History) -> Vec<Violation> {
    let keys = history.keys.iter().enumerate();
    let lww = keys.filter(|(_, key)| key.rule == ConflictRule::LastWriteWins);
    lww.filter_map(|(index, key)| {
        let message = find_lost_write(history, key)?;
        Some(Violation { checker: "last write", key: Some(index), message })
    })
    .collect()
}

fn find_lost_write(history: &History, key: &KeyHistory) -> Option<String> {
    let final_read = key.final_read()?;
    let acked_call = |index: usize| {
        let call = history.call(key.writes[index].call);
        (call.outcome == CallOutcome::Done).then_some(call)
    };
    let latest = (0..key.writes.len()).filter_map(acked_call).max_by_key(|call| call.started_at)?;
    if final_read.versions.is_empty() {
        return Some(format!(
            "{:.80}: nothing is left of acknowledged writes",
            key.name.to_string()
        ));
    }
    let older = final_read.writes().find(|&index| {
        let ended_at = acked_call(index).and_then(|call| call.ended_at);
        ended_at.is_some_and(|ended_at| ended_at.after(CLOCK_TOLERANCE) < latest.started_at)
    })?;
    Some(format!(
        "{:.80}: #{} is left, although a write was acknowledged that began later, at {} us",
        key.name.to_string(),
        key.writes[older].call.0,
        latest.started_at.as_micros()
    ))
}
