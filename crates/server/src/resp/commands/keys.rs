//! Commands on keys: whether they exist, their type, and deleting them.
//!
//! A delete leaves a tombstone, which is dropped once all replicas have it (rule 13, collection). A
//! key that does not exist is not deleted, or there would be a tombstone for every name that anybody
//! tries.

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt};
use stator_core::object::ObjectKey;

use super::super::batch::UnderWay;
use super::super::call::{AT_ONCE, Call, type_name};
use super::super::failure::Failure;
use super::super::reply::Reply;
use super::several::together;
use super::strong;

/// `DEL key …` and `UNLINK key …`.
pub(crate) fn del(call: Call) -> UnderWay {
    Box::pin(async move {
        let keys: BTreeSet<ObjectKey> = keys(&call)?.into_iter().flatten().collect();
        let delete = async |key: ObjectKey| {
            if call.is_strong() {
                return strong::delete(&call, key).await;
            }
            let found = call.find(&key).await?;
            if found.value.is_none() {
                return Ok(false);
            }
            call.delete(key, found).await.map(|()| true)
        };
        let outcomes: Vec<_> = stream::iter(keys).map(delete).buffered(AT_ONCE).collect().await;
        Ok(Reply::count(together(outcomes)?))
    })
}

/// `EXISTS key …`. A key that is named twice counts twice.
pub(crate) fn exists(call: Call) -> UnderWay {
    Box::pin(async move {
        let keys = keys(&call)?;
        let find = async |key: Option<ObjectKey>| call.find_value(key.as_ref()).await;
        let mut found = stream::iter(keys).map(find).buffered(AT_ONCE);
        let mut count = 0;
        while let Some(found) = found.next().await {
            count += usize::from(found?.is_some());
        }
        Ok(Reply::count(count))
    })
}

fn keys(call: &Call) -> Result<Vec<Option<ObjectKey>>, Failure> {
    call.arguments.iter().skip(1).map(|name| call.key_to_find(name.clone())).collect()
}

/// `TYPE key`.
pub(crate) fn kind(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = call.key_to_find(call.argument(1))?;
        Ok(Reply::Simple(type_name(call.find_value(key.as_ref()).await?.as_ref())))
    })
}

/// `GETDEL key`. It returns the value that it read. Only in strong databases, reading and deleting are one step.
pub(crate) fn getdel(call: Call) -> UnderWay {
    Box::pin(async move {
        let Some(key) = call.key_to_find(call.argument(1))? else { return Ok(Reply::Null) };
        if call.is_strong() {
            return strong::alone(call).await;
        }
        let found = call.find_string(&key).await?;
        let Some(value) = &found.value else { return Ok(Reply::Null) };
        let reply = call.reply(value.bytes.clone()).await?;
        call.delete(key, found).await?;
        Ok(reply)
    })
}
