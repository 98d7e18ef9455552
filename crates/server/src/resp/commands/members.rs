//! Commands on one hash, set, sorted set or HyperLogLog: maps, sets and distinct counters ([`stator_core::types`]).
//!
//! A command is a [`Plan`] and a [`reply`], which are the same in all databases. In a strong one they work on the whole
//! value in one step. In the others only the members that the command names are read and written.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use stator_client::types::json;
use stator_core::object::{Amount, Container, ObjectKey, Sketch};
use stator_core::types::{Document, Head, Kind, TypeError, Update};

use super::super::batch::UnderWay;
use super::super::call::{Call, Typed};
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::request::integer;
use super::super::table::Command;
use super::strong::{self, Draft, Task};
use super::{scan, sorted};
use crate::typed::MOST_BYTES;

/// The most members that one command draws at random.
const MOST_DRAWN: u64 = 1 << 20;

/// What a command does.
pub(super) enum Plan {
    /// Reads these members, or the whole value.
    Read(Kind, Option<Vec<Bytes>>),
    Update(Update),
}

/// The type that a command of this module is for.
pub(super) fn kind_of(command: &Command) -> Option<Kind> {
    match command.group {
        "hash" => Some(Kind::Map),
        "set" => Some(Kind::Set),
        "sorted-set" => Some(Kind::Sorted),
        "hyperloglog" => Some(Kind::Distinct),
        _ => None,
    }
}

/// The plan of a command. `whole` is the value in a strong database.
fn plan(command: &Command, arguments: &[Bytes], whole: Option<&Document>) -> Result<Plan, Failure> {
    let rest = arguments.get(2..).unwrap_or_default();
    let kind = kind_of(command).ok_or_else(Failure::mismatched)?;
    if kind == Kind::Sorted {
        return sorted::plan(command.name, rest, whole);
    }
    let one = |update| Update::Fields(rest.iter().take(1).cloned().zip([Some(update)]).collect());
    let set = |value: &Bytes| Update::Set(Document::Register(value.clone()));
    Ok(Plan::Update(match (command.name, rest) {
        ("HSET" | "HMSET", pairs) if pairs.len() % 2 == 1 => {
            return Err(Failure::wrong_number(command.name));
        }
        ("HSET" | "HMSET", pairs) => Update::Fields(
            pairs.chunks_exact(2).map(|it| (it[0].clone(), Some(set(&it[1])))).collect(),
        ),
        ("HSETNX", [field, value]) if member(whole, field).is_none() => one(set(value)),
        ("HDEL", fields) => {
            Update::Fields(fields.iter().map(|field| (field.clone(), None)).collect())
        }
        ("HINCRBY", [_, number]) => {
            let amount = integer(number).ok_or_else(Failure::not_an_integer)?.into();
            one(Update::Add { amount, is_whole: true })
        }
        ("HINCRBYFLOAT", [_, number]) => {
            one(Update::add(Amount::parse(number).ok_or_else(Failure::not_a_float)?))
        }
        ("SADD" | "SREM", members) => {
            Update::Members(members.iter().map(|it| (it.clone(), command.name == "SADD")).collect())
        }
        ("SPOP", [_, _, ..]) => return Err(Failure::syntax()),
        ("SPOP", _) => {
            let count =
                rest.first().map_or(Some(1), |count| integer(count).filter(|count| *count >= 0));
            let count =
                count.ok_or_else(|| Failure::err("value is out of range, must be positive"))?;
            Update::Members(
                drawn(whole, count).into_iter().map(|(name, _)| (name, false)).collect(),
            )
        }
        ("PFADD", items) => Update::Observe(Sketch::of(items)),
        (
            "HGET" | "HMGET" | "HEXISTS" | "HSTRLEN" | "HSETNX" | "SISMEMBER" | "SMISMEMBER",
            names,
        ) => {
            return Ok(Plan::Read(kind, Some(names.to_vec())));
        }
        _ => return Ok(Plan::Read(kind, None)),
    }))
}

