//! A model of the semantics of typed objects (safety rule 24), based only on each call's start and end times.
//!
//! Every write has a number that a read can recognize. Each increment adds a distinct power of four, so a
//! counter's base-4 digits show how often each one was applied.

use stator_core::object::ObjectKey;
use stator_core::time::Instant;

use crate::event::{DisplayKey, DisplayTime};

/// The number of increments that one counter can distinguish.
pub const MAX_INCREMENTS: u32 = 30;

/// How writes to the same value are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Semantics {
    /// Each increment counts once.
    Counter,
    /// The member is present as long as one of its insertions survives.
    Member,
    /// The highest number wins.
    Maximum,
    /// Any write that has not been overwritten may win.
    Register,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypedOp {
    /// The write with this number. Numbers begin at 0 for each value.
    Write(u32),
    /// Removes the value, or the whole object.
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedCall {
    pub op: TypedOp,
    pub started_at: Instant,
    /// When the call was acknowledged.
    pub acked_at: Option<Instant>,
    /// The time after which none of the call's requests can take effect, or `None` if any of them went
    /// unanswered.
    pub finished_at: Option<Instant>,
    pub is_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedRead {
    pub started_at: Instant,
    pub ended_at: Instant,
    /// A counter's sum, the number of the winning write, or 0 for a member.
    pub value: Option<i64>,
    /// Whether the read must see every write acknowledged before it started.
    pub is_complete: bool,
}

/// The calls on one value, which is either a whole object or one of its members.
#[derive(Clone, Debug)]
pub struct ValueHistory {
    pub key: ObjectKey,
    pub member: Option<&'static str>,
    pub semantics: Semantics,
    /// Whether each removal has seen the writes that were acknowledged before it began.
    pub is_strict: bool,
    pub calls: Vec<TypedCall>,
    pub reads: Vec<TypedRead>,
}

impl ValueHistory {
    /// Checks the reads against the value's semantics, and describes the first violation.
    pub fn check(&self) -> Vec<String> {
        let bad_read = self.reads.iter().find_map(|read| Some((read, self.check_read(read)?)));
        let describe = |(read, violation): (&TypedRead, String)| {
            let (key, member) = (DisplayKey(&self.key), self.member.unwrap_or_default());
            let calls = self
                .calls
                .iter()
                .filter(|call| !call.is_refused && call.started_at <= read.ended_at)
                .map(|call| {
                    let acked_at = call
                        .acked_at
                        .map_or("no answer".to_owned(), |at| DisplayTime(at).to_string());
                    format!("{:?} from {} to {acked_at}", call.op, DisplayTime(call.started_at))
                });
            let calls = calls.collect::<Vec<_>>().join("; ");
            format!(
                "{key} {member}: the read at {} {violation}, after {calls}",
                DisplayTime(read.started_at)
            )
        };
        bad_read.map(describe).into_iter().collect()
    }

    fn writes(&self) -> impl Iterator<Item = (u32, &TypedCall)> {
        self.calls.iter().filter_map(|call| match call.op {
            TypedOp::Write(number) => Some((number, call)),
            TypedOp::Remove => None,
        })
    }

    /// The calls that can undo a write.
    fn conflicting_calls<'a>(
        &'a self,
        write: &'a TypedCall,
    ) -> impl Iterator<Item = &'a TypedCall> {
        let undoes = move |call: &&TypedCall| {
            call.op == TypedOp::Remove
                || self.semantics == Semantics::Register && call.op != write.op
        };
        self.calls.iter().filter(|call| !call.is_refused).filter(undoes)
    }

    /// Whether a write was acknowledged before a read, and nothing can have undone it.
    fn must_be_visible(&self, write: &TypedCall, read: &TypedRead) -> bool {
        let cannot_undo = |call: &TypedCall| {
            call.started_at > read.ended_at || is_before(call.finished_at, write.started_at)
        };
        read.is_complete
            && is_before(write.acked_at, read.started_at)
            && self.conflicting_calls(write).all(cannot_undo)
    }

    /// Whether a write started before a read ended and has not definitely been undone.
    fn may_be_visible(&self, write: &TypedCall, read: &TypedRead) -> bool {
        let has_undone = |call: &TypedCall| {
            write.acked_at.is_some()
                && is_before(write.finished_at, call.started_at)
                && is_before(call.acked_at, read.started_at)
        };
        // Maximums are exempt, because a write that races with a removal preserves the value that it has
        // seen.
        let is_undone = self.is_strict
            && self.semantics != Semantics::Maximum
            && self.conflicting_calls(write).any(has_undone);
        !write.is_refused && write.started_at <= read.ended_at && !is_undone
    }

    fn check_read(&self, read: &TypedRead) -> Option<String> {
        let is_allowed = |number| {
            self.writes()
                .any(|(write, call)| i64::from(write) == number && self.may_be_visible(call, read))
        };
        let mut required = self.writes().filter(|(_, call)| self.must_be_visible(call, read));
        let missing = |(number, call): (u32, &TypedCall)| {
            format!(
                "shows {:?} and is missing write {number} of {}",
                read.value,
                DisplayTime(call.started_at)
            )
        };
        let Some(value) = read.value else { return required.next().map(missing) };
        let unexpected =
            |number| format!("shows write {number}, which was undone, refused or not made");
        match self.semantics {
            Semantics::Counter => {
                let times = |number: u32| value >> (2 * number) & 3;
                let applied = (0..32).filter(|number| times(*number) > 0);
                let duplicate = applied.clone().find(|number| times(*number) > 1);
                let duplicate = duplicate
                    .map(|number| format!("counts write {number} {} times", times(number)));
                duplicate
                    .or_else(|| {
                        applied.map(i64::from).find(|number| !is_allowed(*number)).map(unexpected)
                    })
                    .or_else(|| required.find(|(number, _)| times(*number) == 0).map(missing))
            }
            Semantics::Member => {
                let is_explained = self.writes().any(|(_, call)| self.may_be_visible(call, read));
                (!is_explained)
                    .then(|| "shows a member that was removed or never inserted".to_owned())
            }
            _ if !is_allowed(value) => Some(unexpected(value)),
            Semantics::Maximum => {
                required.find(|(number, _)| i64::from(*number) > value).map(missing)
            }
            Semantics::Register => None,
        }
    }
}

