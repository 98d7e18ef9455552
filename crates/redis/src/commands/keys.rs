//! Commands on keys of any type.
//!
//! A delete leaves a tombstone, which is dropped once all replicas have it (rule 13, collection). A key that does not exist is
//! not deleted, or there would be a tombstone for every name that anybody tries.

use std::collections::BTreeSet;

use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_core::object::{ObjectKey, Value};
use stator_core::types::Kind;
use stator_db::json;

use super::several::{UNSUPPORTED, count_changed};
use crate::Arity::{AtLeast, Exactly};
use crate::call::{CONCURRENT_KEYS, Call};
use crate::{Answer, Command, Failure, Keys, Reply, Rights};

/// A delete says whether there was a value.
const DELETE: Rights = Rights::Keys(&[Permission::Read, Permission::Delete]);

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("DEL", AtLeast(2), "Deletes keys", |call| del(call).boxed())
        .keys(Keys::All)
        .rights(DELETE),
    Command::write("UNLINK", AtLeast(2), "Deletes keys", |call| del(call).boxed())
        .keys(Keys::All)
        .rights(DELETE),
    Command::read("EXISTS", AtLeast(2), "Counts the keys that exist", |call| exists(call).boxed())
        .keys(Keys::All),
    Command::read("TYPE", Exactly(2), "Returns the type of a value", |call| kind(call).boxed()),
    Command::write("RENAME", Exactly(3), "Renames a key, not atomically", |call| {
        rename(call).boxed()
    })
    .keys(Keys::Two)
    .rights(Rights::Keys(&[Permission::Read, Permission::Write, Permission::Delete])),
    Command::keyless("RENAMENX", AtLeast(1), "Refused", UNSUPPORTED),
];

/// The name that Redis has for the type of a value.
pub(super) fn type_name(value: Option<&Value>) -> &'static str {
    match value.map(json::kind_of) {
        None => "none",
        Some(Some(Kind::Set)) => "set",
        Some(Some(Kind::Sorted)) => "zset",
        Some(Some(Kind::Map)) => "hash",
        Some(_) => "string",
    }
}

fn all_keys(call: Call<'_>) -> Result<Vec<ObjectKey>, Failure> {
    call.rest(1).iter().filter_map(|name| call.key_to_read(name).transpose()).collect()
}

/// `DEL key …` and `UNLINK key …`.
async fn del(call: Call<'_>) -> Answer {
    let keys: BTreeSet<ObjectKey> = all_keys(call)?.into_iter().collect();
    let remove = |key| async move { Ok(call.db.remove(key).await?) };
    let outcomes = stream::iter(keys).map(remove).buffered(CONCURRENT_KEYS).collect().await;
    count_changed(outcomes).map(Reply::count)
}

/// `EXISTS key …`. A key that is named twice counts twice.
async fn exists(call: Call<'_>) -> Answer {
    let find = |key: ObjectKey| async move { call.db.find(&key).await };
    let (mut found, mut count) =
        (stream::iter(all_keys(call)?).map(find).buffered(CONCURRENT_KEYS), 0);
    while let Some(found) = found.next().await {
        count += usize::from(found?.value.is_some());
    }
    Ok(Reply::count(count))
}

/// `TYPE key`.
async fn kind(call: Call<'_>) -> Answer {
    Ok(Reply::Simple(type_name(call.find(call.arg(1)).await?.value.as_ref())))
}

/// `RENAME key newkey`. The new key is written first, so that a failure loses nothing.
async fn rename(call: Call<'_>) -> Answer {
    let to = call.client.key(call.arg(2))?;
    loop {
        let found = call.find(call.arg(1)).await?;
        if found.value.is_none() {
            return Err(Failure::err("no such key"));
        }
        let from = call.key()?;
        if from == to {
            return Ok(Reply::OK);
        }
        // The copy fails if another client has replaced or deleted the members meanwhile.
        if call.db.copy(&from, &found, to.clone()).await? {
            let has_both = |error| Failure::Indeterminate(format!("both keys may exist: {error}"));
            return call.db.remove_found(from, found).await.map(|()| Reply::OK).map_err(has_both);
        }
    }
}