/// The reply to a command. `before` is what was read, and `after` what an update has made of it.
fn reply(
    command: &Command,
    arguments: &[Bytes],
    before: Option<&Document>,
    after: Option<&Document>,
) -> Answer {
    let rest = arguments.get(2..).unwrap_or_default();
    let first = rest.first().cloned().unwrap_or_default();
    let value = |of, name| member(of, name).map_or(Reply::Null, Reply::Bulk);
    let has = |name| Reply::Integer(member(before, name).is_some().into());
    let (names, values): (fn(_) -> _, fn(_) -> _) = (
        |(name, _): (Bytes, Bytes)| Reply::Bulk(name),
        |(_, value): (Bytes, Bytes)| Reply::Bulk(value),
    );
    let pair = |(name, value)| (Reply::Bulk(name), Reply::Bulk(value));
    Ok(match command.name {
        "HMSET" => Reply::OK,
        "HSET" | "HSETNX" | "SADD" => Reply::count(count(after).saturating_sub(count(before))),
        "HDEL" | "SREM" => Reply::count(count(before).saturating_sub(count(after))),
        "HGET" => value(before, &first),
        "HMGET" => Reply::Array(rest.iter().map(|name| value(before, name)).collect()),
        "HEXISTS" | "SISMEMBER" => has(&first),
        "SMISMEMBER" => Reply::Array(rest.iter().map(has).collect()),
        "HSTRLEN" => Reply::count(member(before, &first).map_or(0, |value| value.len())),
        "HINCRBY" => Reply::Integer(
            member(after, &first).and_then(|sum| integer(&sum)).ok_or_else(Failure::overflow)?,
        ),
        "HINCRBYFLOAT" => value(after, &first),
        "HLEN" | "SCARD" => Reply::count(count(before)),
        "HGETALL" => Reply::Map(all(before).into_iter().map(pair).collect()),
        "HKEYS" => Reply::Array(all(before).into_iter().map(names).collect()),
        "HVALS" => Reply::Array(all(before).into_iter().map(values).collect()),
        "SMEMBERS" => Reply::Set(all(before).into_iter().map(names).collect()),
        "HSCAN" | "SSCAN" | "ZSCAN" => {
            scan::of_members(arguments, command.name != "SSCAN", all(before), 0)?
        }
        "SPOP" => {
            let mut gone = all(before)
                .into_iter()
                .filter(|(name, _)| member(after, name).is_none())
                .map(names);
            if rest.is_empty() {
                gone.next().unwrap_or(Reply::Null)
            } else {
                Reply::Set(gone.collect())
            }
        }
        "HRANDFIELD" | "SRANDMEMBER" => {
            let Some((count, options)) = rest.split_first() else {
                return Ok(drawn(before, 1).pop().map_or(Reply::Null, names));
            };
            let count = integer(count).ok_or_else(Failure::not_an_integer)?;
            if count < 0 && count.unsigned_abs() > MOST_DRAWN {
                return Err(Failure::err("value is out of range"));
            }
            let drawn = drawn(before, count).into_iter();
            match options {
                [] => Reply::Array(drawn.map(names).collect()),
                [word]
                    if command.name == "HRANDFIELD" && word.eq_ignore_ascii_case(b"WITHVALUES") =>
                {
                    Reply::Pairs(drawn.map(pair).collect())
                }
                _ => return Err(Failure::syntax()),
            }
        }
        "PFADD" => Reply::Integer((before != after).into()),
        "PFCOUNT" => estimate(before),
        name => sorted::reply(name, rest, before, after)?,
    })
}

pub(super) fn estimate(value: Option<&Document>) -> Reply {
    Reply::count(if let Some(Document::Distinct(sketch)) = value {
        sketch.estimate() as usize
    } else {
        0
    })
}

/// A typed value as a string: its bytes or digits, and otherwise its JSON.
pub(in crate::resp) fn as_string(value: &Document) -> Bytes {
    if let Document::Register(bytes) = value { bytes.clone() } else { json::write(value).into() }
}

fn member(of: Option<&Document>, name: &Bytes) -> Option<Bytes> {
    match of? {
        Document::Set(members) => members.contains(name).then(Bytes::new),
        Document::Map(fields) => fields.get(name).map(as_string),
        _ => None,
    }
}

fn count(of: Option<&Document>) -> usize {
    match of {
        Some(Document::Set(members)) => members.len(),
        Some(Document::Map(fields)) => fields.len(),
        _ => 0,
    }
}

/// The names and values of all members.
fn all(of: Option<&Document>) -> Vec<(Bytes, Bytes)> {
    match of {
        Some(Document::Set(members)) => {
            members.iter().map(|name| (name.clone(), Bytes::new())).collect()
        }
        Some(Document::Sorted(members)) => members.clone().into_iter().collect(),
        Some(Document::Map(fields)) => {
            fields.iter().map(|(name, it)| (name.clone(), as_string(it))).collect()
        }
        _ => Vec::new(),
    }
}

/// So many members at random: different ones, unless the count is negative.
fn drawn(of: Option<&Document>, count: i64) -> Vec<(Bytes, Bytes)> {
    let (all, random) = (all(of), RandomState::new());
    if count < 0 && !all.is_empty() {
        return (count..0)
            .map(|draw| all[random.hash_one(draw) as usize % all.len()].clone())
            .collect();
    }
    let shuffled: BTreeMap<_, _> =
        all.into_iter().enumerate().map(|(at, it)| ((random.hash_one(at), at), it)).collect();
    shuffled.into_values().take(count.unsigned_abs() as usize).collect()
}

