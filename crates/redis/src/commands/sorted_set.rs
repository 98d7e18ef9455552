//! Commands on sorted sets. A command that needs their order reads the members from one end of its range on.

mod range;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::object::Amount;
use stator_core::types::{Document, Kind, Update, parse_score};
use stator_db::{MAX_DOCUMENT_BYTES, MEMBER_BYTES, Updated};

use self::range::Order::{Ascending, Descending};
use self::range::{By, Order, Range};
use super::members::{self, Member};
use super::scan;
use crate::Arity::{AtLeast, Exactly};
use crate::call::{Call, is};
use crate::command::CONDITIONAL;
use crate::{Answer, Command, Failure, Keys, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("ZADD", AtLeast(4), "Sets scores", |call| zadd(call).boxed()),
    Command::write("ZINCRBY", Exactly(4), "Adds to a score", |call| zincrby(call).boxed()),
    Command::write("ZREM", AtLeast(3), "Removes members", |call| zrem(call).boxed()),
    Command::write("ZREMRANGEBYRANK", Exactly(4), "Removes members by rank", |call| {
        zremrange(call, By::Rank).boxed()
    }),
    Command::write("ZREMRANGEBYSCORE", Exactly(4), "Removes members by score", |call| {
        zremrange(call, By::Score).boxed()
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
    Command::read("ZRANK", Exactly(3), "Returns a rank", |call| zrank(call, Ascending).boxed()),
    Command::read("ZREVRANK", Exactly(3), "Returns a rank from the top", |call| {
        zrank(call, Descending).boxed()
    }),
    Command::read("ZRANGE", AtLeast(4), "Returns a range of members", |call| {
        zrange(call, None).boxed()
    }),
    Command::read("ZREVRANGE", AtLeast(4), "Returns members from the top", |call| {
        zrange(call, Some((By::Rank, Descending))).boxed()
    }),
    Command::read("ZRANGEBYSCORE", AtLeast(4), "Returns members by score", |call| {
        zrange(call, Some((By::Score, Ascending))).boxed()
    }),
    Command::read("ZREVRANGEBYSCORE", AtLeast(4), "The same from the top", |call| {
        zrange(call, Some((By::Score, Descending))).boxed()
    }),
    Command::read("ZSCAN", AtLeast(3), "Iterates over the members", |call| {
        scan::members(call, Kind::Sorted).boxed()
    }),
    Command::write(
        "ZINTERSTORE",
        AtLeast(4),
        "Stores the members that all sorted sets have",
        |call| store(call, Keep::InAll).boxed(),
    )
    .keys(Keys::Stored),
    Command::write(
        "ZUNIONSTORE",
        AtLeast(4),
        "Stores the members that any sorted set has",
        |call| store(call, Keep::InAny).boxed(),
    )
    .keys(Keys::Stored),
];

/// Among how many members `ZRANK` looks first.
const TOP_RANKS: i64 = 1000;

/// A member and its score.
pub(super) type Scored = (Bytes, f64);

/// Orders members by their scores, and those with the same score by their names.
pub(super) fn rank(members: &mut [Member]) {
    let score = |text: &Bytes| parse_score(text).unwrap_or_default();
    members.sort_by(|one, other| {
        score(&one.1).total_cmp(&score(&other.1)).then_with(|| one.0.cmp(&other.0))
    });
}

/// The members of a key that a range selects.
async fn ranked(call: Call<'_>, name: &Bytes, range: Range) -> Result<Vec<Scored>, Failure> {
    let Some(key) = call.key_to_read(name)? else { return Ok(Vec::new()) };
    let (needed, limit) = range.needed();
    let members = call.db.ranked(&key, &needed, limit).await?.into_iter();
    let mut members: Vec<Scored> = members.map(|(score, name)| (name, score.get())).collect();
    if needed.is_descending {
        members.reverse();
    }
    Ok(range.select(members))
}

/// All members of a sorted set, or those of a set with the score 1.
pub(super) async fn scored(call: Call<'_>, name: &Bytes) -> Result<Vec<Scored>, Failure> {
    match call.document(name, Kind::Set).await {
        Err(Failure::WrongType) => ranked(call, name, Range::first(-1, Ascending)).await,
        set => Ok(members::all(set?).into_iter().map(|(name, _)| (name, 1.0)).collect()),
    }
}

fn score_of(document: Option<&Document>, name: &Bytes) -> Option<f64> {
    parse_score(&members::value_of(document, name)?)
}

fn score_reply(text: Option<Bytes>) -> Reply {
    text.and_then(|text| parse_score(&text)).map_or(Reply::Null, Reply::Score)
}

fn text_of(score: f64) -> Bytes {
    Reply::score_text(score).into()
}

fn pairs(members: Vec<Scored>) -> Vec<(Reply, Reply)> {
    members.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Score(score))).collect()
}

