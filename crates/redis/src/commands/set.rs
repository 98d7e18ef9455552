//! Commands on sets. Multi-key commands access one key at a time, so they are not atomic.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::types::{Document, Kind, Update};
use stator_db::{MAX_DOCUMENT_BYTES, MEMBER_BYTES, Rescorings, UpdateOutcome};

use super::members::{self, Combined};
use super::multi_key;
use super::scan;
use crate::Arity::{AtLeast, Exactly};
use crate::call::{Call, is_option, parse_integer};
use crate::{Command, CommandResult, Failure, KeySpec, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("SADD", AtLeast(3), "Inserts members", |call| sadd(call).boxed()),
    Command::write("SREM", AtLeast(3), "Removes members", |call| srem(call).boxed()),
    Command::write("SPOP", AtLeast(2), "Removes members at random", |call| spop(call).boxed())
        .strong_only(),
    Command::write("SMOVE", Exactly(4), "Moves a member", |call| smove(call).boxed())
        .keys(KeySpec::Two),
    Command::read("SMEMBERS", Exactly(2), "Returns all members", |call| smembers(call).boxed()),
    Command::read("SISMEMBER", Exactly(3), "Checks whether a member exists", |call| {
        sismember(call).boxed()
    }),
    Command::read("SMISMEMBER", AtLeast(3), "Checks which members exist", |call| {
        smismember(call).boxed()
    }),
    Command::read("SCARD", Exactly(2), "Counts the members", |call| {
        members::count(call, Kind::Set).boxed()
    }),
    Command::read("SRANDMEMBER", AtLeast(2), "Returns members at random", |call| {
        srandmember(call).boxed()
    }),
    Command::read("SSCAN", AtLeast(3), "Iterates over the members", |call| {
        scan::members(call, Kind::Set).boxed()
    }),
    Command::read("SINTER", AtLeast(2), "Returns the members that all sets have", |call| {
        read_combined(call, INTERSECTION).boxed()
    })
    .keys(KeySpec::All),
    Command::read("SINTERCARD", AtLeast(3), "Counts the members that all sets have", |call| {
        sintercard(call).boxed()
    })
    .keys(KeySpec::Counted(1)),
    Command::read("SUNION", AtLeast(2), "Returns the members that any set has", |call| {
        read_combined(call, UNION).boxed()
    })
    .keys(KeySpec::All),
    Command::read("SDIFF", AtLeast(2), "Returns the members that only the first set has", |call| {
        read_combined(call, DIFFERENCE).boxed()
    })
    .keys(KeySpec::All),
    Command::write("SINTERSTORE", AtLeast(3), "Stores the members that all sets have", |call| {
        store(call, INTERSECTION).boxed()
    })
    .keys(KeySpec::All),
    Command::write("SUNIONSTORE", AtLeast(3), "Stores the members that any set has", |call| {
        store(call, UNION).boxed()
    })
    .keys(KeySpec::All),
    Command::write(
        "SDIFFSTORE",
        AtLeast(3),
        "Stores the members that only the first set has",
        |call| store(call, DIFFERENCE).boxed(),
    )
    .keys(KeySpec::All),
];

type Members = BTreeSet<Bytes>;
/// Folds the next set into the result.
type Combine = fn(&mut Members, Members);

const INTERSECTION: Combine = |result, next| result.retain(|member| next.contains(member));
const UNION: Combine = |result, next| result.extend(next);
const DIFFERENCE: Combine = |result, next| next.iter().for_each(|member| _ = result.remove(member));

async fn insert(call: Call<'_>, name: &Bytes, members: &[Bytes]) -> Result<UpdateOutcome, Failure> {
    call.update(
        name,
        &Update::Members(members.iter().map(|member| (member.clone(), true)).collect()),
    )
    .await
}

async fn remove(call: Call<'_>, name: &Bytes, members: &[Bytes]) -> Result<UpdateOutcome, Failure> {
    call.update(
        name,
        &Update::Members(members.iter().map(|member| (member.clone(), false)).collect()),
    )
    .await
}

/// `SADD key member …`.
async fn sadd(call: Call<'_>) -> CommandResult {
    Ok(members::count_added(&insert(call, call.arg(1), call.args_from(2)).await?))
}

/// `SREM key member …`.
async fn srem(call: Call<'_>) -> CommandResult {
    Ok(members::count_removed(&remove(call, call.arg(1), call.args_from(2)).await?))
}

/// `SPOP key [count]`.
async fn spop(call: Call<'_>) -> CommandResult {
    let count = members::pop_count(call)?;
    let sample = members::sample(call, Kind::Set, count.unwrap_or(1)).await?;
    let mut names: Vec<Bytes> = sample.into_iter().map(|(name, _)| name).collect();
    if !names.is_empty() {
        remove(call, call.arg(1), &names).await?;
    }
    Ok(match count {
        Some(_) => Reply::Set(names.into_iter().map(Reply::Bulk).collect()),
        None => Reply::bulk(names.pop()),
    })
}

