//! `INCR` and its relatives. In a strong database a majority agrees on each sum. In the others the key is a counter
//! that merges: every increment counts, and the reply is the total as the minting replica knows it.

use stator_core::object::Amount;
use stator_core::types::{Document, Update};

use super::super::batch::UnderWay;
use super::super::call::Call;
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::request::integer;
use super::strong;

/// `INCR key`.
pub(crate) fn incr(call: Call) -> UnderWay {
    Box::pin(async move { add(&call, 1).await })
}

/// `DECR key`.
pub(crate) fn decr(call: Call) -> UnderWay {
    Box::pin(async move { add(&call, -1).await })
}

/// `INCRBY key number`.
pub(crate) fn incrby(call: Call) -> UnderWay {
    Box::pin(async move { add(&call, number(&call)?).await })
}

/// `DECRBY key number`.
pub(crate) fn decrby(call: Call) -> UnderWay {
    Box::pin(async move { add(&call, negated(number(&call)?)?).await })
}

/// `INCRBYFLOAT key number`.
pub(crate) fn incrbyfloat(call: Call) -> UnderWay {
    if call.is_strong() {
        return strong::alone(call);
    }
    Box::pin(async move {
        let amount = Amount::parse(&call.argument(2)).ok_or_else(Failure::not_a_float)?;
        match sum(&call, &Update::add(amount)).await {
            Err(failure) if failure == Failure::not_an_integer() => Err(Failure::not_a_float()),
            sum => Ok(Reply::text(sum?.to_string())),
        }
    })
}

fn number(call: &Call) -> Result<i64, Failure> {
    integer(&call.argument(2)).ok_or_else(Failure::not_an_integer)
}

/// The number that `DECRBY` adds.
pub(super) fn negated(number: i64) -> Result<i64, Failure> {
    number.checked_neg().ok_or_else(|| Failure::err("decrement would overflow"))
}

async fn add(call: &Call, number: i64) -> Answer {
    if call.is_strong() {
        return strong::add(call, number).await;
    }
    let sum = sum(call, &Update::Add { amount: number.into(), is_whole: true }).await?;
    sum.whole().map(Reply::Integer).ok_or_else(Failure::mismatched)
}

async fn sum(call: &Call, update: &Update) -> Result<Amount, Failure> {
    match call.update(call.key(call.argument(1))?, update).await?.after {
        Some(Document::Counter(sum)) => Ok(sum),
        // It has expired since it was written.
        _ => Ok(Amount::default()),
    }
}
