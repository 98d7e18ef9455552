//! Checks that the commands on one key are linearizable with respect to its value and expiry: there must be
//! an order, consistent with real time, in which the [`Model`] gives the same replies (Wing and Gong,
//! "Testing and verifying concurrent objects", 1993).

use std::collections::BTreeSet;

use stator_core::time::Instant;
use stator_redis::Reply;

use super::{Model, replies_match};
use crate::clock::true_time;

/// The calls on one key, at most 64.
#[derive(Clone, Debug, Default)]
pub struct CommandHistory {
    pub key: String,
    pub calls: Vec<CommandCall>,
}

/// A group of commands that must take effect atomically.
#[derive(Clone, Debug)]
pub struct CommandCall {
    pub lines: Vec<String>,
    pub started_at: Instant,
    pub completion: Completion,
}

#[derive(Clone, Debug)]
pub enum Completion {
    /// The call may take effect at any later time, or never.
    Unknown,
    Refused,
    Replied {
        at: Instant,
        replies: Vec<Reply>,
    },
}

impl CommandCall {
    /// Applies the call to `model`, or returns `None` if the recorded replies don't match.
    fn apply(&self, mut model: Model) -> Option<Model> {
        // Clients never call close to a key's expiry time, so any instant within the call gives the same
        // result.
        let now = true_time(self.started_at).as_millis().cast_signed();
        let expected: Vec<Reply> = self.lines.iter().map(|line| model.execute(line, now)).collect();
        let Completion::Replied { replies, .. } = &self.completion else { return Some(model) };
        replies_match(&Reply::Array(replies.clone()), &Reply::Array(expected)).then_some(model)
    }

    const fn ended_at(&self) -> Option<Instant> {
        if let Completion::Replied { at, .. } = self.completion { Some(at) } else { None }
    }
}

impl CommandHistory {
    /// Returns a description of the history if it is not linearizable.
    pub fn check(&self) -> Option<String> {
        let calls: Vec<&CommandCall> = self
            .calls
            .iter()
            .filter(|call| !matches!(call.completion, Completion::Refused))
            .collect();
        let (mut visited, mut stack) = (BTreeSet::new(), vec![(0_u64, Model::default())]);
        while let Some((applied_mask, model)) = stack.pop() {
            let remaining =
                || calls.iter().enumerate().filter(|(index, _)| applied_mask & 1 << index == 0);
            let first_end = remaining().filter_map(|(_, call)| call.ended_at()).min()?;
            for (index, call) in remaining().filter(|(_, call)| call.started_at <= first_end) {
                let next =
                    call.apply(model.clone()).map(|model| (applied_mask | 1 << index, model));
                stack.extend(next.filter(|next| visited.insert(next.clone())));
            }
        }
        let format_call = |call: &&CommandCall| {
            let (started_at, lines) = (call.started_at.as_micros(), call.lines.join("; "));
            match &call.completion {
                Completion::Replied { at, replies } => {
                    format!("{started_at}..{} {lines} = {replies:?}", at.as_micros())
                }
                _ => format!("{started_at}.. {lines} = ?"),
            }
        };
        let calls: Vec<String> = calls.iter().map(format_call).collect();
        Some(format!(
            "{}: no order explains the replies (times in µs):\n    {}",
            self.key,
            calls.join("\n    ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str, started_at: u64, reply: Option<(u64, i64)>) -> CommandCall {
        let completion = reply.map_or(Completion::Unknown, |(at, reply)| Completion::Replied {
            at: Instant::from_micros(at),
            replies: vec![Reply::Integer(reply)],
        });
        CommandCall {
            lines: vec![line.to_owned()],
            started_at: Instant::from_micros(started_at),
            completion,
        }
    }

    #[test]
    fn expiry_may_be_missing_only_if_unacknowledged() {
        let is_linearizable = |acknowledged, expiry| {
            let calls = vec![
                call("HSET k a 1", 0, Some((1, 1))),
                call("HSET k b 2", 2, Some((5, 1))),
                call("PEXPIREAT k 9000000000000", 3, acknowledged),
                call("PEXPIRETIME k", 6, Some((7, expiry))),
            ];
            CommandHistory { key: "k".to_owned(), calls }.check().is_none()
        };
        assert!(is_linearizable(Some((4, 1)), 9_000_000_000_000));
        assert!(!is_linearizable(Some((4, 1)), -1));
        assert!(is_linearizable(None, -1) && is_linearizable(None, 9_000_000_000_000));
    }
}
