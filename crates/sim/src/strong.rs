//! What clients of strong keys were told, and what must hold of it.
//!
//! Each write appends its own number to the value, so a value lists the writes before it. Some keys are only appended
//! to, others are also deleted or expire. The checks know nothing but numbers, versions and times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_core::time::Instant;

/// What a client wants of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    Read,
    Append,
    /// Appends if the key has this version.
    AppendIf(u64),
    Delete,
    /// Lets the value expire at this time.
    Expire(Instant),
}

/// What a client was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// Nothing, or that nobody knows.
    Unknown,
    /// Nothing was written, and nothing will be.
    Refused,
    /// The state of the key, after the write if it was one.
    State(State),
    /// The condition does not hold. This is the state that it was compared with.
    Broken(State),
    /// The write had been carried out before.
    Before,
}

impl Told {
    /// A name for statistics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Refused => "refused",
            Self::State(_) => "done",
            Self::Broken(_) => "condition_broken",
            Self::Before => "done_before",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub version: u64,
    /// The writes in the value; none if the key has no value.
    pub value: Option<Vec<usize>>,
}

/// One call of a client, with all of its repetitions.
#[derive(Clone, Debug)]
pub struct StrongCall {
    pub key: usize,
    pub wish: Wish,
    pub began: Instant,
    pub ended: Instant,
    pub told: Told,
}

/// The calls for all strong keys. A call's place in the list is the number that it appends.
#[derive(Clone, Debug, Default)]
pub struct StrongHistory {
    pub calls: Vec<StrongCall>,
    /// Whether each key is only appended to.
    pub only_grows: Vec<bool>,
    /// Reads after everything had healed that were not answered.
    pub unanswered: Vec<usize>,
    /// How far any two wall clocks have differed at most.
    pub skew: Duration,
}

/// A state that a client was shown, and the call.
struct Shown<'a> {
    number: usize,
    call: &'a StrongCall,
    state: &'a State,
}

impl Shown<'_> {
    fn writes(&self) -> &[usize] {
        self.state.value.as_deref().unwrap_or_default()
    }
}

impl StrongHistory {
    /// What must not be, in sentences.
    pub fn check(&self) -> Vec<String> {
        let late = self.unanswered.iter();
        let late = late.map(|call| format!("#{call} had no answer although everything was well"));
        let keys = 0..self.only_grows.len();
        let broken = keys.flat_map(|key| {
            let sentences = self.check_key(key).into_iter();
            sentences.map(move |sentence| format!("strong key {key}: {sentence}"))
        });
        late.chain(broken).collect()
    }

    fn check_key(&self, key: usize) -> Vec<String> {
        let mut shown: Vec<Shown<'_>> = (self.calls.iter().enumerate())
            .filter(|(_, call)| call.key == key)
            .filter_map(|(number, call)| match &call.told {
                Told::State(state) | Told::Broken(state) => Some(Shown { number, call, state }),
                Told::Unknown | Told::Refused | Told::Before => None,
            })
            .collect();
        shown.sort_by_key(|shown| shown.call.began);
        let mut found = self.each_by_itself(&shown);
        found.extend(if self.only_grows[key] {
            let request = one_history(&shown);
            request.into_iter().chain(self.acknowledged_is_there(key, &shown)).collect()
        } else {
            let mut found = self.versions_only_grow(key, &shown);
            found.extend(self.expired_is_gone(key, &shown));
            found
        });
        found.truncate(5);
        found
    }

