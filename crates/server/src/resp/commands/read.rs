//! Commands that read values.

use std::ops::Range;

use futures_util::stream::{self, StreamExt};
use stator_core::object::ObjectKey;

use super::super::batch::UnderWay;
use super::super::call::{AT_ONCE, Call, has_members};
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::request::integer;

/// The most bytes of values in one reply.
pub(super) const REPLY_BYTES: usize = 64 * 1024 * 1024;

/// `GET key`.
pub(crate) fn get(call: Call) -> UnderWay {
    Box::pin(async move {
        let Some(key) = call.key_to_find(call.argument(1))? else { return Ok(Reply::Null) };
        match call.find(&key).await?.value {
            Some(value) if has_members(&value) => Err(Failure::wrong_type()),
            Some(value) => call.reply(value.bytes).await,
            None => Ok(Reply::Null),
        }
    })
}

/// `STRLEN key`.
pub(crate) fn strlen(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = call.key_to_find(call.argument(1))?;
        let value = call.find_string_value(key.as_ref()).await?;
        Ok(Reply::count(value.map_or(0, |value| value.bytes.len())))
    })
}

/// `GETRANGE key start end`, and `SUBSTR`, its earlier name.
pub(crate) fn getrange(call: Call) -> UnderWay {
    Box::pin(async move {
        let [start, end] = [2, 3].map(|at| integer(&call.argument(at)));
        let ends = start.zip(end).ok_or_else(Failure::not_an_integer)?;
        let key = call.key_to_find(call.argument(1))?;
        let value = call.find_string_value(key.as_ref()).await?;
        let bytes = value.map(|value| value.bytes.slice(range(value.bytes.len(), ends)));
        call.reply(bytes.unwrap_or_default()).await
    })
}

/// The part of a value between two places. Both belong to it, and negative ones count from the end.
pub(super) fn range(length: usize, (start, end): (i64, i64)) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let place = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
    let (first, after) = (place(start), place(end).saturating_add(1).min(length));
    if first >= after || (end < start && end < 0 && start < 0) {
        return 0..0;
    }
    first as usize..after as usize
}

/// `MGET key …`. Several keys are read at a time. If one can't be read, the whole command fails,
/// since an unreadable value is not an absent one.
pub(crate) fn mget(call: Call) -> UnderWay {
    Box::pin(async move {
        let names = call.arguments.iter().skip(1).cloned();
        let keys = names.map(|name| call.key_to_find(name)).collect::<Result<Vec<_>, _>>()?;
        let find = async |key: Option<ObjectKey>| call.find_value(key.as_ref()).await;
        let mut found = stream::iter(keys).map(find).buffered(AT_ONCE);
        let mut replies = Vec::new();
        let mut bytes = 0;
        while let Some(found) = found.next().await {
            let Some(value) = found?.filter(|value| !has_members(value)) else {
                replies.push(Reply::Null);
                continue;
            };
            bytes += value.bytes.len();
            if bytes > REPLY_BYTES.max(call.front.config.max_object_bytes) {
                return too_much();
            }
            replies.push(call.reply(value.bytes).await?);
        }
        Ok(Reply::Array(replies))
    })
}

fn too_much() -> Answer {
    let text =
        format!("the values have more than {REPLY_BYTES} bytes together: ask for fewer at a time");
    Err(Failure::err(text))
}
