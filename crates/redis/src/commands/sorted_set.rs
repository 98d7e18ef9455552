//! Commands on sorted sets.

mod range;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::object::Amount;
use stator_core::types::{
    self, Aggregate, Document, Kind, Positions, Rescoring, Score, Update, parse_score,
};
use stator_db::{MAX_DOCUMENT_BYTES, MEMBER_BYTES, Rescorings, UpdateOutcome};

use self::range::Order::{Ascending, Descending};
use self::range::{Order, Range, RangeBy};
use super::members::{self, Combined, Member};
use super::multi_key;
use super::scan;
use crate::Arity::{AtLeast, Exactly};
use crate::call::{Call, is_option};
use crate::command::REQUIRES_STRONG;
use crate::{Command, CommandResult, Failure, KeySpec, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("ZADD", AtLeast(4), "Sets scores", |call| zadd(call).boxed()),
    Command::write("ZINCRBY", Exactly(4), "Adds to a score", |call| zincrby(call).boxed()),
    Command::write("ZREM", AtLeast(3), "Removes members", |call| zrem(call).boxed()),
    Command::write("ZREMRANGEBYRANK", Exactly(4), "Removes members by rank", |call| {
        zremrange(call, RangeBy::Rank).boxed()
    }),
    Command::write("ZREMRANGEBYSCORE", Exactly(4), "Removes members by score", |call| {
        zremrange(call, RangeBy::Score).boxed()
    }),
    Command::write("ZPOPMIN", AtLeast(2), "Removes the lowest members", |call| {
        zpop(call, Ascending).boxed()
    })
    .strong_only(),
    Command::write("ZPOPMAX", AtLeast(2), "Removes the highest members", |call| {
        zpop(call, Descending).boxed()
    })
    .strong_only(),
    Command::read("ZCARD", Exactly(2), "Counts the members", |call| {
        members::count(call, Kind::Sorted).boxed()
    }),
    Command::read("ZCOUNT", Exactly(4), "Counts members by score", |call| zcount(call).boxed()),
    Command::read("ZSCORE", Exactly(3), "Returns a score", |call| zscore(call).boxed()),
    Command::read("ZMSCORE", AtLeast(3), "Returns several scores", |call| zmscore(call).boxed()),
    Command::read("ZRANK", AtLeast(3), "Returns a rank", |call| zrank(call, Ascending).boxed()),
    Command::read("ZREVRANK", AtLeast(3), "Returns a rank from the top", |call| {
        zrank(call, Descending).boxed()
    }),
    Command::read("ZRANGE", AtLeast(4), "Returns a range of members", |call| {
        zrange(call, None).boxed()
    }),
    Command::read("ZREVRANGE", AtLeast(4), "Returns members from the top", |call| {
        zrange(call, Some((RangeBy::Rank, Descending))).boxed()
    }),
    Command::read("ZRANGEBYSCORE", AtLeast(4), "Returns members by score", |call| {
        zrange(call, Some((RangeBy::Score, Ascending))).boxed()
    }),
    Command::read("ZREVRANGEBYSCORE", AtLeast(4), "Returns members by score, descending", |call| {
        zrange(call, Some((RangeBy::Score, Descending))).boxed()
    }),
    Command::read("ZSCAN", AtLeast(3), "Iterates over the members", |call| {
        scan::members(call, Kind::Sorted).boxed()
    }),
    Command::write(
        "ZINTERSTORE",
        AtLeast(4),
        "Stores the members that all sorted sets have",
        |call| store(call, SetOp::Intersection).boxed(),
    )
    .keys(KeySpec::DestinationAndCounted),
    Command::write(
        "ZUNIONSTORE",
        AtLeast(4),
        "Stores the members that any sorted set has",
        |call| store(call, SetOp::Union).boxed(),
    )
    .keys(KeySpec::DestinationAndCounted),
];

/// A member and its score.
pub(super) type ScoredMember = (Bytes, f64);

