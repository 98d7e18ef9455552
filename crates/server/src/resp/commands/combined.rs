//! Commands on several sets, sorted sets or HyperLogLogs. They read and write one key after the other, so they are not atomic.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use stator_core::object::Sketch;
use stator_core::types::{Document, Kind, Update, score};

use super::super::batch::UnderWay;
use super::super::call::Call;
use super::super::failure::Failure;
use super::super::reply::Reply;
use super::super::request::integer;
use super::super::table::Command;
use super::members::{estimate, whole};
use super::sorted::{Scored, ranked, text_of};
use crate::typed::MOST_BYTES;

async fn read(call: &Call, name: &Bytes, kind: Kind) -> Result<Option<Document>, Failure> {
    match call.key_to_find(name.clone())? {
        Some(key) => whole(call, key, kind).await,
        None => Ok(None),
    }
}

/// `SINTER`, `SUNION` and `SDIFF key …`, and the same with `STORE` and a destination.
pub(crate) fn sets(call: Call) -> UnderWay {
    Box::pin(async move {
        let name = Command::of(&call.arguments)?.name;
        let stores = name.ends_with("STORE");
        let mut result: Option<BTreeSet<Bytes>> = None;
        for key in call.arguments.iter().skip(1 + usize::from(stores)) {
            let next = if let Some(Document::Set(it)) = read(&call, key, Kind::Set).await? {
                it
            } else {
                BTreeSet::new()
            };
            let so_far = match result {
                None => next,
                Some(so_far) if name.starts_with("SINTER") => &so_far & &next,
                Some(so_far) if name.starts_with("SUNION") => &so_far | &next,
                Some(so_far) => &so_far - &next,
            };
            if so_far.iter().map(Bytes::len).sum::<usize>() > MOST_BYTES {
                return Err(Failure::err(format!(
                    "the result has more than {MOST_BYTES} bytes: use SSCAN"
                )));
            }
            result = Some(so_far);
        }
        let result = result.unwrap_or_default();
        if !stores {
            return call.held(Reply::Set(result.into_iter().map(Reply::Bulk).collect())).await;
        }
        let count = Reply::count(result.len());
        call.update(call.key(call.argument(1))?, &Update::Set(Document::Set(result))).await?;
        Ok(count)
    })
}

/// `SMOVE source destination member`. The member is inserted first, so that a failure loses nothing.
pub(crate) fn smove(call: Call) -> UnderWay {
    Box::pin(async move {
        let (from, to, member) = (call.argument(1), call.argument(2), call.argument(3));
        let ask = |key: &Bytes| {
            let arguments = [Bytes::from_static(b"SISMEMBER"), key.clone(), member.clone()].into();
            super::members::run(Call { arguments, ..call.clone() })
        };
        if !matches!(ask(&from).await?, Reply::Integer(1)) {
            return Ok(Reply::Integer(0));
        }
        if from != to {
            let change = |is_inserted| Update::Members([(member.clone(), is_inserted)].into());
            call.update(call.key(to)?, &change(true)).await?;
            let removed = call.update(call.key(from)?, &change(false)).await;
            removed.map_err(|it| {
                Failure::indeterminate(format!("the member may be in both sets: {}", it.detail()))
            })?;
        }
        Ok(Reply::Integer(1))
    })
}

/// The members of a sorted set in their order, or those of a set with the score 1.
pub(super) async fn scored(call: &Call, name: &Bytes) -> Result<Vec<Scored>, Failure> {
    match read(call, name, Kind::Set).await {
        Ok(Some(Document::Set(members))) => Ok(members.into_iter().map(|it| (it, 1.0)).collect()),
        Ok(_) => Ok(Vec::new()),
        Err(failure) if failure == Failure::wrong_type() => {
            Ok(ranked(read(call, name, Kind::Sorted).await?.as_ref()))
        }
        Err(failure) => Err(failure),
    }
}

