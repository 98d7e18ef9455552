//! Commands on hashes, which are maps ([`stator_core::types`]).

use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use stator_core::types::{Document, Kind, Update};
use stator_db::UpdateOutcome;

use super::{decimal, members, scan};
use crate::Arity::{AtLeast, Exactly};
use crate::call::{Call, is_option};
use crate::{Command, CommandResult, Failure, Reply, parse_integer};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("HSET", AtLeast(4), "Sets fields", |call| hset(call).boxed()),
    Command::write("HMSET", AtLeast(4), "Sets fields", |call| {
        hset(call).map_ok(|_| Reply::OK).boxed()
    }),
    Command::write("HSETNX", Exactly(4), "Sets a field if it does not exist", |call| {
        hsetnx(call).boxed()
    })
    .strong_only(),
    Command::write("HDEL", AtLeast(3), "Removes fields", |call| hdel(call).boxed()),
    Command::write("HINCRBY", Exactly(4), "Adds to a field", |call| hincrby(call).boxed()),
    Command::write("HINCRBYFLOAT", Exactly(4), "Adds a fraction to a field", |call| {
        hincrbyfloat(call).boxed()
    }),
    Command::read("HGET", Exactly(3), "Returns a field", |call| hget(call).boxed()),
    Command::read("HMGET", AtLeast(3), "Returns several fields", |call| hmget(call).boxed()),
    Command::read("HGETALL", Exactly(2), "Returns all fields and values", |call| {
        hgetall(call).boxed()
    }),
    Command::read("HKEYS", Exactly(2), "Returns all fields", |call| hkeys(call).boxed()),
    Command::read("HVALS", Exactly(2), "Returns all values", |call| hvals(call).boxed()),
    Command::read("HLEN", Exactly(2), "Counts the fields", |call| {
        members::count(call, Kind::Map).boxed()
    }),
    Command::read("HEXISTS", Exactly(3), "Checks whether a field exists", |call| {
        hexists(call).boxed()
    }),
    Command::read("HSTRLEN", Exactly(3), "Returns the length of a field", |call| {
        hstrlen(call).boxed()
    }),
    Command::read("HRANDFIELD", AtLeast(2), "Returns fields at random", |call| {
        hrandfield(call).boxed()
    }),
    Command::read("HSCAN", AtLeast(3), "Iterates over the fields", |call| {
        scan::members(call, Kind::Map).boxed()
    }),
];

/// `HSET key field value …`.
async fn hset(call: Call<'_>) -> CommandResult {
    let (pairs, []) = call.args_from(2).as_chunks() else {
        return Err(Failure::wrong_arity(call.command.name));
    };
    let to_update = |[field, value]: &[Bytes; 2]| {
        (field.clone(), Some(Update::Set(Document::Register(value.clone()))))
    };
    let update = Update::Fields(pairs.iter().map(to_update).collect());
    Ok(members::count_added(&call.update(call.arg(1), &update).await?))
}

/// `HSETNX key field value`.
async fn hsetnx(call: Call<'_>) -> CommandResult {
    let fields = call.members(call.arg(1), Kind::Map, &call.arguments[2..3]).await?;
    match members::value_of(fields.as_ref(), call.arg(2)) {
        Some(_) => Ok(Reply::Integer(0)),
        None => hset(call).await,
    }
}

/// `HDEL key field …`.
async fn hdel(call: Call<'_>) -> CommandResult {
    let update =
        Update::Fields(call.args_from(2).iter().map(|field| (field.clone(), None)).collect());
    Ok(members::count_removed(&call.update(call.arg(1), &update).await?))
}

/// Increments the field in the second argument. Fails with the message `not_a_number` if the field is not
/// numeric.
async fn add(call: Call<'_>, add: Update, not_a_number: &str) -> Result<UpdateOutcome, Failure> {
    let update = Update::Fields([(call.arg(2).clone(), Some(add))].into());
    match call.update(call.arg(1), &update).await {
        Err(Failure::NotAnInteger) => Err(Failure::err(not_a_number)),
        outcome => outcome,
    }
}

/// `HINCRBY key field number`.
async fn hincrby(call: Call<'_>) -> CommandResult {
    const NOT_AN_INTEGER: &str = "hash value is not an integer";
    let amount = call.integer(3)?.into();
    let outcome = add(call, Update::Add { amount, is_whole: true }, NOT_AN_INTEGER).await?;
    let [before, after] =
        [outcome.before, outcome.after].map(|map| members::value_of(map.as_ref(), call.arg(2)));
    // Redis refuses to increment a value with leading zeros. This can be enforced only for strong keys,
    // because for other keys the increment has already been stored.
    if call.is_strong() && before.is_some_and(|text| parse_integer(&text).is_none()) {
        return Err(Failure::err(NOT_AN_INTEGER));
    }
    after.and_then(|sum| parse_integer(&sum)).map(Reply::Integer).ok_or(Failure::Overflow)
}

/// `HINCRBYFLOAT key field number`.
async fn hincrbyfloat(call: Call<'_>) -> CommandResult {
    let amount = decimal::parse_amount(call.arg(3))?;
    let outcome = add(call, Update::add(amount), "hash value is not a float").await?;
    Ok(Reply::bulk(members::value_of(outcome.after.as_ref(), call.arg(2))))
}

/// `HGET key field`.
async fn hget(call: Call<'_>) -> CommandResult {
    members::read_one(call, Kind::Map).await.map(Reply::bulk)
}

/// `HMGET key field …`.
async fn hmget(call: Call<'_>) -> CommandResult {
    Ok(Reply::Array(
        members::read_requested(call, Kind::Map).await?.into_iter().map(Reply::bulk).collect(),
    ))
}

/// `HGETALL key`.
async fn hgetall(call: Call<'_>) -> CommandResult {
    Ok(Reply::Map(members::pairs(members::read_all(call, Kind::Map).await?)))
}

/// `HKEYS key`.
async fn hkeys(call: Call<'_>) -> CommandResult {
    Ok(Reply::Array(members::names(members::read_all(call, Kind::Map).await?)))
}

/// `HVALS key`.
async fn hvals(call: Call<'_>) -> CommandResult {
    let fields = members::read_all(call, Kind::Map).await?;
    Ok(Reply::Array(fields.into_iter().map(|(_, value)| Reply::Bulk(value)).collect()))
}

/// `HEXISTS key field`.
async fn hexists(call: Call<'_>) -> CommandResult {
    Ok(Reply::flag(members::read_one(call, Kind::Map).await?.is_some()))
}

/// `HSTRLEN key field`.
async fn hstrlen(call: Call<'_>) -> CommandResult {
    Ok(Reply::count(members::read_one(call, Kind::Map).await?.map_or(0, |value| value.len())))
}

/// `HRANDFIELD key [count [WITHVALUES]]`.
async fn hrandfield(call: Call<'_>) -> CommandResult {
    let with_values = match call.args_from(2) {
        [] => return members::sample_one(call, Kind::Map).await,
        [_] => false,
        [_, option] if is_option(option, "WITHVALUES") => true,
        _ => return call.integer(2).and(Err(Failure::Syntax)),
    };
    let sample = members::sample(call, Kind::Map, call.integer(2)?).await?;
    Ok(if with_values {
        Reply::Pairs(members::pairs(sample))
    } else {
        Reply::Array(members::names(sample))
    })
}
