//! `INCR` and related commands. In a strong database, a majority agrees on each result. Elsewhere, the key is
//! a mergeable counter: every increment counts, and the reply is the total known to the minting replica.

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::types::Update;

use super::{decimal, string};
use crate::Arity::Exactly;
use crate::call::Call;
use crate::{Command, CommandResult, Failure, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("INCR", Exactly(2), "Adds 1 to a number", |call| add(call, 1).boxed())
        .without_draft(),
    Command::write("DECR", Exactly(2), "Subtracts 1 from a number", |call| add(call, -1).boxed())
        .without_draft(),
    Command::write("INCRBY", Exactly(3), "Adds to a number", |call| incrby(call).boxed())
        .without_draft(),
    Command::write("DECRBY", Exactly(3), "Subtracts from a number", |call| decrby(call).boxed())
        .without_draft(),
    Command::write("INCRBYFLOAT", Exactly(3), "Adds to a decimal fraction", |call| {
        incrbyfloat(call).boxed()
    }),
];

async fn add(call: Call<'_>, delta: i64) -> CommandResult {
    Ok(Reply::Integer(call.db.increment(&call.key()?, delta).await?))
}

/// `INCRBY key number`.
async fn incrby(call: Call<'_>) -> CommandResult {
    add(call, call.integer(2)?).await
}

/// `DECRBY key number`.
async fn decrby(call: Call<'_>) -> CommandResult {
    let delta = call.integer(2)?.checked_neg();
    add(call, delta.ok_or_else(|| Failure::err("decrement would overflow"))?).await
}

/// `INCRBYFLOAT key number`. A strong key has the range of a double. A mergeable counter has 64 integer bits
/// and 18 decimal places.
async fn incrbyfloat(call: Call<'_>) -> CommandResult {
    if call.is_strong() {
        let current = call.find_string().await?;
        let old = current.value.as_ref().map_or(&b"0"[..], |value| &value.bytes);
        let sum = Bytes::from(decimal::add(old, call.arg(2))?);
        return string::rewrite(call, current, sum.clone()).await.map(|()| Reply::Bulk(sum));
    }
    let amount = decimal::parse_amount(call.arg(2))?;
    match call.update(call.arg(1), &Update::add(amount)).await {
        Err(Failure::NotAnInteger) => Err(Failure::NotAFloat),
        outcome => Ok(Reply::text(outcome?.sum().to_string())),
    }
}