type Aggregate = fn(f64, f64) -> f64;

/// `[WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]` for so many keys.
fn weighing(mut words: &[Bytes], keys: usize) -> Result<(Vec<f64>, Aggregate), Failure> {
    let (mut weights, mut aggregate): (_, Aggregate) = (vec![1.0; keys], |a, b| a + b);
    while let Some((word, rest)) = words.split_first() {
        let is_weights = word.eq_ignore_ascii_case(b"WEIGHTS");
        let values;
        (values, words) =
            rest.split_at_checked(if is_weights { keys } else { 1 }).ok_or_else(Failure::syntax)?;
        if is_weights {
            let given = values.iter().map(|it| score(it)).collect::<Option<_>>();
            weights = given.ok_or_else(|| Failure::err("weight value is not a float"))?;
            continue;
        }
        aggregate = match (&word.to_ascii_uppercase()[..], &values[0].to_ascii_uppercase()[..]) {
            (b"AGGREGATE", b"SUM") => |a, b| a + b,
            (b"AGGREGATE", b"MIN") => f64::min,
            (b"AGGREGATE", b"MAX") => f64::max,
            _ => return Err(Failure::syntax()),
        };
    }
    Ok((weights, aggregate))
}

/// `ZINTERSTORE` and `ZUNIONSTORE destination count key …`.
pub(crate) fn sorted_sets(call: Call) -> UnderWay {
    Box::pin(async move {
        let is_union = Command::of(&call.arguments)?.name == "ZUNIONSTORE";
        let count =
            integer(&call.argument(2)).and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0);
        let (keys, options) = count
            .and_then(|it| call.arguments[3..].split_at_checked(it))
            .ok_or_else(Failure::syntax)?;
        let (weights, aggregate) = weighing(options, keys.len())?;
        // As in Redis, infinities that cancel each other give 0.
        let defined = |score: f64| if score.is_nan() { 0.0 } else { score };
        let mut all: BTreeMap<Bytes, (f64, usize)> = BTreeMap::new();
        for (key, weight) in keys.iter().zip(weights) {
            for (name, score) in scored(&call, key).await? {
                let score = defined(score * weight);
                all.entry(name)
                    .and_modify(|it| *it = (defined(aggregate(it.0, score)), it.1 + 1))
                    .or_insert((score, 1));
            }
            if all.keys().map(Bytes::len).sum::<usize>() > MOST_BYTES {
                return Err(Failure::err(format!(
                    "the result has more than {MOST_BYTES} bytes: use ZSCAN"
                )));
            }
        }
        all.retain(|_, (_, found)| is_union || *found == keys.len());
        let count = Reply::count(all.len());
        let result = Document::Sorted(
            all.into_iter().map(|(name, (score, _))| (name, text_of(score))).collect(),
        );
        call.update(call.key(call.argument(1))?, &Update::Set(result)).await?;
        Ok(count)
    })
}

async fn union(call: &Call, keys: &[Bytes]) -> Result<Sketch, Failure> {
    let mut all = Sketch::default();
    for key in keys {
        if let Some(Document::Distinct(sketch)) = read(call, key, Kind::Distinct).await? {
            all = all.union(&sketch);
        }
    }
    Ok(all)
}

/// `PFCOUNT key …`.
pub(crate) fn pfcount(call: Call) -> UnderWay {
    Box::pin(async move {
        let all = union(&call, call.arguments.get(1..).unwrap_or_default()).await?;
        Ok(estimate(Some(&Document::Distinct(all))))
    })
}

/// `PFMERGE destination source …`.
pub(crate) fn pfmerge(call: Call) -> UnderWay {
    Box::pin(async move {
        let all = union(&call, call.arguments.get(2..).unwrap_or_default()).await?;
        call.update(call.key(call.argument(1))?, &Update::Observe(all)).await?;
        Ok(Reply::OK)
    })
}