async fn set_scores(
    call: Call<'_>,
    scores: impl IntoIterator<Item = Scored>,
) -> Result<Updated, Failure> {
    let set = |(name, score)| (name, Some(Update::Set(Document::Register(text_of(score)))));
    call.update(call.arg(1), &Update::Scores(scores.into_iter().map(set).collect())).await
}

async fn remove(call: Call<'_>, names: impl IntoIterator<Item = Bytes>) -> Answer {
    let update = Update::Scores(names.into_iter().map(|name| (name, None)).collect());
    Ok(members::count_removed(&call.update(call.arg(1), &update).await?))
}

/// The options of `ZADD`.
#[derive(Clone, Copy)]
struct AddOptions<'a>(&'a [Bytes]);

/// The result of `ZADD`.
#[derive(Default)]
struct Added {
    scores: BTreeMap<Bytes, f64>,
    new: usize,
    changed: usize,
}

impl AddOptions<'_> {
    const CONDITIONS: [&'static str; 4] = ["NX", "XX", "GT", "LT"];

    fn has(self, option: &str) -> bool {
        self.0.iter().any(|word| is(word, option))
    }

    fn condition(self) -> Option<&'static str> {
        Self::CONDITIONS.into_iter().find(|option| self.has(option))
    }

    fn check(self, members: usize) -> Result<(), Failure> {
        let rivals = ["NX", "GT", "LT"].into_iter().filter(|option| self.has(option)).count();
        Err(Failure::err(if self.has("NX") && self.has("XX") {
            "XX and NX options at the same time are not compatible"
        } else if rivals > 1 {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if self.has("INCR") && members > 1 {
            "INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        }))
    }

    fn allow(self, old: Option<f64>, new: f64) -> bool {
        let Some(old) = old else { return !self.has("XX") };
        !(self.has("NX") || self.has("GT") && new <= old || self.has("LT") && new >= old)
    }

    /// Applies the members in order, so that a repeated one meets its earlier score.
    fn apply(self, members: &[Scored], before: Option<&Document>) -> Added {
        let mut added = Added::default();
        for (name, new) in members {
            let old = added.scores.get(name).copied().or_else(|| score_of(before, name));
            if self.allow(old, *new) {
                added.scores.insert(name.clone(), *new);
                added.new += usize::from(old.is_none());
                added.changed += usize::from(old.is_some_and(|old| old.total_cmp(new).is_ne()));
            }
        }
        added
    }
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member …`.
async fn zadd(call: Call<'_>) -> Answer {
    let is_option = |word: &&Bytes| {
        AddOptions::CONDITIONS.iter().chain(&["CH", "INCR"]).any(|option| is(word, option))
    };
    let (options, pairs) = call.rest(2).split_at(call.rest(2).iter().take_while(is_option).count());
    // Each member is checked against all options, so repeated ones are dropped.
    let mut options: Vec<Bytes> =
        options.iter().map(|word| word.to_ascii_uppercase().into()).collect();
    options.sort_unstable();
    options.dedup();
    let (options, (pairs @ [_, ..], [])) = (AddOptions(&options), pairs.as_chunks()) else {
        return Err(Failure::Syntax);
    };
    options.check(pairs.len())?;
    let scored = |[text, name]: &[Bytes; 2]| Some((name.clone(), parse_score(text)?));
    let members: Vec<Scored> =
        pairs.iter().map(scored).collect::<Option<_>>().ok_or(Failure::NotAFloat)?;
    if let Some(option) = options.condition().filter(|_| !call.is_strong()) {
        return Err(Failure::err(format!("ZADD {option} {CONDITIONAL}")));
    }
    if let ([(name, by)], true) = (&members[..], options.has("INCR")) {
        return increment(call, options, name, *by).await;
    }
    let current = match options.condition() {
        Some(_) => call.document(call.arg(1), Kind::Sorted).await?,
        None => None,
    };
    let updated = set_scores(call, options.apply(&members, current.as_ref()).scores).await?;
    let added = options.apply(&members, current.or(updated.before).as_ref());
    Ok(Reply::count(added.new + if options.has("CH") { added.changed } else { 0 }))
}

/// `ZINCRBY key increment member`.
async fn zincrby(call: Call<'_>) -> Answer {
    increment(
        call,
        AddOptions(&[]),
        call.arg(3),
        parse_score(call.arg(2)).ok_or(Failure::NotAFloat)?,
    )
    .await
}

/// A strong key adds doubles, as Redis does. Increments that merge must add up in any order, so they are decimal fractions.
async fn increment(call: Call<'_>, options: AddOptions<'_>, name: &Bytes, by: f64) -> Answer {
    if call.is_strong() || by == 0.0 {
        let found = call.members(call.arg(1), Kind::Sorted, std::slice::from_ref(name)).await?;
        let old = score_of(found.as_ref(), name);
        let new = old.unwrap_or_default() + by;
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
    let add = Update::add(Amount::parse(&text_of(by)).ok_or(Failure::Overflow)?);
    match call.update(call.arg(1), &Update::Scores([(name.clone(), Some(add))].into())).await {
        Err(Failure::NotAnInteger) => Err(Failure::err(
            "only a score below 2^63 can be incremented: set the new one with ZADD",
        )),
        updated => Ok(score_reply(members::value_of(updated?.after.as_ref(), name))),
    }
}

/// `ZREM key member …`.
async fn zrem(call: Call<'_>) -> Answer {
    remove(call, call.rest(2).to_vec()).await
}

/// `ZREMRANGEBYRANK` and `ZREMRANGEBYSCORE key start stop`.
async fn zremrange(call: Call<'_>, by: By) -> Answer {
    let selected =
        ranked(call, call.arg(1), Range::parse(call.rest(2), Some((by, Ascending)))?).await?;
    let names: Vec<Bytes> = selected.into_iter().map(|(name, _)| name).collect();
    remove(call, names).await
}

/// `ZPOPMIN` and `ZPOPMAX key [count]`.
async fn zpop(call: Call<'_>, order: Order) -> Answer {
    let count = members::pop_count(call)?;
    let popped = ranked(call, call.arg(1), Range::first(count.unwrap_or(1), order)).await?;
    let names: Vec<Bytes> = popped.iter().map(|(name, _)| name.clone()).collect();
    remove(call, names).await?;
    Ok(match count {
        Some(_) => Reply::Pairs(pairs(popped)),
        None => Reply::Array(pairs(popped).into_iter().flat_map(<[_; 2]>::from).collect()),
    })
}

/// `ZCOUNT key min max`.
async fn zcount(call: Call<'_>) -> Answer {
    let range = Range::parse(call.rest(2), Some((By::Score, Ascending)))?;
    Ok(Reply::count(ranked(call, call.arg(1), range).await?.len()))
}

/// `ZSCORE key member`.
async fn zscore(call: Call<'_>) -> Answer {
    members::read_one(call, Kind::Sorted).await.map(score_reply)
}

/// `ZMSCORE key member …`.
async fn zmscore(call: Call<'_>) -> Answer {
    Ok(Reply::Array(
        members::read_named(call, Kind::Sorted).await?.into_iter().map(score_reply).collect(),
    ))
}

/// `ZRANK` and `ZREVRANK key member`.
async fn zrank(call: Call<'_>, order: Order) -> Answer {
    // The top of a large set is found without reading the rest.
    for count in [TOP_RANKS, -1] {
        let members = ranked(call, call.arg(1), Range::first(count, order)).await?;
        let rank = members.iter().position(|(name, _)| name == call.arg(2));
        if rank.is_some() || members.len() < TOP_RANKS as usize {
            return Ok(rank.map_or(Reply::Null, Reply::count));
        }
    }
    Ok(Reply::Null)
}

/// `ZRANGE key start stop [BYSCORE] [REV] [LIMIT offset count] [WITHSCORES]`, and the older commands for each form.
async fn zrange(call: Call<'_>, form: Option<(By, Order)>) -> Answer {
    let range = Range::parse(call.rest(2), form)?;
    let selected = ranked(call, call.arg(1), range).await?;
    if range.has_scores {
        return Ok(Reply::Pairs(pairs(selected)));
    }
    Ok(Reply::Array(selected.into_iter().map(|(name, _)| Reply::Bulk(name)).collect()))
}

/// Which members of several sets are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    InAll,
    InAny,
}

type Aggregate = fn(f64, f64) -> f64;

/// Parses `[WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]` for so many keys.
fn weights(mut words: &[Bytes], keys: usize) -> Result<(Vec<f64>, Aggregate), Failure> {
    let (mut weights, mut aggregate): (_, Aggregate) = (vec![1.0; keys], |a, b| a + b);
    while let Some((word, rest)) = words.split_first() {
        let values;
        (values, words) = rest
            .split_at_checked(if is(word, "WEIGHTS") { keys } else { 1 })
            .ok_or(Failure::Syntax)?;
        if is(word, "WEIGHTS") {
            let given = values.iter().map(|text| parse_score(text)).collect::<Option<_>>();
            weights = given.ok_or_else(|| Failure::err("weight value is not a float"))?;
            continue;
        }
        aggregate = match (&word.to_ascii_uppercase()[..], &values[0].to_ascii_uppercase()[..]) {
            (b"AGGREGATE", b"SUM") => |a, b| a + b,
            (b"AGGREGATE", b"MIN") => f64::min,
            (b"AGGREGATE", b"MAX") => f64::max,
            _ => return Err(Failure::Syntax),
        };
    }
    Ok((weights, aggregate))
}

/// `ZINTERSTORE` and `ZUNIONSTORE destination count key …`. They read one key after the other, so they are not atomic.
async fn store(call: Call<'_>, keep: Keep) -> Answer {
    let count = call
        .integer(2)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0);
    let (names, options) =
        count.and_then(|count| call.rest(3).split_at_checked(count)).ok_or(Failure::Syntax)?;
    let (weights, aggregate) = weights(options, names.len())?;
    // As in Redis, infinities that cancel each other give 0.
    let defined = |score: f64| if score.is_nan() { 0.0 } else { score };
    let mut all: BTreeMap<Bytes, (f64, usize)> = BTreeMap::new();
    let mut bytes = 0;
    for (name, weight) in names.iter().zip(weights) {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        for (member, score) in scored(call.with_db(&db), name).await? {
            if !all.contains_key(&member) {
                bytes += member.len();
                call.reserve(MEMBER_BYTES + member.len()).await?;
            }
            let score = defined(score * weight);
            all.entry(member)
                .and_modify(|(total, sets)| {
                    (*total, *sets) = (defined(aggregate(*total, score)), *sets + 1);
                })
                .or_insert((score, 1));
        }
        if bytes > MAX_DOCUMENT_BYTES {
            return Err(Failure::err(format!(
                "the result has more than {MAX_DOCUMENT_BYTES} bytes: use ZSCAN"
            )));
        }
    }
    all.retain(|_, (_, sets)| keep == Keep::InAny || *sets == names.len());
    let count = Reply::count(all.len());
    let result = Document::Sorted(
        all.into_iter().map(|(name, (score, _))| (name, text_of(score))).collect(),
    );
    call.update(call.arg(1), &Update::Set(result)).await.map(|_| count)
}
