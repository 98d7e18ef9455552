//! Selects members of a sorted set by rank or by score.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use stator_core::types::{ScoreRange, parse_bound};

use super::ScoredMember;
use crate::call::is_option;
use crate::{Failure, parse_integer};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeBy {
    Rank,
    Score,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    order: Order,
    limits: Limits,
    /// Whether the reply includes the scores.
    pub(super) with_scores: bool,
}

#[derive(Clone, Copy, Debug)]
enum Limits {
    /// Both bounds are inclusive. Negative ranks count from the end.
    Ranks {
        first: i64,
        last: i64,
    },
    Scores {
        min: Bound<f64>,
        max: Bound<f64>,
        offset: i64,
        count: i64,
    },
}

impl Range {
    /// Parses `start stop [WITHSCORES] [LIMIT offset count]`. If `variant` is `None`, also accepts `BYSCORE`
    /// and `REV`.
    pub(super) fn parse(
        args: &[Bytes],
        variant: Option<(RangeBy, Order)>,
    ) -> Result<Self, Failure> {
        let [start, stop, options @ ..] = args else { return Err(Failure::Syntax) };
        let (mut by, mut order) = variant.unwrap_or((RangeBy::Rank, Order::Ascending));
        let (mut with_scores, mut limit, mut options) = (false, None, options.iter());
        let number = |arg: &Bytes| parse_integer(arg).ok_or(Failure::NotAnInteger);
        while let Some(arg) = options.next() {
            if is_option(arg, "WITHSCORES") {
                with_scores = true;
            } else if is_option(arg, "REV") && variant.is_none() {
                order = Order::Descending;
            } else if is_option(arg, "BYSCORE") && variant.is_none() {
                by = RangeBy::Score;
            } else if let (true, Some(offset), Some(count)) =
                (is_option(arg, "LIMIT"), options.next(), options.next())
            {
                limit = Some((number(offset)?, number(count)?));
            } else {
                return Err(Failure::Syntax);
            }
        }
        let limits = match (by, limit) {
            (RangeBy::Rank, Some(_)) => {
                return Err(Failure::err(
                    "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            (RangeBy::Rank, None) => Limits::Ranks { first: number(start)?, last: number(stop)? },
            (RangeBy::Score, limit) => {
                let (min, max) =
                    if order == Order::Descending { (stop, start) } else { (start, stop) };
                let (offset, count) = limit.unwrap_or((0, -1));
                Limits::Scores { min: bound(min)?, max: bound(max)?, offset, count }
            }
        };
        Ok(Self { order, limits, with_scores })
    }

    /// The first `count` members in `order`.
    pub(super) const fn first(count: i64, order: Order) -> Self {
        let limits =
            Limits::Scores { min: Bound::Unbounded, max: Bound::Unbounded, offset: 0, count };
        Self { order, limits, with_scores: true }
    }

    /// The score range and the number of members to fetch for [`Self::select`].
    pub(super) fn to_query(self) -> (ScoreRange, usize) {
        let is_descending = self.order == Order::Descending;
        let size = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        match self.limits {
            Limits::Scores { min, max, offset, count } => {
                (ScoreRange::new(min, max, is_descending), size(offset).saturating_add(size(count)))
            }
            Limits::Ranks { first: first @ ..0, last: ..0 } => {
                (ScoreRange::all(!is_descending), size(first.saturating_neg()))
            }
            Limits::Ranks { first: 0.., last } => {
                (ScoreRange::all(is_descending), size(last).saturating_add(1))
            }
            Limits::Ranks { .. } => (ScoreRange::all(is_descending), usize::MAX),
        }
    }

    /// Applies the range to `members`, which must be in ascending order.
    pub(super) fn select(self, mut members: Vec<ScoredMember>) -> Vec<ScoredMember> {
        if self.order == Order::Descending {
            members.reverse();
        }
        let (offset, count) = match self.limits {
            Limits::Scores { min, max, offset, count } => {
                members.retain(|(_, score)| (min, max).contains(score));
                (offset, count)
            }
            Limits::Ranks { first, last } => {
                let resolve_rank = |rank: i64| {
                    if rank < 0 { rank.saturating_add_unsigned(members.len() as u64) } else { rank }
                };
                let first = resolve_rank(first).max(0);
                (first, resolve_rank(last).saturating_sub(first).saturating_add(1).max(0))
            }
        };
        // A negative offset selects nothing, and a negative count means no limit.
        let [offset, count] =
            [offset, count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        members.into_iter().skip(offset).take(count).collect()
    }
}

fn bound(arg: &Bytes) -> Result<Bound<f64>, Failure> {
    parse_bound(arg).ok_or_else(|| Failure::err("min or max is not a float"))
}
