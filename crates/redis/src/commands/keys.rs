//! Commands on keys of any type.
//!
//! A delete leaves a tombstone, which is dropped once all replicas have it (rule 13, collection). Deleting a
//! missing key writes nothing, since clients could otherwise create tombstones for arbitrary names.

use std::collections::BTreeSet;

use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_core::object::{ObjectKey, Value};
use stator_core::types::Kind;
use stator_db::{Error, json};

use super::multi_key::{UNSUPPORTED, count_changed};
use crate::Arity::{AtLeast, Exactly};
use crate::call::{CONCURRENT_KEYS, Call};
use crate::{Command, CommandResult, Failure, KeySpec, Reply, RequiredPermissions};

/// Deleting also requires read permission, since the reply reveals whether the key existed.
const DELETE_PERMISSIONS: RequiredPermissions =
    RequiredPermissions::Keys(&[Permission::Read, Permission::Delete]);

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("DEL", AtLeast(2), "Deletes keys", |call| del(call).boxed())
        .keys(KeySpec::All)
        .permissions(DELETE_PERMISSIONS),
    Command::write("UNLINK", AtLeast(2), "Deletes keys", |call| del(call).boxed())
        .keys(KeySpec::All)
        .permissions(DELETE_PERMISSIONS),
    Command::read("EXISTS", AtLeast(2), "Counts the keys that exist", |call| exists(call).boxed())
        .keys(KeySpec::All),
    Command::read("TYPE", Exactly(2), "Returns the type of a value", |call| key_type(call).boxed()),
    Command::write("RENAME", Exactly(3), "Renames a key, not atomically", |call| {
        rename(call).boxed()
    })
    .keys(KeySpec::Two)
    .permissions(RequiredPermissions::Keys(&[
        Permission::Read,
        Permission::Write,
        Permission::Delete,
    ])),
    Command::keyless("RENAMENX", AtLeast(1), "Refused", UNSUPPORTED),
];

/// The Redis name of a value's type.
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
    call.args_from(1).iter().filter_map(|name| call.key_to_read(name).transpose()).collect()
}

/// `DEL key …` and `UNLINK key …`.
async fn del(call: Call<'_>) -> CommandResult {
    let keys: BTreeSet<ObjectKey> = all_keys(call)?.into_iter().collect();
    let remove = |key| async move { Ok(call.db.remove(key).await?) };
    let outcomes = stream::iter(keys).map(remove).buffered(CONCURRENT_KEYS).collect().await;
    count_changed(outcomes).map(Reply::count)
}

/// `EXISTS key …`. A repeated key is counted each time.
async fn exists(call: Call<'_>) -> CommandResult {
    let find = |key: ObjectKey| async move { call.db.find(&key).await };
    let (mut lookups, mut count) =
        (stream::iter(all_keys(call)?).map(find).buffered(CONCURRENT_KEYS), 0);
    while let Some(lookup) = lookups.next().await {
        count += usize::from(lookup?.value.is_some());
    }
    Ok(Reply::count(count))
}

/// `TYPE key`.
async fn key_type(call: Call<'_>) -> CommandResult {
    Ok(Reply::Simple(type_name(call.find(call.arg(1)).await?.value.as_ref())))
}

/// `RENAME key newkey`. The new key is written first, so that a failure loses nothing.
async fn rename(call: Call<'_>) -> CommandResult {
    let mut progress = RenameProgress::NotCopied;
    let result = copy_and_remove(call, &mut progress).await;
    result.map_err(|failure| match progress {
        RenameProgress::NotCopied => failure,
        RenameProgress::Copied => Failure::Indeterminate(format!("both keys may exist: {failure}")),
        RenameProgress::Overtaken => Failure::Indeterminate(
            "both keys may exist, since other clients have changed the old one meanwhile: repeat the RENAME before you use the new one"
                .to_owned(),
        ),
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RenameProgress {
    NotCopied,
    Copied,
    /// A strong key has changed between its copy and its delete.
    Overtaken,
}

async fn copy_and_remove(call: Call<'_>, progress: &mut RenameProgress) -> CommandResult {
    let to = call.client.key(call.arg(2))?;
    loop {
        let mut source = call.find(call.arg(1)).await?;
        if source.value.is_none() {
            // Of two workers that claim a strong key by renaming it, only one may succeed.
            let is_done = *progress == RenameProgress::Copied;
            return if is_done { Ok(Reply::OK) } else { Err(Failure::err("no such key")) };
        }
        let from = call.key()?;
        if from == to {
            return Ok(Reply::OK);
        }
        // Retry if the copy finds no value, because another client replaced or deleted the members
        // concurrently.
        if call.db.copy(&from, &mut source, to.clone()).await? {
            if *progress == RenameProgress::NotCopied {
                *progress = RenameProgress::Copied;
            }
            match call.db.remove_observed(from, source).await {
                Ok(()) => return Ok(Reply::OK),
                // Otherwise a strong counter that was incremented meanwhile would be under both names.
                Err(Error::Contended) if call.is_strong() => *progress = RenameProgress::Overtaken,
                Err(error) if error.is_stale_read() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}
