//! Checks a command's permissions up front. The result is the same as checking each of its requests to the
//! node, but doesn't depend on the stored data.

use bytes::Bytes;
use stator_core::access::Denied;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_redis::database::{self, DATABASE_COUNT};
use stator_redis::{Command, KeySpec, RequiredPermissions, SessionCommand};

use crate::access::{GuardedBackend, Requirement, Resource};

/// Checks that the client may run `command` with `arguments`.
pub(super) fn check(
    node: &GuardedBackend,
    command: &Command,
    number: u8,
    arguments: &[Bytes],
) -> Result<(), Denied> {
    if !node.is_enforced() {
        return Ok(());
    }
    let bucket = database::bucket(number);
    let changes_scripts =
        |word: &Bytes| word.eq_ignore_ascii_case(b"LOAD") || word.eq_ignore_ascii_case(b"FLUSH");
    match command.permissions {
        RequiredPermissions::None => Ok(()),
        _ if command.session() == Some(SessionCommand::Script)
            && !arguments.get(1).is_some_and(changes_scripts) =>
        {
            node.require(Requirement::User)
        }
        RequiredPermissions::Authenticated => node.require(Requirement::User),
        // Skip the check, since the command's first request to the node performs it anyway.
        RequiredPermissions::Keys([_])
            if command.keys == KeySpec::First && arguments.len() <= 3 =>
        {
            Ok(())
        }
        RequiredPermissions::Keys(permissions) => match &objects(command, &bucket, arguments)[..] {
            [] if matches!(command.keys, KeySpec::Counted(_)) => {
                node.authorize(permissions, Resource::AnyKey(&bucket))
            }
            [] => node.require(Requirement::User),
            objects => {
                objects.iter().try_for_each(|key| node.authorize(permissions, Resource::Key(key)))
            }
        },
        RequiredPermissions::AnyKey(permissions) => {
            node.authorize(permissions, Resource::AnyKey(&bucket))
        }
        RequiredPermissions::Database(permissions) => {
            node.authorize(permissions, Resource::AllKeys(&bucket))
        }
        RequiredPermissions::AllDatabases(permissions) => {
            (0..DATABASE_COUNT).try_for_each(|number| {
                node.authorize(permissions, Resource::AllKeys(&database::bucket(number)))
            })
        }
    }
}

/// The keys that a command names. Invalid names are skipped here and rejected later.
fn objects(command: &Command, database: &BucketName, arguments: &[Bytes]) -> Vec<ObjectKey> {
    let object = |bucket: &BucketName, name: &Bytes| {
        Some(ObjectKey::new(bucket.clone(), Key::new(name.clone()).ok()?))
    };
    if command.keys == KeySpec::BucketAndKey {
        let [_, bucket, name, ..] = arguments else { return Vec::new() };
        let bucket = BucketName::new(bucket.clone()).ok();
        return bucket.and_then(|bucket| object(&bucket, name)).into_iter().collect();
    }
    command.keys.extract(arguments).filter_map(|name| object(database, name)).collect()
}
