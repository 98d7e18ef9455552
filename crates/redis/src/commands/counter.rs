//! `INCR` and its relatives. In a strong database a majority agrees on each sum. In the others the key is a counter
//! that merges: every increment counts, and the reply is the total as the minting replica knows it.

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::types::Update;

use super::{decimal, string};
use crate::Arity::Exactly;
use crate::call::Call;
use crate::{Answer, Command, Failure, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("INCR", Exactly(2), "Adds 1 to a number", |call| add(call, 1).boxed()).direct(),
    Command::write("DECR", Exactly(2), "Subtracts 1 from a number", |call| add(call, -1).boxed())
        .direct(),
    Command::write("INCRBY", Exactly(3), "Adds to a number", |call| incrby(call).boxed()).direct(),
    Command::write("DECRBY", Exactly(3), "Subtracts from a number", |call| decrby(call).boxed())
        .direct(),
    Command::write("INCRBYFLOAT", Exactly(3), "Adds to a decimal fraction", |call| {
        incrbyfloat(call).boxed()
    }),
];

async fn add(call: Call<'_>, number: i64) -> Answer {
    Ok(Reply::Integer(call.db.increment(&call.key()?, number).await?))
}

/// `INCRBY key number`.
async fn incrby(call: Call<'_>) -> Answer {
    add(call, call.integer(2)?).await
}

/// `DECRBY key number`.
async fn decrby(call: Call<'_>) -> Answer {
    let number = call.integer(2)?.checked_neg();
    add(call, number.ok_or_else(|| Failure::err("decrement would overflow"))?).await
}

/// `INCRBYFLOAT key number`. A strong key has the range of a double, a counter that merges has 64 bits and 18 places.
async fn incrbyfloat(call: Call<'_>) -> Answer {
    if call.is_strong() {
        let found = call.find_string().await?;
        let old = found.value.as_ref().map_or(&b"0"[..], |value| &value.bytes);
        let sum = Bytes::from(decimal::add(old, call.arg(2))?);
        return string::rewrite(call, found, sum.clone()).await.map(|()| Reply::Bulk(sum));
    }
    let amount = decimal::amount(call.arg(2))?;
    match call.update(call.arg(1), &Update::add(amount)).await {
        Err(Failure::NotAnInteger) => Err(Failure::NotAFloat),
        updated => Ok(Reply::text(updated?.sum().to_string())),
    }
}
