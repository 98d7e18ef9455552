//! What each command requires of its user, with the same result as if each request to the node were checked alone, but
//! before the first of them: what a client may not do must not depend on what is stored.

use bytes::Bytes;
use stator_core::access::Denied;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_redis::database::{self, DATABASE_COUNT};
use stator_redis::{Command, KeySpec, RequiredPermissions, SessionCommand};

use crate::access::{Guarded, Needs, On};

/// Refuses a client that may not send this command with these arguments.
pub(super) fn check(
    node: &Guarded,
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
            node.may(Needs::User)
        }
        RequiredPermissions::Authenticated => node.may(Needs::User),
        // The first request to the node needs the same.
        RequiredPermissions::Keys([_])
            if command.keys == KeySpec::First && arguments.len() <= 3 =>
        {
            Ok(())
        }
        RequiredPermissions::Keys(rights) => match &objects(command, &bucket, arguments)[..] {
            [] if matches!(command.keys, KeySpec::Counted(_)) => {
                node.may_all(rights, On::Some(&bucket))
            }
            [] => node.may(Needs::User),
            objects => objects.iter().try_for_each(|key| node.may_all(rights, On::Key(key))),
        },
        RequiredPermissions::AnyKey(rights) => node.may_all(rights, On::Some(&bucket)),
        RequiredPermissions::Database(rights) => node.may_all(rights, On::All(&bucket)),
        RequiredPermissions::AllDatabases(rights) => (0..DATABASE_COUNT)
            .try_for_each(|number| node.may_all(rights, On::All(&database::bucket(number)))),
    }
}

/// The objects that a request names. Names that no object can have are left out: they are refused later.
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
