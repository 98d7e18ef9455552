//! An owner's voice: what it promises and takes.
//!
//! Promises live in memory. A *ceiling* above every round that this node has promised or holds is on its disk before
//! it answers. After a start, everything up to the ceiling counts as promised, for every key. So a promise costs no
//! sync, and outlives a crash.

use bytes::Bytes;

use super::{Answer, EncodedStrong, Question};
use crate::collections::Table;
use crate::object::Ballot;

/// How far a ceiling is raised at a time. Versions jump by this much with each start, and a restore continues from the
/// time in microseconds. A step is 4 ms, less than any start takes, so restarts can't carry versions ahead of that time.
const STEP: u64 = 1 << 12;
/// How many promises are kept. When there are more, the highest of them counts for all keys.
const MOST_PROMISES: usize = 1 << 16;

/// The promises of a shard, and its ceiling.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    /// By the object's key in the store.
    promised: Table<Bytes, Ballot>,
    /// For keys about which nothing else is known.
    floor: Ballot,
    /// On disk.
    ceiling: u64,
}

/// What a node has of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    pub newest: EncodedStrong,
    /// What is on disk. An unsynced write is no part of it.
    pub durable: EncodedStrong,
}

/// How an owner goes on after a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Answer(Answer),
    /// Write this state, and answer [`Answer::Accepted`] once it is on disk.
    Write(EncodedStrong),
    /// It has the state already: answer [`Answer::Accepted`] once that is on disk.
    Await,
    /// Save this ceiling, tell the acceptor, and ask it again.
    Raise(u64),
    /// There is nothing to do or to say.
    Ignore,
}

impl Acceptor {
    /// After a start, with the ceiling that was saved.
    pub fn restored(ceiling: u64) -> Self {
        Self { floor: Ballot::last_of(ceiling), ceiling, ..Self::default() }
    }

    pub const fn ceiling(&self) -> u64 {
        self.ceiling
    }

    /// A ceiling is on disk.
    pub fn raised(&mut self, ceiling: u64) {
        self.ceiling = self.ceiling.max(ceiling);
    }

    /// Answers a question about the key that the store has at `at`. All rounds up to `collected` count as promised:
    /// states of these rounds may have been dropped (rule 13, collection).
    pub fn on(&mut self, at: &Bytes, question: &Question, held: &Held, collected: u64) -> Verdict {
        let (ballot, next) = match question {
            Question::ReadBallot if !held.durable.is_legacy() => {
                return Verdict::Answer(Answer::At(held.durable.ballot()));
            }
            // A ballot says nothing about a legacy object.
            Question::Read | Question::ReadBallot => return has(&held.durable, true),
            Question::Copy(state) if state.ballot() <= held.newest.ballot() => {
                return Verdict::Ignore;
            }
            Question::Copy(state) if state.ballot().round > self.ceiling => {
                return Verdict::Raise(state.ballot().round + STEP);
            }
            Question::Copy(state) => return Verdict::Write(state.clone()),
            Question::Prepare(ballot) => (*ballot, *ballot),
            Question::Accept { state, next } => (state.ballot(), *next),
        };
        // What it holds counts as promised.
        let promised = self.promised.get(at).copied().unwrap_or_default();
        let floor = self.floor.max(Ballot::last_of(collected));
        let highest = promised.max(floor).max(held.newest.ballot());
        if ballot < highest {
            return Verdict::Answer(Answer::Outbid(highest));
        }
        if next.round > self.ceiling {
            return Verdict::Raise(next.round + STEP);
        }
        self.promise(at, promised.max(next));
        match question {
            Question::Accept { state, .. } if ballot > held.newest.ballot() => {
                Verdict::Write(state.clone())
            }
            Question::Accept { .. } => Verdict::Await,
            _ => has(&held.newest, held.newest == held.durable),
        }
    }

    fn promise(&mut self, at: &Bytes, ballot: Ballot) {
        if let Some(promised) = self.promised.get_mut(at) {
            *promised = ballot;
            return;
        }
        if self.promised.len() >= MOST_PROMISES {
            let forgotten = std::mem::take(&mut self.promised);
            self.floor = self.floor.max(forgotten.max_value().copied().unwrap_or_default());
        }
        // A copy, since the key may share the memory of a whole message.
        self.promised.insert(Bytes::copy_from_slice(at), ballot);
    }
}

/// An owner that can't decode its state says nothing, as if it could not be reached.
fn has(state: &EncodedStrong, is_durable: bool) -> Verdict {
    state
        .decode()
        .map_or(Verdict::Ignore, |state| Verdict::Answer(Answer::Has { state, is_durable }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::StrongState;

    const fn ballot(round: u64) -> Ballot {
        Ballot { round, draw: 1 }
    }

    fn accept(round: u64) -> Question {
        let state = StrongState { ballot: ballot(round), ..StrongState::default() };
        Question::Accept { state: EncodedStrong::of(&state), next: ballot(round + 1) }
    }

    /// After a crash or a repair, nothing else may tell what this owner has taken.
    #[test]
    fn what_an_owner_holds_counts_as_promised() {
        let mut acceptor = Acceptor::default();
        acceptor.raised(100);
        let newest = StrongState { ballot: ballot(5), ..StrongState::default() };
        let held = Held { newest: EncodedStrong::of(&newest), ..Held::default() };
        let key = Bytes::from_static(b"k");
        for late in [Question::Prepare(ballot(4)), accept(4)] {
            let verdict = acceptor.on(&key, &late, &held, 0);
            assert_eq!(verdict, Verdict::Answer(Answer::Outbid(ballot(5))));
        }
        assert!(matches!(acceptor.on(&key, &accept(6), &held, 0), Verdict::Write(_)));
    }

    /// Otherwise an accept that was long under way would bring back a key whose deletion was dropped.
    #[test]
    fn nothing_of_a_collected_round_is_taken() {
        let mut acceptor = Acceptor::default();
        acceptor.raised(100);
        let (key, held) = (Bytes::from_static(b"k"), Held::default());
        let verdict = acceptor.on(&key, &accept(7), &held, 7);
        assert_eq!(verdict, Verdict::Answer(Answer::Outbid(Ballot::last_of(7))));
        assert!(matches!(acceptor.on(&key, &accept(8), &held, 7), Verdict::Write(_)));
    }
}