/// The error of an update, in the words of Redis.
fn refusal(command: &Command, failure: Failure) -> Failure {
    match command.name {
        "HINCRBY" if failure == Failure::not_an_integer() => {
            Failure::err("hash value is not an integer")
        }
        "HINCRBYFLOAT" if failure == Failure::not_an_integer() => {
            Failure::err("hash value is not a float")
        }
        "ZINCRBY" | "ZADD" if failure == Failure::not_an_integer() => {
            Failure::err("only a score below 2^63 can be incremented: set the new one with ZADD")
        }
        _ => failure,
    }
}

/// Carries out a command on a strong key.
pub(super) fn run_on_draft(draft: &mut Draft, command: &Command, arguments: &[Bytes]) -> Answer {
    let before = draft.document(kind_of(command).ok_or_else(Failure::mismatched)?)?;
    let Plan::Update(update) = plan(command, arguments, before.as_ref())? else {
        return reply(command, arguments, before.as_ref(), before.as_ref());
    };
    update.check(crate::clock::now())?;
    let after =
        update.apply(before.clone()).map_err(|error: TypeError| refusal(command, error.into()))?;
    if after != before {
        draft.set_document(after.as_ref())?;
    }
    reply(command, arguments, before.as_ref(), after.as_ref())
}

/// Any command of this module.
pub(crate) fn run(call: Call) -> UnderWay {
    Box::pin(async move {
        let command = Command::of(&call.arguments)?;
        let plan = plan(command, &call.arguments, None)?;
        let key = match (&plan, call.key_to_find(call.argument(1))?) {
            (Plan::Read(..), None) => return reply(command, &call.arguments, None, None),
            (_, key) => key.map_or_else(|| call.key(Bytes::new()), Ok)?,
        };
        let (before, after) = match plan {
            Plan::Update(_) if call.is_strong() => {
                return strong::carry_out(&call, key, &Task::Command(command)).await;
            }
            Plan::Update(mut update) => {
                sorted::check_unconditional(command.name, &call.arguments[2..])?;
                if sorted::removes_a_range(command.name) {
                    let whole = whole(&call, key.clone(), Kind::Sorted).await?;
                    if let Plan::Update(range) =
                        sorted::plan(command.name, &call.arguments[2..], whole.as_ref())?
                    {
                        update = range;
                    }
                }
                call.arguments
                    .iter()
                    .skip(2)
                    .try_for_each(|it| call.value(it.clone()).map(drop))?;
                let updated =
                    call.update(key, &update).await.map_err(|error| refusal(command, error))?;
                (updated.before, updated.after)
            }
            Plan::Read(kind, _)
                if !call.is_strong() && matches!(command.name, "HLEN" | "SCARD" | "ZCARD") =>
            {
                let (object, head) = head(&call, key, kind).await?;
                return Ok(Reply::count(object.count(&head, usize::MAX).await?));
            }
            Plan::Read(kind, _)
                if !call.is_strong() && matches!(command.name, "HSCAN" | "SSCAN" | "ZSCAN") =>
            {
                let (object, head) = head(&call, key, kind).await?;
                return scan::members(&call, &object, (&head, kind)).await;
            }
            Plan::Read(kind, Some(names)) if !call.is_strong() => {
                let object = call.typed(key)?;
                let (head, found) =
                    object.members(kind.container().unwrap_or(Container::Map), &names).await?;
                object.check_kind(&head.state, kind).await?;
                (Some(found), None)
            }
            Plan::Read(kind, _) => (whole(&call, key, kind).await?, None),
        };
        call.held(reply(command, &call.arguments, before.as_ref(), after.as_ref())?).await
    })
}

/// The head of an object, which must have this type or none.
async fn head(call: &Call, key: ObjectKey, kind: Kind) -> Result<(Typed<'_>, Head), Failure> {
    let object = call.typed(key)?;
    let found = object.get().await?;
    object.check_kind(&found.state, kind).await?;
    Ok((object, Head::of(&found.state)))
}

/// The whole value of a key, which must have this type or none.
pub(super) async fn whole(
    call: &Call,
    key: ObjectKey,
    kind: Kind,
) -> Result<Option<Document>, Failure> {
    if call.is_strong() {
        return Draft::of(&call.read_strong(&key).await?, None, 0).document(kind);
    }
    let (object, head) = head(call, key, kind).await?;
    Ok(object.value(&head, MOST_BYTES).await?)
}
