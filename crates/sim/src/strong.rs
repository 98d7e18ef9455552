//! The history of calls on strong keys, and its consistency checks.
//!
//! Each write appends its own number to the value, so a value lists the writes before it. Some keys are
//! append-only; others can also be deleted or expire. The checks use only these numbers, versions and times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_core::time::Instant;

/// An operation on a strong key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrongOp {
    Read,
    Append,
    /// Appends if the key has this version.
    AppendIf(u64),
    Delete,
    /// Sets the value's expiry.
    Expire(Instant),
}

/// The outcome of a call, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedOutcome {
    /// No response, or an indeterminate one.
    Unknown,
    /// Nothing was written, and nothing will be.
    Refused,
    /// Success, with the key's resulting state.
    State(State),
    /// The condition failed against this state.
    ConditionFailed(State),
    /// An earlier attempt already applied the write.
    AlreadyApplied,
}

impl ObservedOutcome {
    /// A name for statistics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Refused => "refused",
            Self::State(_) => "done",
            Self::ConditionFailed(_) => "condition_broken",
            Self::AlreadyApplied => "done_before",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub version: u64,
    /// The writes appended to the value, or `None` if the key has no value.
    pub value: Option<Vec<usize>>,
}

/// One client call, including all its retries.
#[derive(Clone, Debug)]
pub struct StrongCall {
    pub key: usize,
    pub op: StrongOp,
    pub started_at: Instant,
    pub ended_at: Instant,
    pub outcome: ObservedOutcome,
}

/// The calls on all strong keys. A call's index is the number that it appends.
#[derive(Clone, Debug, Default)]
pub struct StrongHistory {
    pub calls: Vec<StrongCall>,
    /// For each key, whether it is append-only.
    pub append_only: Vec<bool>,
    /// Final reads that got no response although everything had healed.
    pub unanswered: Vec<usize>,
    /// The largest difference between any two wall clocks during the run.
    pub max_skew: Duration,
}

/// A state that a call returned.
struct Observation<'a> {
    number: usize,
    call: &'a StrongCall,
    state: &'a State,
}

impl Observation<'_> {
    fn writes(&self) -> &[usize] {
        self.state.value.as_deref().unwrap_or_default()
    }
}

impl StrongHistory {
    /// Returns a description of each violation.
    pub fn check(&self) -> Vec<String> {
        let unanswered = self.unanswered.iter();
        let unanswered =
            unanswered.map(|call| format!("#{call} got no response from a healthy cluster"));
        let keys = 0..self.append_only.len();
        let violations = keys.flat_map(|key| {
            let messages = self.check_key(key).into_iter();
            messages.map(move |message| format!("strong key {key}: {message}"))
        });
        unanswered.chain(violations).collect()
    }

    fn check_key(&self, key: usize) -> Vec<String> {
        let mut observations: Vec<Observation<'_>> = (self.calls.iter().enumerate())
            .filter(|(_, call)| call.key == key)
            .filter_map(|(number, call)| match &call.outcome {
                ObservedOutcome::State(state) | ObservedOutcome::ConditionFailed(state) => {
                    Some(Observation { number, call, state })
                }
                ObservedOutcome::Unknown
                | ObservedOutcome::Refused
                | ObservedOutcome::AlreadyApplied => None,
            })
            .collect();
        observations.sort_by_key(|seen| seen.call.started_at);
        let mut violations = self.check_values(&observations);
        violations.extend(if self.append_only[key] {
            let order_violations = check_prefix_order(&observations);
            order_violations
                .into_iter()
                .chain(self.check_already_applied(key, &observations))
                .collect()
        } else {
            let mut violations = self.check_versions(key, &observations);
            violations.extend(self.check_expiry(key, &observations));
            violations
        });
        violations.truncate(5);
        violations
    }