    /// No write is carried out twice, and none that was refused. A write sees itself.
    fn each_by_itself(&self, shown: &[Shown<'_>]) -> Vec<String> {
        let mut found = Vec::new();
        for it in shown {
            let writes: BTreeSet<usize> = it.writes().iter().copied().collect();
            let number = it.number;
            if writes.len() < it.writes().len() {
                found.push(format!("#{number} was shown a write twice: {:?}", it.writes()));
            }
            let was_refused = |write: &&usize| {
                matches!(self.calls[**write].told, Told::Refused | Told::Broken(_))
            };
            if let Some(write) = writes.iter().find(was_refused) {
                found.push(format!("#{number} was shown #{write}, which had been refused"));
            }
            let appends = matches!(it.call.wish, Wish::Append | Wish::AppendIf(_));
            let is_done = matches!(it.call.told, Told::State(_));
            if appends && is_done && !writes.contains(&number) {
                found.push(format!("#{number} was acknowledged and is not in its own result"));
            }
        }
        found
    }

    /// A write that had been carried out before is in everything that is shown later.
    fn acknowledged_is_there(&self, key: usize, shown: &[Shown<'_>]) -> Vec<String> {
        let before = self.calls.iter().enumerate();
        let before = before.filter(|(_, call)| call.key == key && call.told == Told::Before);
        let lacks = before.filter_map(|(number, call)| {
            let later = shown.iter().filter(|it| it.call.began > call.ended);
            let without = later.filter(|it| !it.writes().contains(&number)).map(|it| it.number);
            without.min().map(|it| format!("#{number} was acknowledged, and #{it} lacks it"))
        });
        lacks.collect()
    }

    /// Whether a delete may have taken effect after `from` and before `to`.
    fn may_be_deleted(&self, key: usize, from: Instant, to: Instant) -> bool {
        self.calls.iter().any(|call| {
            call.key == key
                && call.wish == Wish::Delete
                && call.told != Told::Refused
                && call.began < to
                && (call.ended > from || call.told == Told::Unknown)
        })
    }

    /// The calls that may have set the expiry of a key before `to`, each with that expiry.
    fn expiries(&self, key: usize, to: Instant) -> impl Iterator<Item = (&StrongCall, Instant)> {
        self.calls.iter().filter_map(move |call| {
            let Wish::Expire(at) = call.wish else { return None };
            let is_refused = matches!(call.told, Told::Refused | Told::Broken(_));
            (call.key == key && call.began < to && !is_refused).then_some((call, at))
        })
    }

    /// Whether a value may have been deleted, or have expired by some clock, before a later call ended.
    fn may_be_gone(&self, key: usize, value: &Shown<'_>, later: &Shown<'_>) -> bool {
        let (from, to) = (value.call.began, later.call.ended);
        let was_for_another = |call: &StrongCall| {
            let Told::State(state) = &call.told else { return false };
            call.ended < from && state.value.iter().flatten().next() != value.writes().first()
        };
        self.may_be_deleted(key, from, to)
            || (self.expiries(key, to))
                .any(|(call, at)| at <= to.after(self.skew) && !was_for_another(call))
    }

    /// Nobody is shown a value whose time has passed by every clock, whatever was appended to it.
    fn expired_is_gone(&self, key: usize, shown: &[Shown<'_>]) -> Vec<String> {
        let sets_expiry = |it: &&Shown<'_>| {
            matches!((it.call.wish, &it.call.told), (Wish::Expire(_), Told::State(_)))
        };
        let outlived = shown.iter().filter(sets_expiry).filter_map(|set| {
            let is_late = |it: &&Shown<'_>| {
                it.call.began > set.call.ended
                    && it.writes().starts_with(set.writes())
                    && (self.expiries(key, it.call.ended))
                        .all(|(_, at)| at.after(self.skew) < it.call.began)
            };
            let (late, set) = (shown.iter().find(is_late)?.number, set.number);
            Some(format!("#{late} was shown a value after the expiry that #{set} had set"))
        });
        outlived.collect()
    }

    /// Versions grow, across deletions too, and each stands for one value. A value stays until it is deleted or
    /// expires.
    fn versions_only_grow(&self, key: usize, shown: &[Shown<'_>]) -> Vec<String> {
        let mut found = Vec::new();
        let mut values: BTreeMap<u64, &State> = BTreeMap::new();
        for it in shown.iter().filter(|it| it.state.version > 0) {
            let first = values.entry(it.state.version).or_insert(it.state);
            if *first != it.state {
                found.push(format!("version {} stands for two values", it.state.version));
            }
        }
        for (earlier, later) in in_order(shown, |it| it.state.version) {
            // Once the tombstone is collected, a key without a value has no version either.
            let was_absent = earlier.state.value.is_none();
            let may_be_gone = || was_absent || self.may_be_gone(key, earlier, later);
            let is_wrong = if earlier.state.version > later.state.version {
                later.state.value.is_some() || !may_be_gone()
            } else {
                !later.writes().starts_with(earlier.writes()) && !may_be_gone()
            };
            if is_wrong {
                found.push(differ(earlier, later));
            }
        }
        let mut replaced = BTreeSet::new();
        for it in shown {
            if let (Wish::AppendIf(version @ 1..), Told::State(_)) = (it.call.wish, &it.call.told)
                && !replaced.insert(version)
            {
                found.push(format!("two writes have replaced version {version}"));
            }
        }
        found
    }
}

fn differ(earlier: &Shown<'_>, later: &Shown<'_>) -> String {
    let state = |it: &Shown<'_>| format!("#{} {:?}", it.number, it.state);
    format!("{} was shown before {}", state(earlier), state(later))
}

/// Values are prefixes of one another, in the order of time.
fn one_history(shown: &[Shown<'_>]) -> Vec<String> {
    let mut by_length: Vec<&Shown<'_>> = shown.iter().collect();
    by_length.sort_by_key(|it| it.writes().len());
    let pairs = by_length.windows(2).filter(|pair| !pair[1].writes().starts_with(pair[0].writes()));
    let mut found: Vec<String> =
        pairs.map(|pair| format!("two histories: {}", differ(pair[0], pair[1]))).collect();
    for (earlier, later) in in_order(shown, |it| it.writes().len()) {
        if earlier.writes().len() > later.writes().len() {
            found.push(differ(earlier, later));
        }
    }
    found
}

/// For each state, the highest one of those that were shown before its call began. `shown` is sorted by the time at
/// which calls began.
fn in_order<'a, 'b, K: Ord>(
    shown: &'a [Shown<'b>],
    rank: impl Fn(&Shown<'b>) -> K,
) -> Vec<(&'a Shown<'b>, &'a Shown<'b>)> {
    let mut by_end: Vec<&Shown<'b>> = shown.iter().collect();
    by_end.sort_by_key(|it| it.call.ended);
    let (mut ended, mut highest) = (by_end.into_iter().peekable(), None::<&Shown<'b>>);
    let mut pairs = Vec::new();
    for later in shown {
        while let Some(it) = ended.next_if(|it| it.call.ended < later.call.began) {
            if highest.is_none_or(|highest| rank(it) > rank(highest)) {
                highest = Some(it);
            }
        }
        pairs.extend(highest.map(|earlier| (earlier, later)));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Instant {
        Instant::from_micros(micros)
    }

    /// A history of one key: each call with its wish, its times and its answer.
    fn history(only_grows: bool, calls: &[(Wish, u64, u64, Told)]) -> StrongHistory {
        let call = |(wish, began, ended, told): &(Wish, u64, u64, Told)| StrongCall {
            key: 0,
            wish: *wish,
            began: at(*began),
            ended: at(*ended),
            told: told.clone(),
        };
        StrongHistory {
            calls: calls.iter().map(call).collect(),
            only_grows: vec![only_grows],
            ..StrongHistory::default()
        }
    }

    fn state(version: u64, value: &[usize]) -> State {
        State { version, value: Some(value.to_vec()) }
    }

    #[test]
    fn histories_in_order_are_accepted() {
        let calls = [
            (Wish::Append, 1, 4, Told::State(state(1, &[0]))),
            (Wish::Append, 2, 5, Told::State(state(2, &[0, 1]))),
            (Wish::Read, 3, 6, Told::State(state(1, &[0]))),
            (Wish::AppendIf(1), 7, 8, Told::Broken(state(2, &[0, 1]))),
            (Wish::Append, 7, 8, Told::Unknown),
            (Wish::Read, 9, 10, Told::State(state(5, &[0, 1, 4]))),
        ];
        assert_eq!(history(true, &calls).check(), [""; 0]);
        assert_eq!(history(false, &calls).check(), [""; 0]);
        let collected = [
            (Wish::Delete, 1, 2, Told::State(State { version: 7, value: None })),
            (Wish::Read, 3, 4, Told::State(State { version: 7, value: None })),
            (Wish::Read, 5, 6, Told::State(State::default())),
        ];
        assert_eq!(history(false, &collected).check(), [""; 0]);
    }

    #[test]
    fn each_fault_is_found() {
        let lost = [
            (Wish::Append, 1, 2, Told::State(state(1, &[0]))),
            (Wish::Read, 3, 4, Told::State(State::default())),
        ];
        let split = [
            (Wish::Append, 1, 9, Told::State(state(1, &[0]))),
            (Wish::Append, 1, 9, Told::State(state(2, &[1]))),
        ];
        let refused =
            [(Wish::Append, 1, 2, Told::Refused), (Wish::Read, 3, 4, Told::State(state(1, &[0])))];
        let twice = [(Wish::Append, 1, 2, Told::State(state(1, &[0, 0])))];
        let gone =
            [(Wish::Append, 1, 2, Told::Before), (Wish::Read, 3, 4, Told::State(State::default()))];
        for calls in [&lost[..], &split, &refused, &twice, &gone] {
            assert_ne!(history(true, calls).check(), [""; 0], "{calls:?}");
        }
        let reused = [
            (Wish::Append, 1, 2, Told::State(state(7, &[0]))),
            (Wish::Delete, 3, 4, Told::State(State { version: 8, value: None })),
            (Wish::Append, 5, 6, Told::State(state(1, &[2]))),
        ];
        let same_condition = [
            (Wish::AppendIf(3), 1, 9, Told::State(state(4, &[0]))),
            (Wish::AppendIf(3), 1, 9, Told::State(state(5, &[0, 1]))),
        ];
        for calls in [&lost[..], &reused, &same_condition] {
            assert_ne!(history(false, calls).check(), [""; 0], "{calls:?}");
        }
    }
}