/// Sorts members by score, then by name.
pub(super) fn sort_by_score(members: &mut [Member]) {
    let score = |text: &Bytes| parse_score(text).unwrap_or_default();
    members.sort_by(|a, b| score(&a.1).total_cmp(&score(&b.1)).then_with(|| a.0.cmp(&b.0)));
}

/// Reads the members that `range` selects.
async fn read_range(
    call: Call<'_>,
    name: &Bytes,
    range: Range,
) -> Result<Vec<ScoredMember>, Failure> {
    let Some(key) = call.key_to_read(name)? else { return Ok(Vec::new()) };
    let (score_range, positions) = range.to_query();
    let members = call.db.range_by_score(&key, &score_range, positions).await?.into_iter();
    Ok(members.map(|(score, name)| (name, score.get())).collect())
}

/// Reads all members of a sorted set. For a plain set, every score is 1.
pub(super) async fn read_with_scores(
    call: Call<'_>,
    name: &Bytes,
) -> Result<Vec<ScoredMember>, Failure> {
    match call.document(name, Kind::Set).await {
        Err(Failure::WrongType) => read_range(call, name, Range::first(-1, Ascending)).await,
        set => Ok(members::from_document(set?).into_iter().map(|(name, _)| (name, 1.0)).collect()),
    }
}

fn score_of(document: Option<&Document>, name: &Bytes) -> Option<f64> {
    parse_score(&members::value_of(document, name)?)
}

fn score_reply(text: Option<Bytes>) -> Reply {
    text.and_then(|text| parse_score(&text)).map_or(Reply::Null, Reply::Score)
}

fn format_score(score: f64) -> Bytes {
    types::format_score(score).into()
}

fn pairs(members: Vec<ScoredMember>) -> Vec<(Reply, Reply)> {
    members.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Score(score))).collect()
}

async fn set_scores(
    call: Call<'_>,
    scores: impl IntoIterator<Item = ScoredMember>,
) -> Result<UpdateOutcome, Failure> {
    let to_update =
        |(name, score)| (name, Some(Update::Set(Document::Register(format_score(score)))));
    call.update(call.arg(1), &Update::Scores(scores.into_iter().map(to_update).collect())).await
}

async fn remove(call: Call<'_>, names: impl IntoIterator<Item = Bytes>) -> CommandResult {
    let update = Update::Scores(names.into_iter().map(|name| (name, None)).collect());
    Ok(members::count_removed(&call.update(call.arg(1), &update).await?))
}

/// The options of `ZADD`.
#[derive(Clone, Copy)]
struct AddOptions<'a>(&'a [Bytes]);

/// The result of `ZADD`.
#[derive(Default)]
struct AddOutcome {
    scores: BTreeMap<Bytes, f64>,
    added_count: usize,
    changed_count: usize,
}