    /// Checks that no write is applied twice or after being refused, and that each write is in its own
    /// result.
    fn check_values(&self, observations: &[Observation<'_>]) -> Vec<String> {
        let mut violations = Vec::new();
        for seen in observations {
            let writes: BTreeSet<usize> = seen.writes().iter().copied().collect();
            let number = seen.number;
            if writes.len() < seen.writes().len() {
                violations.push(format!("#{number} saw a write twice: {:?}", seen.writes()));
            }
            let was_refused = |write: &&usize| {
                matches!(
                    self.calls[**write].outcome,
                    ObservedOutcome::Refused | ObservedOutcome::ConditionFailed(_)
                )
            };
            if let Some(write) = writes.iter().find(was_refused) {
                violations.push(format!("#{number} saw #{write}, which had been refused"));
            }
            let is_append = matches!(seen.call.op, StrongOp::Append | StrongOp::AppendIf(_));
            let is_done = matches!(seen.call.outcome, ObservedOutcome::State(_));
            if is_append && is_done && !writes.contains(&number) {
                violations.push(format!("#{number} was acknowledged and is not in its own result"));
            }
        }
        violations
    }

    /// Checks that a write reported as already applied appears in every later observation.
    fn check_already_applied(&self, key: usize, observations: &[Observation<'_>]) -> Vec<String> {
        let applied = self.calls.iter().enumerate();
        let applied = applied
            .filter(|(_, call)| call.key == key && call.outcome == ObservedOutcome::AlreadyApplied);
        let violations = applied.filter_map(|(number, call)| {
            let later = observations.iter().filter(|seen| seen.call.started_at > call.ended_at);
            let stale_calls =
                later.filter(|seen| !seen.writes().contains(&number)).map(|seen| seen.number);
            stale_calls
                .min()
                .map(|stale| format!("#{number} was acknowledged, and #{stale} is missing it"))
        });
        violations.collect()
    }

    /// Whether a delete may have taken effect after `from` and before `to`.
    fn may_be_deleted(&self, key: usize, from: Instant, to: Instant) -> bool {
        self.calls.iter().any(|call| {
            call.key == key
                && call.op == StrongOp::Delete
                && call.outcome != ObservedOutcome::Refused
                && call.started_at < to
                && (call.ended_at > from || call.outcome == ObservedOutcome::Unknown)
        })
    }

    /// Returns the calls that may have set the key's expiry before `to`, each with the expiry it requested.
    fn expiries(&self, key: usize, to: Instant) -> impl Iterator<Item = (&StrongCall, Instant)> {
        self.calls.iter().filter_map(move |call| {
            let StrongOp::Expire(at) = call.op else { return None };
            let is_refused = matches!(
                call.outcome,
                ObservedOutcome::Refused | ObservedOutcome::ConditionFailed(_)
            );
            (call.key == key && call.started_at < to && !is_refused).then_some((call, at))
        })
    }

    /// Whether `value` may have been deleted, or may have expired on any node's clock, before `later` ended.
    fn may_be_gone(&self, key: usize, value: &Observation<'_>, later: &Observation<'_>) -> bool {
        let (from, to) = (value.call.started_at, later.call.ended_at);
        let was_for_other_value = |call: &StrongCall| {
            let ObservedOutcome::State(state) = &call.outcome else { return false };
            call.ended_at < from && state.value.iter().flatten().next() != value.writes().first()
        };
        self.may_be_deleted(key, from, to)
            || (self.expiries(key, to))
                .any(|(call, at)| at <= to.after(self.max_skew) && !was_for_other_value(call))
    }

    /// Checks that no call returns a value once it has expired on every clock, even if it was appended to
    /// after the expiry was set.
    fn check_expiry(&self, key: usize, observations: &[Observation<'_>]) -> Vec<String> {
        let sets_expiry = |seen: &&Observation<'_>| {
            matches!(
                (seen.call.op, &seen.call.outcome),
                (StrongOp::Expire(_), ObservedOutcome::State(_))
            )
        };
        let violations = observations.iter().filter(sets_expiry).filter_map(|set| {
            let is_late = |seen: &&Observation<'_>| {
                seen.call.started_at > set.call.ended_at
                    && seen.writes().starts_with(set.writes())
                    && (self.expiries(key, seen.call.ended_at))
                        .all(|(_, at)| at.after(self.max_skew) < seen.call.started_at)
            };
            let (late, set) = (observations.iter().find(is_late)?.number, set.number);
            Some(format!("#{late} saw a value after the expiry that #{set} had set"))
        });
        violations.collect()
    }

    /// Checks that versions increase, even across deletes, that each identifies one value, and that a value
    /// remains until it is deleted or expires.
    fn check_versions(&self, key: usize, observations: &[Observation<'_>]) -> Vec<String> {
        let mut violations = Vec::new();
        let mut values: BTreeMap<u64, &State> = BTreeMap::new();
        for seen in observations.iter().filter(|seen| seen.state.version > 0) {
            let first = values.entry(seen.state.version).or_insert(seen.state);
            if *first != seen.state {
                violations.push(format!("version {} has two values", seen.state.version));
            }
        }
        for (earlier, later) in real_time_pairs(observations, |seen| seen.state.version) {
            // Once the tombstone is collected, a key without a value has no version either.
            let was_absent = earlier.state.value.is_none();
            let may_be_gone = || was_absent || self.may_be_gone(key, earlier, later);
            let is_wrong = if earlier.state.version > later.state.version {
                later.state.value.is_some() || !may_be_gone()
            } else {
                !later.writes().starts_with(earlier.writes()) && !may_be_gone()
            };
            if is_wrong {
                violations.push(describe_conflict(earlier, later));
            }
        }
        let mut replaced = BTreeSet::new();
        for seen in observations {
            if let (StrongOp::AppendIf(version @ 1..), ObservedOutcome::State(_)) =
                (seen.call.op, &seen.call.outcome)
                && !replaced.insert(version)
            {
                violations.push(format!("two writes have replaced version {version}"));
            }
        }
        violations
    }
}

fn describe_conflict(earlier: &Observation<'_>, later: &Observation<'_>) -> String {
    let state = |seen: &Observation<'_>| format!("#{} {:?}", seen.number, seen.state);
    format!("{} was observed before {}", state(earlier), state(later))
}

/// Checks that each value is a prefix of all later ones.
fn check_prefix_order(observations: &[Observation<'_>]) -> Vec<String> {
    let mut by_length: Vec<&Observation<'_>> = observations.iter().collect();
    by_length.sort_by_key(|seen| seen.writes().len());
    let pairs = by_length.windows(2).filter(|pair| !pair[1].writes().starts_with(pair[0].writes()));
    let mut violations: Vec<String> = pairs
        .map(|pair| format!("two histories: {}", describe_conflict(pair[0], pair[1])))
        .collect();
    for (earlier, later) in real_time_pairs(observations, |seen| seen.writes().len()) {
        if earlier.writes().len() > later.writes().len() {
            violations.push(describe_conflict(earlier, later));
        }
    }
    violations
}

/// Pairs each observation with the highest-ranked one that completed before its call started. `observations`
/// must be sorted by start time.
fn real_time_pairs<'a, 'b, K: Ord>(
    observations: &'a [Observation<'b>],
    rank: impl Fn(&Observation<'b>) -> K,
) -> Vec<(&'a Observation<'b>, &'a Observation<'b>)> {
    let mut by_end: Vec<&Observation<'b>> = observations.iter().collect();
    by_end.sort_by_key(|seen| seen.call.ended_at);
    let (mut completed, mut highest) = (by_end.into_iter().peekable(), None::<&Observation<'b>>);
    let mut pairs = Vec::new();
    for later in observations {
        while let Some(seen) = completed.next_if(|seen| seen.call.ended_at < later.call.started_at)
        {
            if highest.is_none_or(|highest| rank(seen) > rank(highest)) {
                highest = Some(seen);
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

    /// Builds a single-key history from each call's operation, start, end and outcome.
    fn history(
        append_only: bool,
        calls: &[(StrongOp, u64, u64, ObservedOutcome)],
    ) -> StrongHistory {
        let call = |(op, started_at, ended_at, outcome): &(StrongOp, u64, u64, ObservedOutcome)| {
            StrongCall {
                key: 0,
                op: *op,
                started_at: at(*started_at),
                ended_at: at(*ended_at),
                outcome: outcome.clone(),
            }
        };
        StrongHistory {
            calls: calls.iter().map(call).collect(),
            append_only: vec![append_only],
            ..StrongHistory::default()
        }
    }

    fn state(version: u64, value: &[usize]) -> State {
        State { version, value: Some(value.to_vec()) }
    }

    #[test]
    fn accepts_consistent_histories() {
        let calls = [
            (StrongOp::Append, 1, 4, ObservedOutcome::State(state(1, &[0]))),
            (StrongOp::Append, 2, 5, ObservedOutcome::State(state(2, &[0, 1]))),
            (StrongOp::Read, 3, 6, ObservedOutcome::State(state(1, &[0]))),
            (StrongOp::AppendIf(1), 7, 8, ObservedOutcome::ConditionFailed(state(2, &[0, 1]))),
            (StrongOp::Append, 7, 8, ObservedOutcome::Unknown),
            (StrongOp::Read, 9, 10, ObservedOutcome::State(state(5, &[0, 1, 4]))),
        ];
        assert_eq!(history(true, &calls).check(), [""; 0]);
        assert_eq!(history(false, &calls).check(), [""; 0]);
        let collected = [
            (StrongOp::Delete, 1, 2, ObservedOutcome::State(State { version: 7, value: None })),
            (StrongOp::Read, 3, 4, ObservedOutcome::State(State { version: 7, value: None })),
            (StrongOp::Read, 5, 6, ObservedOutcome::State(State::default())),
        ];
        assert_eq!(history(false, &collected).check(), [""; 0]);
    }

    #[test]
    fn detects_each_violation() {
        let lost = [
            (StrongOp::Append, 1, 2, ObservedOutcome::State(state(1, &[0]))),
            (StrongOp::Read, 3, 4, ObservedOutcome::State(State::default())),
        ];
        let split = [
            (StrongOp::Append, 1, 9, ObservedOutcome::State(state(1, &[0]))),
            (StrongOp::Append, 1, 9, ObservedOutcome::State(state(2, &[1]))),
        ];
        let refused = [
            (StrongOp::Append, 1, 2, ObservedOutcome::Refused),
            (StrongOp::Read, 3, 4, ObservedOutcome::State(state(1, &[0]))),
        ];
        let duplicate = [(StrongOp::Append, 1, 2, ObservedOutcome::State(state(1, &[0, 0])))];
        let lost_retry = [
            (StrongOp::Append, 1, 2, ObservedOutcome::AlreadyApplied),
            (StrongOp::Read, 3, 4, ObservedOutcome::State(State::default())),
        ];
        for calls in [&lost[..], &split, &refused, &duplicate, &lost_retry] {
            assert_ne!(history(true, calls).check(), [""; 0], "{calls:?}");
        }
        let reused = [
            (StrongOp::Append, 1, 2, ObservedOutcome::State(state(7, &[0]))),
            (StrongOp::Delete, 3, 4, ObservedOutcome::State(State { version: 8, value: None })),
            (StrongOp::Append, 5, 6, ObservedOutcome::State(state(1, &[2]))),
        ];
        let same_condition = [
            (StrongOp::AppendIf(3), 1, 9, ObservedOutcome::State(state(4, &[0]))),
            (StrongOp::AppendIf(3), 1, 9, ObservedOutcome::State(state(5, &[0, 1]))),
        ];
        for calls in [&lost[..], &reused, &same_condition] {
            assert_ne!(history(false, calls).check(), [""; 0], "{calls:?}");
        }
    }
}
