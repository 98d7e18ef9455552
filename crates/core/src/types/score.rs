//! The order of a sorted set's members, and ranges in that order.

use std::ops::Bound;

use bytes::Bytes;

use super::Document;

const SIGN: u64 = 1 << 63;

/// A score, as bits that have the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score(pub u64);

impl Score {
    pub fn of(number: f64) -> Self {
        // Adding zero turns -0 into 0.
        let bits = (number + 0.0).to_bits();
        Self(if bits & SIGN == 0 { bits | SIGN } else { !bits })
    }

    pub const fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 { !self.0 } else { self.0 & !SIGN })
    }

    /// The score that a member's row has, as [`super::member_value`] finds it.
    pub fn of_value(value: &Document) -> Self {
        Self::of(super::score(&value.score_text()).unwrap_or_default())
    }
}

/// Parses a bound as Redis writes it: `5`, `(5` without 5 itself, or `-inf`.
pub fn parse_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text.strip_prefix(b"(") {
        Some(number) => super::score(number).map(Bound::Excluded),
        None => super::score(text).map(Bound::Included),
    }
}

/// A member's place in its set: by score, and then by name.
pub type Rank = (Score, Bytes);

/// The members with scores from `min` to `max`, inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoreRange {
    pub min: Score,
    pub max: Score,
    /// Whether the highest score comes first.
    pub is_descending: bool,
    /// Only members after this one, in the order of the range.
    pub after: Option<Rank>,
}

impl ScoreRange {
    pub fn new(min: Bound<f64>, max: Bound<f64>, is_descending: bool) -> Self {
        let inclusive = |bound, outermost, inwards| match bound {
            Bound::Included(number) => Score::of(number),
            Bound::Excluded(number) => Score(Score::of(number).0.saturating_add_signed(inwards)),
            Bound::Unbounded => Score(outermost),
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
    pub fn precedes(&self, one: &Rank, other: &Rank) -> bool {
        if self.is_descending { one > other } else { one < other }
    }

    pub fn contains(&self, rank: &Rank) -> bool {
        (self.min..=self.max).contains(&rank.0)
            && self.after.as_ref().is_none_or(|after| self.precedes(after, rank))
    }

    /// The first `limit` of these members that are in the range, in its order.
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
    fn scores_keep_their_order_and_open_bounds_leave_out_only_themselves() {
        let numbers =
            [f64::NEG_INFINITY, -2.5, -f64::MIN_POSITIVE, 0.0, 5e-324, 1.0, f64::INFINITY];
        for (place, &number) in numbers.iter().enumerate() {
            assert_eq!(Score::of(number).get().to_bits(), number.to_bits());
            let members: Vec<Rank> =
                numbers.iter().map(|&it| (Score::of(it), Bytes::new())).collect();
            let select =
                |min, max| ScoreRange::new(min, max, false).select(members.clone(), usize::MAX);
            assert_eq!(select(Bound::Excluded(number), Bound::Unbounded), members[place + 1..]);
            assert_eq!(select(Bound::Unbounded, Bound::Excluded(number)), members[..place]);
        }
        assert_eq!(Score::of(-0.0), Score::of(0.0));
    }
}
