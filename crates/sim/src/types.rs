//! The meaning of typed objects (rule 24, types), as a model that knows only when each call began and ended.
//!
//! Every write has a number that a read can recognize. An increment adds a power of four, so that the digits of a
//! counter say how often each increment has counted.

use stator_core::object::ObjectKey;
use stator_core::time::Instant;

use crate::event::{Clock, Short};

/// How many increments a counter can tell apart.
pub const DIGITS: u32 = 30;

/// How the writes of one value merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// Each increment counts once.
    Counter,
    /// It is there as long as one of its insertions is.
    Member,
    /// The highest number is shown.
    Maximum,
    /// One of the writes that no other one has replaced is shown.
    Register,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// The write with this number. Numbers begin at 0 for each value.
    Write(u32),
    /// Removes the value, or the whole object.
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedCall {
    pub act: Act,
    pub began: Instant,
    /// When it was acknowledged.
    pub done: Option<Instant>,
    /// From when on none of its requests can take effect; none if one was never answered.
    pub over: Option<Instant>,
    pub is_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedRead {
    pub began: Instant,
    pub ended: Instant,
    /// A counter's sum, the number of the write that is shown, or 0 for a member.
    pub shown: Option<i64>,
    /// Whether it must have seen every write that was acknowledged before it began.
    pub is_complete: bool,
}

/// The calls that concern one value: a whole object, or a member of one.
#[derive(Clone, Debug)]
pub struct ValueHistory {
    pub key: ObjectKey,
    pub member: Option<&'static str>,
    pub meaning: Meaning,
    /// Whether each removal has seen the writes that were acknowledged before it began.
    pub is_strict: bool,
    pub calls: Vec<TypedCall>,
    pub reads: Vec<TypedRead>,
}

impl ValueHistory {
    /// What each read has shown against the meaning of the value.
    pub fn check(&self) -> Vec<String> {
        let wrong = self.reads.iter().find_map(|read| Some((read, self.fault_in(read)?)));
        let sentence = |(read, fault): (&TypedRead, String)| {
            let (key, member) = (Short(&self.key), self.member.unwrap_or_default());
            let calls = self
                .calls
                .iter()
                .filter(|it| !it.is_refused && it.began <= read.ended)
                .map(|call| {
                    let done = call.done.map_or("no answer".to_owned(), |at| Clock(at).to_string());
                    format!("{:?} from {} to {done}", call.act, Clock(call.began))
                });
            let calls = calls.collect::<Vec<_>>().join("; ");
            format!("{key} {member}: the read at {} {fault}, after {calls}", Clock(read.began))
        };
        wrong.map(sentence).into_iter().collect()
    }

    fn writes(&self) -> impl Iterator<Item = (u32, &TypedCall)> {
        self.calls.iter().filter_map(|call| match call.act {
            Act::Write(number) => Some((number, call)),
            Act::Remove => None,
        })
    }

    /// The calls that can undo a write.
    fn rivals<'a>(&'a self, write: &'a TypedCall) -> impl Iterator<Item = &'a TypedCall> {
        let undoes = move |it: &&TypedCall| {
            it.act == Act::Remove || self.meaning == Meaning::Register && it.act != write.act
        };
        self.calls.iter().filter(|it| !it.is_refused).filter(undoes)
    }

    /// Whether a write was acknowledged before a read, and nothing can have undone it.
    fn must_count(&self, write: &TypedCall, read: &TypedRead) -> bool {
        let is_apart = |it: &TypedCall| it.began > read.ended || is_before(it.over, write.began);
        read.is_complete && is_before(write.done, read.began) && self.rivals(write).all(is_apart)
    }

    /// Whether a write has begun before a read ended, and nothing has undone it for certain.
    fn may_count(&self, write: &TypedCall, read: &TypedRead) -> bool {
        let has_undone = |it: &TypedCall| {
            write.done.is_some()
                && is_before(write.over, it.began)
                && is_before(it.done, read.began)
        };
        // A maximum that is written during a removal keeps what it has seen.
        let is_undone = self.is_strict
            && self.meaning != Meaning::Maximum
            && self.rivals(write).any(has_undone);
        !write.is_refused && write.began <= read.ended && !is_undone
    }

    fn fault_in(&self, read: &TypedRead) -> Option<String> {
        let may = |number| {
            self.writes().any(|(it, call)| i64::from(it) == number && self.may_count(call, read))
        };
        let mut due = self.writes().filter(|(_, call)| self.must_count(call, read));
        let lacks = |(number, call): (u32, &TypedCall)| {
            format!("shows {:?} and lacks write {number} of {}", read.shown, Clock(call.began))
        };
        let Some(shown) = read.shown else { return due.next().map(lacks) };
        let stray = |number| format!("shows write {number}, which was undone, refused or not made");
        match self.meaning {
            Meaning::Counter => {
                let times = |number: u32| shown >> (2 * number) & 3;
                let counted = (0..32).filter(|number| times(*number) > 0);
                let twice = counted.clone().find(|number| times(*number) > 1);
                let twice =
                    twice.map(|number| format!("counts write {number} {} times", times(number)));
                twice
                    .or_else(|| counted.map(i64::from).find(|number| !may(*number)).map(stray))
                    .or_else(|| due.find(|(number, _)| times(*number) == 0).map(lacks))
            }
            Meaning::Member => {
                let is_explained = self.writes().any(|(_, call)| self.may_count(call, read));
                (!is_explained)
                    .then(|| "shows a member that was removed or never inserted".to_owned())
            }
            _ if !may(shown) => Some(stray(shown)),
            Meaning::Maximum => due.find(|(number, _)| i64::from(*number) > shown).map(lacks),
            Meaning::Register => None,
        }
    }
}

fn is_before(one: Option<Instant>, other: Instant) -> bool {
    one.is_some_and(|one| one < other)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stator_core::object::{BucketName, Key};

    use super::*;

    /// Whether a read after these calls, which follow each other, may show this.
    fn allows(meaning: Meaning, acts: &[Act], shown: Option<i64>) -> bool {
        let at = |step: usize| Instant::from_micros(step as u64);
        let call = |(place, &act)| {
            let (began, done) = (at(2 * place), Some(at(2 * place + 1)));
            TypedCall { act, began, done, over: done, is_refused: false }
        };
        let name = Bytes::from_static(b"k");
        let key = ObjectKey::new(
            BucketName::new(name.clone()).expect("short"),
            Key::new(name).expect("short"),
        );
        let reads = vec![TypedRead { began: at(100), ended: at(101), shown, is_complete: true }];
        let calls = acts.iter().enumerate().map(call).collect();
        ValueHistory { key, member: None, meaning, is_strict: true, calls, reads }
            .check()
            .is_empty()
    }

    #[test]
    fn calls_that_follow_each_other_allow_only_one_value() {
        let acts = [Act::Write(0), Act::Remove, Act::Write(2), Act::Write(1)];
        for (meaning, right) in
            [(Meaning::Counter, 20), (Meaning::Maximum, 2), (Meaning::Register, 1)]
        {
            let allowed: Vec<i64> =
                (0..64).filter(|it| allows(meaning, &acts, Some(*it))).collect();
            assert_eq!(allowed, [right], "{meaning:?}");
            assert!(!allows(meaning, &acts, None), "{meaning:?}");
        }
        assert!(!allows(Meaning::Member, &acts[..2], Some(0)));
        assert!(allows(Meaning::Member, &acts[..2], None));
    }
}
