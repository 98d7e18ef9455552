//! Selects members of a sorted set by rank or by score.

use std::ops::Bound;

use bytes::Bytes;
use stator_core::types::{Positions, ScoreRange, parse_bound};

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
    Ranks(Positions),
    Scores { min: Bound<f64>, max: Bound<f64>, offset: i64, count: i64 },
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
            } else if is_option(arg, "BYLEX") && variant.is_none() {
                return Err(Failure::err(
                    "ZRANGE BYLEX is not supported: ranges go by rank or by score. Use ZSCAN with MATCH",
                ));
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
            (RangeBy::Rank, None) => {
                Limits::Ranks(Positions { first: number(start)?, last: number(stop)? })
            }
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

    pub(super) fn to_query(self) -> (ScoreRange, Positions) {
        let is_descending = self.order == Order::Descending;
        match self.limits {
            Limits::Ranks(positions) => (ScoreRange::all(is_descending), positions),
            Limits::Scores { min, max, offset, count } => {
                // A negative offset selects nothing, and a negative count means no limit.
                let limit = usize::try_from(count).unwrap_or(usize::MAX);
                let positions = usize::try_from(offset)
                    .map_or(Positions::NONE, |offset| Positions::page(offset, limit));
                (ScoreRange::new(min, max, is_descending), positions)
            }
        }
    }
}

fn bound(arg: &Bytes) -> Result<Bound<f64>, Failure> {
    parse_bound(arg).ok_or_else(|| Failure::err("min or max is not a float"))
}