/// `SMOVE source destination member`. The member is inserted first, so that a failure loses nothing.
async fn smove(call: Call<'_>) -> CommandResult {
    let (from, to, member) = (call.arg(1), call.arg(2), call.args_from(3));
    let source = call.members(from, Kind::Set, member).await?;
    if members::value_of(source.as_ref(), call.arg(3)).is_none() {
        // Redis checks the type of the destination whenever the source exists.
        if call.find(from).await?.value.is_some() {
            call.members(to, Kind::Set, &[]).await?;
        }
        return Ok(Reply::Integer(0));
    }
    if from != to {
        insert(call, to, member).await?;
        let to_indeterminate =
            |failure| Failure::Indeterminate(format!("the member may be in both sets: {failure}"));
        remove(call, from, member).await.map_err(to_indeterminate)?;
    }
    Ok(Reply::Integer(1))
}

/// `SMEMBERS key`.
async fn smembers(call: Call<'_>) -> CommandResult {
    Ok(Reply::Set(members::names(members::read_all(call, Kind::Set).await?)))
}

/// `SISMEMBER key member`.
async fn sismember(call: Call<'_>) -> CommandResult {
    Ok(Reply::flag(members::read_one(call, Kind::Set).await?.is_some()))
}

/// `SMISMEMBER key member …`.
async fn smismember(call: Call<'_>) -> CommandResult {
    let values = members::read_requested(call, Kind::Set).await?;
    Ok(Reply::Array(values.iter().map(|member| Reply::flag(member.is_some())).collect()))
}

/// `SRANDMEMBER key [count]`.
async fn srandmember(call: Call<'_>) -> CommandResult {
    match call.args_from(2) {
        [] => members::sample_one(call, Kind::Set).await,
        [_] => Ok(Reply::Array(members::names(
            members::sample(call, Kind::Set, call.integer(2)?).await?,
        ))),
        _ => Err(Failure::Syntax),
    }
}

async fn combine_sets(
    call: Call<'_>,
    names: &[Bytes],
    combine: Combine,
) -> Result<Members, Failure> {
    Ok(combine_for(call, names, combine, None).await?.0)
}

/// Also returns the members of `destination`, if it is among the names.
async fn combine_for(
    call: Call<'_>,
    names: &[Bytes],
    combine: Combine,
    destination: Option<&Bytes>,
) -> Result<(Members, Option<Members>), Failure> {
    multi_key::check_sources(names)?;
    let (mut result, mut bytes) = (Members::new(), 0);
    let mut read = None;
    for (index, name) in names.iter().enumerate() {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        let next = match call.with_db(&db).document(name, Kind::Set).await? {
            Some(Document::Set(members)) => members,
            _ => Members::new(),
        };
        if Some(name) == destination && read.is_none() {
            call.reserve(next.iter().map(|name| MEMBER_BYTES + name.len()).sum()).await?;
            read = Some(next.clone());
        }
        let candidates: Vec<Bytes> =
            next.iter().filter(|name| !result.contains(*name)).cloned().collect();
        let combine = if index == 0 { UNION } else { combine };
        combine(&mut result, next);
        let added = candidates.iter().filter(|name| result.contains(*name));
        let (count, length) =
            added.fold((0, 0), |(count, sum), name| (count + 1, sum + name.len()));
        drop(scope);
        call.reserve(count * MEMBER_BYTES + length).await?;
        bytes += length;
        if bytes > MAX_DOCUMENT_BYTES {
            return Err(Failure::err(format!(
                "the result has more than {MAX_DOCUMENT_BYTES} bytes: use SSCAN"
            )));
        }
    }
    Ok((result, read))
}

/// `SINTER`, `SUNION` and `SDIFF key …`.
async fn read_combined(call: Call<'_>, combine: Combine) -> CommandResult {
    Ok(Reply::Set(
        combine_sets(call, call.args_from(1), combine)
            .await?
            .into_iter()
            .map(Reply::Bulk)
            .collect(),
    ))
}

/// `SINTERCARD numkeys key … [LIMIT limit]`.
async fn sintercard(call: Call<'_>) -> CommandResult {
    let parse_count = |text: &Bytes| usize::try_from(parse_integer(text)?).ok();
    let count = parse_count(call.arg(1)).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Failure::err("numkeys should be greater than 0"))?;
    let (names, options) = (call.args_from(2).split_at_checked(count))
        .ok_or_else(|| Failure::err("Number of keys can't be greater than number of args"))?;
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, value] if is_option(name, "LIMIT") => {
                parse_count(value).ok_or_else(|| Failure::err("LIMIT can't be negative"))?
            }
            _ => return Err(Failure::Syntax),
        };
    }
    let cardinality = combine_sets(call, names, INTERSECTION).await?.len();
    Ok(Reply::count(if limit == 0 { cardinality } else { cardinality.min(limit) }))
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE destination key …`.
async fn store(call: Call<'_>, combine: Combine) -> CommandResult {
    multi_key::check_sources(call.args_from(2))?;
    members::store(call, call.args_from(2), move |call| combine_to_store(call, combine).boxed())
        .await
}

async fn combine_to_store(call: Call<'_>, combine: Combine) -> Result<Combined, Failure> {
    let (result, read) = combine_for(call, call.args_from(2), combine, Some(call.arg(1))).await?;
    let read = read.map(Document::Set);
    Ok(Combined { result: Document::Set(result), read, rescorings: Rescorings::new() })
}