impl AddOptions<'_> {
    const CONDITIONS: [&'static str; 4] = ["NX", "XX", "GT", "LT"];

    fn has(self, option: &str) -> bool {
        self.0.iter().any(|arg| is_option(arg, option))
    }

    fn condition(self) -> Option<&'static str> {
        Self::CONDITIONS.into_iter().find(|option| self.has(option))
    }

    fn check(self, member_count: usize) -> Result<(), Failure> {
        let exclusive_count =
            ["NX", "GT", "LT"].into_iter().filter(|option| self.has(option)).count();
        Err(Failure::err(if self.has("NX") && self.has("XX") {
            "XX and NX options at the same time are not compatible"
        } else if exclusive_count > 1 {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if self.has("INCR") && member_count > 1 {
            "INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        }))
    }

    fn allow(self, old: Option<f64>, new: f64) -> bool {
        let Some(old) = old else { return !self.has("XX") };
        !(self.has("NX") || self.has("GT") && new <= old || self.has("LT") && new >= old)
    }

    /// Applies the members in order, so that a repeated member sees its earlier score.
    fn apply(self, members: &[ScoredMember], before: Option<&Document>) -> AddOutcome {
        let mut outcome = AddOutcome::default();
        for (name, new) in members {
            let old = outcome.scores.get(name).copied().or_else(|| score_of(before, name));
            if self.allow(old, *new) {
                outcome.scores.insert(name.clone(), *new);
                outcome.added_count += usize::from(old.is_none());
                outcome.changed_count +=
                    usize::from(old.is_some_and(|old| old.total_cmp(new).is_ne()));
            }
        }
        outcome
    }
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member …`.
async fn zadd(call: Call<'_>) -> CommandResult {
    let is_flag = |arg: &&Bytes| {
        AddOptions::CONDITIONS.iter().chain(&["CH", "INCR"]).any(|option| is_option(arg, option))
    };
    let (options, pairs) =
        call.args_from(2).split_at(call.args_from(2).iter().take_while(is_flag).count());
    // Deduplicate the options, since each member is checked against all of them.
    let mut options: Vec<Bytes> =
        options.iter().map(|arg| arg.to_ascii_uppercase().into()).collect();
    options.sort_unstable();
    options.dedup();
    let (options, (pairs @ [_, ..], [])) = (AddOptions(&options), pairs.as_chunks()) else {
        return Err(Failure::Syntax);
    };
    options.check(pairs.len())?;
    let parse_pair = |[text, name]: &[Bytes; 2]| Some((name.clone(), parse_score(text)?));
    let members: Vec<ScoredMember> =
        pairs.iter().map(parse_pair).collect::<Option<_>>().ok_or(Failure::NotAFloat)?;
    if let Some(option) = options.condition().filter(|_| !call.is_strong()) {
        return Err(Failure::err(format!("ZADD {option} {REQUIRES_STRONG}")));
    }
    if let ([(name, delta)], true) = (&members[..], options.has("INCR")) {
        return increment(call, options, name, *delta).await;
    }
    let current = match options.condition() {
        Some(_) => call.document(call.arg(1), Kind::Sorted).await?,
        None => None,
    };
    let outcome = set_scores(call, options.apply(&members, current.as_ref()).scores).await?;
    let counts = options.apply(&members, current.or(outcome.before).as_ref());
    Ok(Reply::count(counts.added_count + if options.has("CH") { counts.changed_count } else { 0 }))
}

/// `ZINCRBY key increment member`.
async fn zincrby(call: Call<'_>) -> CommandResult {
    increment(
        call,
        AddOptions(&[]),
        call.arg(3),
        parse_score(call.arg(2)).ok_or(Failure::NotAFloat)?,
    )
    .await
}

/// Adds `delta` to a member's score. Strong keys use floating-point addition, as Redis does. Other keys use
/// decimals, because mergeable increments must give the same sum in any order.
async fn increment(
    call: Call<'_>,
    options: AddOptions<'_>,
    name: &Bytes,
    delta: f64,
) -> CommandResult {
    if call.is_strong() || delta == 0.0 {
        let document = call.members(call.arg(1), Kind::Sorted, std::slice::from_ref(name)).await?;
        let old = score_of(document.as_ref(), name);
        let new = old.unwrap_or_default() + delta;
        if !options.allow(old, new) {
            return Ok(Reply::Null);
        }
        if new.is_nan() {
            return Err(Failure::err("resulting score is not a number (NaN)"));
        }
        if call.is_strong() {
            set_scores(call, [(name.clone(), new)]).await?;
        }
        if call.is_strong() || old.is_some() {
            return Ok(Reply::Score(new));
        }
    }
    let add = Update::add(Amount::parse(&format_score(delta)).ok_or(Failure::Overflow)?);
    match call.update(call.arg(1), &Update::Scores([(name.clone(), Some(add))].into())).await {
        Err(Failure::NotAnInteger) => Err(Failure::err(
            "only a score below 2^63 can be incremented: set the new one with ZADD",
        )),
        outcome => Ok(score_reply(members::value_of(outcome?.after.as_ref(), name))),
    }
}

/// `ZREM key member …`.
async fn zrem(call: Call<'_>) -> CommandResult {
    remove(call, call.args_from(2).to_vec()).await
}

/// `ZREMRANGEBYRANK` and `ZREMRANGEBYSCORE key start stop`.
async fn zremrange(call: Call<'_>, by: RangeBy) -> CommandResult {
    let (scores, positions) = Range::parse(call.args_from(2), Some((by, Ascending)))?.to_query();
    let positions = if matches!(by, RangeBy::Score) { Positions::ALL } else { positions };
    Ok(Reply::count(call.db.trim(&call.key()?, &scores, positions).await?))
}

/// `ZPOPMIN` and `ZPOPMAX key [count]`.
async fn zpop(call: Call<'_>, order: Order) -> CommandResult {
    let count = members::pop_count(call)?;
    let popped = read_range(call, call.arg(1), Range::first(count.unwrap_or(1), order)).await?;
    let names: Vec<Bytes> = popped.iter().map(|(name, _)| name.clone()).collect();
    remove(call, names).await?;
    Ok(match count {
        Some(_) => Reply::Pairs(pairs(popped)),
        None => Reply::Array(pairs(popped).into_iter().flat_map(<[_; 2]>::from).collect()),
    })
}

/// `ZCOUNT key min max`.
async fn zcount(call: Call<'_>) -> CommandResult {
    let range = Range::parse(call.args_from(2), Some((RangeBy::Score, Ascending)))?;
    let Some(key) = call.key_to_read(call.arg(1))? else { return Ok(Reply::count(0)) };
    Ok(Reply::count(call.db.count_by_score(&key, &range.to_query().0).await?))
}

/// `ZSCORE key member`.
async fn zscore(call: Call<'_>) -> CommandResult {
    members::read_one(call, Kind::Sorted).await.map(score_reply)
}

/// `ZMSCORE key member …`.
async fn zmscore(call: Call<'_>) -> CommandResult {
    Ok(Reply::Array(
        members::read_requested(call, Kind::Sorted).await?.into_iter().map(score_reply).collect(),
    ))
}

/// `ZRANK` and `ZREVRANK key member [WITHSCORE]`.
async fn zrank(call: Call<'_>, order: Order) -> CommandResult {
    let with_score = match call.args_from(3) {
        [] => false,
        [option] if is_option(option, "WITHSCORE") => true,
        [_] => return Err(Failure::Syntax),
        _ => return Err(Failure::wrong_arity(&String::from_utf8_lossy(call.arg(0)))),
    };
    let rank = match call.key_to_read(call.arg(1))? {
        Some(key) => call.db.rank(&key, call.arg(2), order == Descending).await?,
        None => None,
    };
    Ok(match (rank, with_score) {
        (Some((position, score)), true) => {
            Reply::Array(vec![Reply::count(position), Reply::Score(score.get())])
        }
        (Some((position, _)), false) => Reply::count(position),
        (None, true) => Reply::NullArray,
        (None, false) => Reply::Null,
    })
}

/// `ZRANGE key start stop [BYSCORE] [REV] [LIMIT offset count] [WITHSCORES]` and its older variants.
async fn zrange(call: Call<'_>, variant: Option<(RangeBy, Order)>) -> CommandResult {
    let range = Range::parse(call.args_from(2), variant)?;
    let members = read_range(call, call.arg(1), range).await?;
    if range.with_scores {
        return Ok(Reply::Pairs(pairs(members)));
    }
    Ok(Reply::Array(members.into_iter().map(|(name, _)| Reply::Bulk(name)).collect()))
}

/// How to combine several sorted sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOp {
    Intersection,
    Union,
}

/// Parses `[WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]` for `key_count` keys.
fn parse_weights_and_aggregate(
    mut args: &[Bytes],
    key_count: usize,
) -> Result<(Vec<f64>, Aggregate), Failure> {
    let mut weights = vec![1.0; key_count];
    let mut aggregate = Aggregate::Sum;
    while let Some((arg, rest)) = args.split_first() {
        let values;
        (values, args) = rest
            .split_at_checked(if is_option(arg, "WEIGHTS") { key_count } else { 1 })
            .ok_or(Failure::Syntax)?;
        if is_option(arg, "WEIGHTS") {
            let parsed = values.iter().map(|text| parse_score(text)).collect::<Option<_>>();
            weights = parsed.ok_or_else(|| Failure::err("weight value is not a float"))?;
            continue;
        }
        aggregate = match (&arg.to_ascii_uppercase()[..], &values[0].to_ascii_uppercase()[..]) {
            (b"AGGREGATE", b"SUM") => Aggregate::Sum,
            (b"AGGREGATE", b"MIN") => Aggregate::Min,
            (b"AGGREGATE", b"MAX") => Aggregate::Max,
            _ => return Err(Failure::Syntax),
        };
    }
    Ok((weights, aggregate))
}

/// `ZINTERSTORE` and `ZUNIONSTORE destination count key …`. Keys are read one at a time, so these commands
/// are not atomic.
async fn store(call: Call<'_>, op: SetOp) -> CommandResult {
    let (names, _) = split_sources(call)?;
    members::store(call, names, move |call| combine(call, op).boxed()).await
}

/// Returns the keys that a store reads, and its options.
fn split_sources(call: Call<'_>) -> Result<(&[Bytes], &[Bytes]), Failure> {
    let count = call
        .integer(2)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0);
    let parts = count.and_then(|count| call.args_from(3).split_at_checked(count));
    let (names, options) = parts.ok_or(Failure::Syntax)?;
    multi_key::check_sources(names)?;
    Ok((names, options))
}

/// A member's scores in the sources so far.
struct Totals {
    all: f64,
    /// Without the destination's own score.
    others: f64,
    set_count: usize,
}

async fn combine(call: Call<'_>, op: SetOp) -> Result<Combined, Failure> {
    let (names, options) = split_sources(call)?;
    let (weights, aggregate) = parse_weights_and_aggregate(options, names.len())?;
    let own_index = names.iter().position(|name| name == call.arg(1));
    let start = aggregate.start();
    let mut totals: BTreeMap<Bytes, Totals> = BTreeMap::new();
    let mut bytes = 0;
    let mut read = None;
    for (index, (name, weight)) in names.iter().zip(&weights).enumerate() {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        let source = read_with_scores(call.with_db(&db), name).await?;
        let is_own = own_index == Some(index);
        if is_own {
            call.reserve(source.iter().map(|(name, _)| MEMBER_BYTES + name.len()).sum()).await?;
            read = Some(to_scores(source.iter().cloned()));
        }
        for (member, score) in source {
            if !totals.contains_key(&member) {
                bytes += member.len();
                call.reserve(MEMBER_BYTES + member.len()).await?;
            }
            let total =
                totals.entry(member).or_insert(Totals { all: start, others: start, set_count: 0 });
            total.all = aggregate.apply(total.all, score, *weight);
            if !is_own {
                total.others = aggregate.apply(total.others, score, *weight);
            }
            total.set_count += 1;
        }
        if bytes > MAX_DOCUMENT_BYTES {
            return Err(Failure::err(format!(
                "the result has more than {MAX_DOCUMENT_BYTES} bytes: use ZSCAN"
            )));
        }
    }
    totals.retain(|_, total| op == SetOp::Union || total.set_count == names.len());
    let mut rescorings = Rescorings::new();
    if let Some((index, read)) = own_index.zip(read.as_ref()) {
        let weight = Score::new(weights[index]);
        for (name, total) in &totals {
            let others = Score::new(total.others);
            let is_new = !read.contains_key(name);
            rescorings.insert(name.clone(), Rescoring { aggregate, weight, others, is_new });
        }
    }
    let result = to_scores(totals.into_iter().map(|(name, total)| (name, total.all)));
    Ok(Combined { result: Document::Sorted(result), read: read.map(Document::Sorted), rescorings })
}

fn to_scores(members: impl Iterator<Item = ScoredMember>) -> BTreeMap<Bytes, Bytes> {
    members.map(|(name, score)| (name, format_score(score))).collect()
}
