//! Commands on one sorted set. Its members are stored by name, so a command that needs their order reads them all.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use stator_core::object::Amount;
use stator_core::types::{Document, Kind, Update, score};

use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::request::integer;
use super::super::table::CONDITIONAL;
use super::members::Plan;

/// A member and its score.
pub(super) type Scored = (Bytes, f64);

/// All members, from the lowest score on.
pub(super) fn ranked(of: Option<&Document>) -> Vec<Scored> {
    let Some(Document::Sorted(members)) = of else { return Vec::new() };
    let mut all: Vec<Scored> = members
        .iter()
        .map(|(name, text)| (name.clone(), score(text).unwrap_or_default()))
        .collect();
    // Members with the same score keep the order of their names.
    all.sort_by(|one, other| one.1.total_cmp(&other.1));
    all
}

fn score_in(of: Option<&Document>, name: &Bytes) -> Option<f64> {
    if let Some(Document::Sorted(members)) = of { score(members.get(name)?) } else { None }
}

pub(super) fn text_of(score: f64) -> Bytes {
    Reply::score_text(score).into()
}

fn is(word: &Bytes, option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// `ZADD` after its key.
struct Add<'a> {
    options: &'a [Bytes],
    members: Vec<Scored>,
}

impl<'a> Add<'a> {
    const CONDITIONS: [&'static str; 4] = ["NX", "XX", "GT", "LT"];

    fn parse(rest: &'a [Bytes]) -> Result<Self, Failure> {
        let is_option =
            |word: &&Bytes| Self::CONDITIONS.iter().chain(&["CH", "INCR"]).any(|it| is(word, it));
        let (options, pairs) = rest.split_at(rest.iter().take_while(is_option).count());
        if pairs.is_empty() || pairs.len() % 2 == 1 {
            return Err(Failure::syntax());
        }
        let scored = |pair: &[Bytes]| {
            Ok((pair[1].clone(), score(&pair[0]).ok_or_else(Failure::not_a_float)?))
        };
        let add = Self {
            options,
            members: pairs.chunks_exact(2).map(scored).collect::<Result<_, Failure>>()?,
        };
        let rivals = ["NX", "GT", "LT"].into_iter().filter(|it| add.has(it)).count();
        Err(Failure::err(if add.has("NX") && add.has("XX") {
            "XX and NX options at the same time are not compatible"
        } else if rivals > 1 {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if add.has("INCR") && add.members.len() > 1 {
            "INCR option supports a single increment-element pair"
        } else {
            return Ok(add);
        }))
    }

    fn has(&self, option: &str) -> bool {
        self.options.iter().any(|word| is(word, option))
    }

    fn allows(&self, old: Option<f64>, given: f64) -> bool {
        let Some(old) = old else { return !self.has("XX") };
        let new = if self.has("INCR") { old + given } else { given };
        !(self.has("NX") || self.has("GT") && new <= old || self.has("LT") && new >= old)
    }

    fn update(&self, whole: Option<&Document>) -> Result<Update, Failure> {
        let allowed =
            self.members.iter().filter(|(name, given)| self.allows(score_in(whole, name), *given));
        let change = |(name, given): &Scored| {
            let update = if self.has("INCR") {
                Update::add(Amount::parse(&text_of(*given)).ok_or_else(Failure::overflow)?)
            } else {
                Update::Set(Document::Register(text_of(*given)))
            };
            Ok((name.clone(), Some(update)))
        };
        Ok(Update::Scores(allowed.map(change).collect::<Result<_, Failure>>()?))
    }

    /// `ZINCRBY` is `ZADD INCR`.
    fn of(name: &str, rest: &'a [Bytes]) -> Result<Self, Failure> {
        static INCR: [Bytes; 1] = [Bytes::from_static(b"INCR")];
        let add = Self::parse(rest)?;
        Ok(if name == "ZINCRBY" { Self { options: &INCR, ..add } } else { add })
    }
}

/// Refuses what depends on the present scores, for a database that is not strong.
pub(super) fn check_unconditional(name: &str, rest: &[Bytes]) -> Result<(), Failure> {
    let add = (name == "ZADD").then(|| Add::parse(rest)).transpose()?;
    let condition =
        Add::CONDITIONS.into_iter().find(|it| add.as_ref().is_some_and(|add| add.has(it)));
    condition.map_or(Ok(()), |option| Err(Failure::err(format!("ZADD {option} {CONDITIONAL}"))))
}

/// Whether the plan of a command depends on the whole value.
pub(super) fn removes_a_range(name: &str) -> bool {
    name.starts_with("ZREMRANGE") || name.starts_with("ZPOP")
}

pub(super) fn plan(name: &str, rest: &[Bytes], whole: Option<&Document>) -> Result<Plan, Failure> {
    Ok(match name {
        "ZADD" | "ZINCRBY" => Plan::Update(Add::of(name, rest)?.update(whole)?),
        "ZREM" => Plan::Update(Update::Scores(rest.iter().map(|it| (it.clone(), None)).collect())),
        "ZSCORE" | "ZMSCORE" => Plan::Read(Kind::Sorted, Some(rest.to_vec())),
        _ if removes_a_range(name) => {
            let (gone, _) = selected(name, rest, whole)?;
            Plan::Update(Update::Scores(gone.into_iter().map(|(name, _)| (name, None)).collect()))
        }
        _ => Plan::Read(Kind::Sorted, None),
    })
}

pub(super) fn reply(
    name: &str,
    rest: &[Bytes],
    before: Option<&Document>,
    after: Option<&Document>,
) -> Answer {
    let shown = |of, member| score_in(of, member).map_or(Reply::Null, Reply::Score);
    let pair = |(name, score): Scored| (Reply::Bulk(name), Reply::Score(score));
    let size = |of: Option<&Document>| {
        if let Some(Document::Sorted(members)) = of { members.len() } else { 0 }
    };
    Ok(match (name, rest) {
        ("ZADD" | "ZINCRBY", _) => {
            let add = Add::of(name, rest)?;
            let is_changed = |(name, new): &&Scored| {
                add.has("CH")
                    && score_in(before, name).is_some_and(|old| {
                        old.total_cmp(new).is_ne() && add.allows(Some(old), *new)
                    })
            };
            match &add.members[..] {
                [(name, by)] if add.has("INCR") && add.allows(score_in(before, name), *by) => {
                    shown(after, name)
                }
                _ if add.has("INCR") => Reply::Null,
                all => Reply::count(
                    size(after).saturating_sub(size(before))
                        + all.iter().filter(is_changed).count(),
                ),
            }
        }
        _ if name.starts_with("ZREM") => Reply::count(size(before).saturating_sub(size(after))),
        ("ZCARD", _) => Reply::count(size(before)),
        ("ZSCORE", [member]) => shown(before, member),
        ("ZMSCORE", _) => Reply::Array(rest.iter().map(|member| shown(before, member)).collect()),
        ("ZRANK" | "ZREVRANK", [member]) => {
            let rank = ranked(before).iter().position(|(it, _)| it == member);
            rank.map_or(Reply::Null, |at| {
                Reply::count(if name == "ZRANK" { at } else { size(before) - 1 - at })
            })
        }
        ("ZCOUNT", _) => Reply::count(selected(name, rest, before)?.0.len()),
        ("ZPOPMIN" | "ZPOPMAX", []) => Reply::Array(
            selected(name, rest, before)?
                .0
                .into_iter()
                .map(pair)
                .flat_map(<[_; 2]>::from)
                .collect(),
        ),
        _ => match selected(name, rest, before)? {
            (members, true) => Reply::Pairs(members.into_iter().map(pair).collect()),
            (members, false) => {
                Reply::Array(members.into_iter().map(|(name, _)| Reply::Bulk(name)).collect())
            }
        },
    })
}

/// The members that a command selects by rank or score, and whether its reply has their scores.
fn selected(
    name: &str,
    rest: &[Bytes],
    of: Option<&Document>,
) -> Result<(Vec<Scored>, bool), Failure> {
    let mut all = ranked(of);
    let mut is_reversed = name.starts_with("ZREV") || name == "ZPOPMAX";
    let mut by_score = name.ends_with("BYSCORE") || name == "ZCOUNT";
    let (mut has_scores, mut limit) = (false, None);
    let number = |word: &Bytes| integer(word).ok_or_else(Failure::not_an_integer);
    let mut options = rest.get(2..).unwrap_or_default().iter();
    while let Some(word) = options.next() {
        match (&word.to_ascii_uppercase()[..], name) {
            (b"WITHSCORES", _) => has_scores = true,
            (b"REV", "ZRANGE") => is_reversed = true,
            (b"BYSCORE", "ZRANGE") => by_score = true,
            (b"LIMIT", _) => {
                let (offset, count) =
                    options.next().zip(options.next()).ok_or_else(Failure::syntax)?;
                limit = Some((number(offset)?, number(count)?));
            }
            _ => return Err(Failure::syntax()),
        }
    }
    if is_reversed {
        all.reverse();
    }
    let (offset, count) = match (name.starts_with("ZPOP"), rest) {
        (true, []) => (0, 1),
        (true, [count]) if number(count)? >= 0 => (0, number(count)?),
        (false, [first, last, ..]) if by_score => {
            let (least, most) = if is_reversed { (last, first) } else { (first, last) };
            let range = (bound(least)?, bound(most)?);
            all.retain(|(_, score)| range.contains(score));
            limit.unwrap_or((0, -1))
        }
        (false, [first, last, ..]) if limit.is_none() => {
            let place =
                |at: i64| if at < 0 { at.saturating_add_unsigned(all.len() as u64) } else { at };
            let first = place(number(first)?).max(0);
            (first, place(number(last)?).saturating_sub(first).saturating_add(1).max(0))
        }
        _ => return Err(Failure::syntax()),
    };
    // A negative offset selects nothing, and a negative count all.
    let [offset, count] = [offset, count].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    Ok((all.into_iter().skip(offset).take(count).collect(), has_scores || name.starts_with("ZPOP")))
}

fn bound(word: &Bytes) -> Result<Bound<f64>, Failure> {
    let bound = match word.strip_prefix(b"(") {
        Some(number) => score(number).map(Bound::Excluded),
        None => score(word).map(Bound::Included),
    };
    bound.ok_or_else(|| Failure::err("min or max is not a float"))
}
