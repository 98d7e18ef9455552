//! Selects members of a sorted set by rank or by score.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use stator_core::types::{ScoreRange, parse_bound};

use super::Scored;
use crate::call::is;
use crate::{Failure, integer};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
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
    /// Whether the reply has the scores.
    pub(super) has_scores: bool,
}

#[derive(Clone, Copy, Debug)]
enum Limits {
    /// Both belong to the range, and negative ones count from the end.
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
    /// Parses `start stop [WITHSCORES] [LIMIT offset count]`. Without a `form`, the options `BYSCORE` and `REV` choose it.
    pub(super) fn parse(words: &[Bytes], form: Option<(By, Order)>) -> Result<Self, Failure> {
        let [start, stop, options @ ..] = words else { return Err(Failure::Syntax) };
        let (mut by, mut order) = form.unwrap_or((By::Rank, Order::Ascending));
        let (mut has_scores, mut limit, mut options) = (false, None, options.iter());
        let number = |word: &Bytes| integer(word).ok_or(Failure::NotAnInteger);
        while let Some(word) = options.next() {
            if is(word, "WITHSCORES") {
                has_scores = true;
            } else if is(word, "REV") && form.is_none() {
                order = Order::Descending;
            } else if is(word, "BYSCORE") && form.is_none() {
                by = By::Score;
            } else if let (true, Some(offset), Some(count)) =
                (is(word, "LIMIT"), options.next(), options.next())
            {
                limit = Some((number(offset)?, number(count)?));
            } else {
                return Err(Failure::Syntax);
            }
        }
        let limits = match (by, limit) {
            (By::Rank, Some(_)) => {
                return Err(Failure::err(
                    "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            (By::Rank, None) => Limits::Ranks { first: number(start)?, last: number(stop)? },
            (By::Score, limit) => {
                let (min, max) =
                    if order == Order::Descending { (stop, start) } else { (start, stop) };
                let (offset, count) = limit.unwrap_or((0, -1));
                Limits::Scores { min: bound(min)?, max: bound(max)?, offset, count }
            }
        };
        Ok(Self { order, limits, has_scores })
    }

    /// The first members from one end.
    pub(super) const fn first(count: i64, order: Order) -> Self {
        let limits =
            Limits::Scores { min: Bound::Unbounded, max: Bound::Unbounded, offset: 0, count };
        Self { order, limits, has_scores: true }
    }

    /// The members that [`Self::select`] needs: a range, and how many from its beginning.
    pub(super) fn needed(self) -> (ScoreRange, usize) {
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

    /// Selects from members that are in ascending order.
    pub(super) fn select(self, mut members: Vec<Scored>) -> Vec<Scored> {
        if self.order == Order::Descending {
            members.reverse();
        }
        let (offset, count) = match self.limits {
            Limits::Scores { min, max, offset, count } => {
                members.retain(|(_, score)| (min, max).contains(score));
                (offset, count)
            }
            Limits::Ranks { first, last } => {
                let place = |at: i64| {
                    if at < 0 { at.saturating_add_unsigned(members.len() as u64) } else { at }
                };
                let first = place(first).max(0);
                (first, place(last).saturating_sub(first).saturating_add(1).max(0))
            }
        };
        // A negative offset selects nothing, and a negative count all.
        let [offset, count] =
            [offset, count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        members.into_iter().skip(offset).take(count).collect()
    }
}

fn bound(word: &Bytes) -> Result<Bound<f64>, Failure> {
    parse_bound(word).ok_or_else(|| Failure::err("min or max is not a float"))
}