fn is_before(time: Option<Instant>, other: Instant) -> bool {
    time.is_some_and(|time| time < other)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stator_core::object::{BucketName, Key};

    use super::*;

    /// Whether a read may return `value` after these sequential operations.
    fn allows(semantics: Semantics, ops: &[TypedOp], value: Option<i64>) -> bool {
        let at = |step: usize| Instant::from_micros(step as u64);
        let call = |(index, &op)| {
            let (started_at, acked_at) = (at(2 * index), Some(at(2 * index + 1)));
            TypedCall { op, started_at, acked_at, finished_at: acked_at, is_refused: false }
        };
        let name = Bytes::from_static(b"k");
        let key = ObjectKey::new(
            BucketName::new(name.clone()).expect("short"),
            Key::new(name).expect("short"),
        );
        let reads =
            vec![TypedRead { started_at: at(100), ended_at: at(101), value, is_complete: true }];
        let calls = ops.iter().enumerate().map(call).collect();
        ValueHistory { key, member: None, semantics, is_strict: true, calls, reads }
            .check()
            .is_empty()
    }

    #[test]
    fn sequential_calls_allow_only_one_value() {
        let ops = [TypedOp::Write(0), TypedOp::Remove, TypedOp::Write(2), TypedOp::Write(1)];
        for (semantics, expected) in
            [(Semantics::Counter, 20), (Semantics::Maximum, 2), (Semantics::Register, 1)]
        {
            let allowed: Vec<i64> =
                (0..64).filter(|value| allows(semantics, &ops, Some(*value))).collect();
            assert_eq!(allowed, [expected], "{semantics:?}");
            assert!(!allows(semantics, &ops, None), "{semantics:?}");
        }
        assert!(!allows(Semantics::Member, &ops[..2], Some(0)));
        assert!(allows(Semantics::Member, &ops[..2], None));
    }
}
