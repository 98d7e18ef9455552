//! The order of a sorted set's members, and ranges in that order.

use std::ops::{Bound, Range};

use bytes::Bytes;

use super::Document;

const SIGN_BIT: u64 = 1 << 63;

/// A score in an order-preserving integer encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score(pub u64);

impl Score {
    pub fn new(number: f64) -> Self {
        // Adding zero turns -0 into 0.
        let bits = (number + 0.0).to_bits();
        Self(if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits })
    }

    pub const fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN_BIT == 0 { !self.0 } else { self.0 & !SIGN_BIT })
    }

    /// The score of a member, given the result of [`super::member_value`].
    pub fn from_value(value: &Document) -> Self {
        Self::new(super::parse_score(&value.score_text()).unwrap_or_default())
    }
}

/// Formats a score as the shortest text that parses back to it.
pub fn format_score(score: f64) -> String {
    match score.abs() {
        0.0 | 1e-6..1e17 => score.to_string(),
        ..1.0 => format!("{score:e}"),
        _ => format!("{score:e}").replace('e', "e+"),
    }
}

/// How the scores of one member in several sorted sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    pub const ALL: [Self; 3] = [Self::Sum, Self::Min, Self::Max];

    /// The total of no scores.
    pub const fn start(self) -> f64 {
        match self {
            Self::Sum => 0.0,
            Self::Min => f64::INFINITY,
            Self::Max => f64::NEG_INFINITY,
        }
    }

    /// Adds a weighted score to a total. As in Redis, infinities that cancel each other give 0.
    pub fn apply(self, total: f64, score: f64, weight: f64) -> f64 {
        let nan_to_zero = |score: f64| if score.is_nan() { 0.0 } else { score };
        let score = nan_to_zero(score * weight);
        match self {
            Self::Sum => nan_to_zero(total + score),
            Self::Min => total.min(score),
            Self::Max => total.max(score),
        }
    }
}

/// Computes a member's new score from its current one, as a decay does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescoring {
    pub aggregate: Aggregate,
    /// The weight of the current score.
    pub weight: Score,
    /// The total of the member's scores in the other sets.
    pub others: Score,
    /// Whether the member was missing when it was read. Otherwise, a missing one was removed since, and stays so.
    pub is_new: bool,
}

impl Rescoring {
    pub fn apply(self, current: Option<f64>) -> Option<f64> {
        let others = self.others.get();
        let combine = |score| self.aggregate.apply(others, score, self.weight.get());
        current.map(combine).or(self.is_new.then_some(others))
    }

    /// Whether it adds a fixed amount, whatever the current score is.
    pub fn is_increment(self) -> bool {
        self.aggregate == Aggregate::Sum && self.weight == Score::new(1.0)
    }
}

/// Parses a bound in Redis syntax: `5` (inclusive), `(5` (exclusive) or `-inf`.
pub fn parse_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text.strip_prefix(b"(") {
        Some(number) => super::parse_score(number).map(Bound::Excluded),
        None => super::parse_score(text).map(Bound::Included),
    }
}

/// A member's sort key: score, then name.
pub type Rank = (Score, Bytes);

/// The members from `first` to `last` within a [`ScoreRange`], both inclusive. As in Redis, -1 is its last member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Positions {
    pub first: i64,
    pub last: i64,
}

impl Positions {
    pub const ALL: Self = Self { first: 0, last: -1 };
    pub const NONE: Self = Self { first: 1, last: 0 };

    pub fn page(offset: usize, limit: usize) -> Self {
        let position = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let Some(rest) = limit.checked_sub(1) else { return Self::NONE };
        Self { first: position(offset), last: position(offset.saturating_add(rest)) }
    }

    /// The same members in the opposite order, if both positions count from the end.
    pub const fn reversed(self) -> Option<Self> {
        if self.first < 0 && self.last < 0 {
            Some(Self { first: !self.last, last: !self.first })
        } else {
            None
        }
    }

    /// How many leading members determine the result, unless a position counts from the end.
    pub fn max_len(self) -> Option<usize> {
        usize::try_from(self.last).ok().filter(|_| self.first >= 0).map(|last| last + 1)
    }

    /// The indexes in a range of `len` members.
    pub fn resolve(self, len: usize) -> Range<usize> {
        let index = |position: i64, extra: i128| {
            let origin = if position < 0 { len as i128 } else { 0 };
            (origin + i128::from(position) + extra).clamp(0, len as i128) as usize
        };
        let start = index(self.first, 0);
        start..index(self.last, 1).max(start)
    }

    pub fn take<T>(self, mut members: Vec<T>) -> Vec<T> {
        members.drain(self.resolve(members.len())).collect()
    }
}

/// The members with scores from `min` to `max`, inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoreRange {
    pub min: Score,
    pub max: Score,
    /// Whether the highest score comes first.
    pub is_descending: bool,
    /// If set, the range resumes after this member, in iteration order.
    pub after: Option<Rank>,
}

impl ScoreRange {
    pub fn new(min: Bound<f64>, max: Bound<f64>, is_descending: bool) -> Self {
        let inclusive = |bound, unbounded, step| match bound {
            Bound::Included(number) => Score::new(number),
            Bound::Excluded(number) => Score(Score::new(number).0.saturating_add_signed(step)),
            Bound::Unbounded => Score(unbounded),
        };
        Self {
            min: inclusive(min, 0, 1),
            max: inclusive(max, u64::MAX, -1),
            is_descending,
            after: None,
        }
    }

    pub fn all(is_descending: bool) -> Self {
        Self::new(Bound::Unbounded, Bound::Unbounded, is_descending)
    }

    /// Whether one member comes before another.
    pub fn precedes(&self, a: &Rank, b: &Rank) -> bool {
        if self.is_descending { a > b } else { a < b }
    }

    pub fn contains(&self, rank: &Rank) -> bool {
        (self.min..=self.max).contains(&rank.0)
            && self.after.as_ref().is_none_or(|after| self.precedes(after, rank))
    }

    /// Returns the first `limit` members within the range, in iteration order.
    pub fn select(&self, mut members: Vec<Rank>, limit: usize) -> Vec<Rank> {
        members.retain(|rank| self.contains(rank));
        members.sort_unstable();
        if self.is_descending {
            members.reverse();
        }
        members.truncate(limit);
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_preserves_order_and_exclusive_bounds() {
        let numbers =
            [f64::NEG_INFINITY, -2.5, -f64::MIN_POSITIVE, 0.0, 5e-324, 1.0, f64::INFINITY];
        for (index, &number) in numbers.iter().enumerate() {
            assert_eq!(Score::new(number).get().to_bits(), number.to_bits());
            let members: Vec<Rank> =
                numbers.iter().map(|&score| (Score::new(score), Bytes::new())).collect();
            let select =
                |min, max| ScoreRange::new(min, max, false).select(members.clone(), usize::MAX);
            assert_eq!(select(Bound::Excluded(number), Bound::Unbounded), members[index + 1..]);
            assert_eq!(select(Bound::Unbounded, Bound::Excluded(number)), members[..index]);
        }
        assert_eq!(Score::new(-0.0), Score::new(0.0));
    }
}
