//! What each command requires of its user, with the same result as if each request to the node were checked alone, but
//! before the first of them: what a client may not do must not depend on what is stored.

use bytes::Bytes;
use stator_core::access::{Denied, Right};
use stator_core::object::{BucketName, Key, ObjectKey};

use super::batch::Access;
use super::call::database;
use super::commands::connection::DATABASES;
use super::table::{Answerer, Command, Keys};
use crate::access::{Guarded, Needs, On};

impl Command {
    /// The rights that it requires on the keys that it names, or on the database.
    pub(super) fn needs(&self) -> Needs {
        match self.name {
            "AUTH" | "HELLO" | "QUIT" | "RESET" => Needs::Nothing,
            "STATOR.LOCATE" => Needs::User,
            "SET" | "SETEX" | "PSETEX" | "MSET" | "STATOR.PUT" => Needs::Keys(&[Right::Write]),
            "SORT" => Needs::Keys(&[Right::Read]),
            "STATOR.DEL" => Needs::Keys(&[Right::Delete]),
            // They say whether there was a value.
            "DEL" | "UNLINK" | "GETDEL" => Needs::Keys(&[Right::Read, Right::Delete]),
            _ => match self.answerer {
                Answerer::Connection(_) | Answerer::Nobody(_) => Needs::User,
                Answerer::Node(Access::Reads, _) => Needs::Keys(&[Right::Read]),
                Answerer::Node(Access::Scans, _) => Needs::Some(&[Right::List]),
                Answerer::Node(Access::Clears, _) => Needs::All(&[Right::List, Right::Delete]),
                Answerer::Node(Access::Writes, _) | Answerer::OfStrong(_) => {
                    Needs::Keys(&[Right::Read, Right::Write])
                }
            },
        }
    }

    /// Refuses a client that may not send this command with these arguments.
    pub(super) fn check(
        &self,
        node: &Guarded,
        number: u8,
        arguments: &[Bytes],
    ) -> Result<(), Denied> {
        if !node.is_enforced() {
            return Ok(());
        }
        let needs = self.needs();
        match needs {
            // The first request to the node needs the same.
            Needs::Keys([_]) if self.keys == Keys::First && arguments.len() <= 3 => Ok(()),
            Needs::Keys(rights) => {
                let objects = self.objects(number, arguments);
                objects.iter().try_for_each(|key| node.may_all(rights, On::Key(key)))?;
                // A script without keys, for instance.
                if objects.is_empty() { node.may(Needs::User) } else { Ok(()) }
            }
            Needs::Some(rights) => match database(number) {
                Ok(bucket) => node.may_all(rights, On::Some(&bucket)),
                Err(_) => Ok(()),
            },
            Needs::All(rights) => {
                let all = if self.name == "FLUSHALL" { 0..DATABASES } else { number..number + 1 };
                let buckets = all.filter_map(|number| database(number).ok());
                buckets.into_iter().try_for_each(|bucket| node.may_all(rights, On::All(&bucket)))
            }
            Needs::Nothing | Needs::User | Needs::Cluster(_) => node.may(needs),
        }
    }

    /// The objects that a request names. Names that no object can have are left out: they are refused later.
    fn objects(&self, number: u8, arguments: &[Bytes]) -> Vec<ObjectKey> {
        let object = |bucket: &BucketName, name: &Bytes| {
            Some(ObjectKey::new(bucket.clone(), Key::new(name.clone()).ok()?))
        };
        if self.keys == Keys::OfBucket {
            let [_, bucket, name, ..] = arguments else { return Vec::new() };
            let bucket = BucketName::new(bucket.clone()).ok();
            return bucket.and_then(|bucket| object(&bucket, name)).into_iter().collect();
        }
        let Ok(bucket) = database(number) else { return Vec::new() };
        self.keys.among(arguments).filter_map(|name| object(&bucket, name)).collect()
    }
}
