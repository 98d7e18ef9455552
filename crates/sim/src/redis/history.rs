//! Checks that the commands on one key are linearizable over its value and its expiry: some order of them, which respects
//! real time, gives the same replies in the [`Model`] (Wing and Gong, "Testing and verifying concurrent objects", 1993).

use std::collections::BTreeSet;

use stator_core::time::Instant;
use stator_redis::Reply;

use super::{Model, is_same};
use crate::clock::true_time;

/// The calls on one key, at most 64.
#[derive(Clone, Debug, Default)]
pub struct CommandHistory {
    pub key: String,
    pub calls: Vec<CommandCall>,
}

/// Commands that must take effect in one step.
#[derive(Clone, Debug)]
pub struct CommandCall {
    pub lines: Vec<String>,
    pub began: Instant,
    pub completion: Completion,
}

#[derive(Clone, Debug)]
pub enum Completion {
    /// It may take effect at any later time, or never.
    Unknown,
    Refused,
    Replied {
        at: Instant,
        replies: Vec<Reply>,
    },
}

impl CommandCall {
    /// The state after this call, if its replies fit the state before.
    fn apply(&self, mut model: Model) -> Option<Model> {
        // Clients stay clear of the moment at which a key expires, so any time during the call would do.
        let now = true_time(self.began).as_millis().cast_signed();
        let expected: Vec<Reply> = self.lines.iter().map(|line| model.execute(line, now)).collect();
        let Completion::Replied { replies, .. } = &self.completion else { return Some(model) };
        is_same(&Reply::Array(replies.clone()), &Reply::Array(expected)).then_some(model)
    }

    const fn ended(&self) -> Option<Instant> {
        if let Completion::Replied { at, .. } = self.completion { Some(at) } else { None }
    }
}

impl CommandHistory {
    /// Describes the history if no order explains it.
    pub fn check(&self) -> Option<String> {
        let calls: Vec<&CommandCall> = self
            .calls
            .iter()
            .filter(|call| !matches!(call.completion, Completion::Refused))
            .collect();
        let (mut seen, mut open) = (BTreeSet::new(), vec![(0_u64, Model::default())]);
        while let Some((done, model)) = open.pop() {
            let left = || calls.iter().enumerate().filter(|(place, _)| done & 1 << place == 0);
            let first_end = left().filter_map(|(_, call)| call.ended()).min()?;
            for (place, call) in left().filter(|(_, call)| call.began <= first_end) {
                let next = call.apply(model.clone()).map(|model| (done | 1 << place, model));
                open.extend(next.filter(|next| seen.insert(next.clone())));
            }
        }
        let show = |call: &&CommandCall| {
            let (began, lines) = (call.began.as_micros(), call.lines.join("; "));
            match &call.completion {
                Completion::Replied { at, replies } => {
                    format!("{began}..{} {lines} = {replies:?}", at.as_micros())
                }
                _ => format!("{began}.. {lines} = ?"),
            }
        };
        let calls: Vec<String> = calls.iter().map(show).collect();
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

    fn call(line: &str, began: u64, reply: Option<(u64, i64)>) -> CommandCall {
        let completion = reply.map_or(Completion::Unknown, |(at, reply)| Completion::Replied {
            at: Instant::from_micros(at),
            replies: vec![Reply::Integer(reply)],
        });
        CommandCall { lines: vec![line.to_owned()], began: Instant::from_micros(began), completion }
    }

    #[test]
    fn an_expiry_may_be_missing_only_if_its_command_was_not_acknowledged() {
        let is_explained = |acknowledged, expiry| {
            let calls = vec![
                call("HSET k a 1", 0, Some((1, 1))),
                call("HSET k b 2", 2, Some((5, 1))),
                call("PEXPIREAT k 9000000000000", 3, acknowledged),
                call("PEXPIRETIME k", 6, Some((7, expiry))),
            ];
            CommandHistory { key: "k".to_owned(), calls }.check().is_none()
        };
        assert!(is_explained(Some((4, 1)), 9_000_000_000_000));
        assert!(!is_explained(Some((4, 1)), -1));
        assert!(is_explained(None, -1) && is_explained(None, 9_000_000_000_000));
    }
}
