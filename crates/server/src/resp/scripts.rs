//! The script cache, and the threads that run scripts.

mod threads;

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use stator_core::admission::UserId;
use stator_redis::{CommandResult, Failure, Script, ScriptCommands};
use stator_script::MAX_SOURCE_BYTES;

use self::threads::{Owner, Priority, Threads};
use crate::access::GuardedBackend;

/// The capacity of the script cache, in bytes.
const MAX_CACHE_BYTES: usize = 16 << 20;
/// The cache overhead per script: its digest, its slot and their allocations.
const ENTRY_OVERHEAD: usize = 256;

pub(super) struct Scripts {
    cache: Mutex<Cache>,
    threads: Threads,
}

#[derive(Default)]
struct Cache {
    /// Each script, with the user who sent it first.
    by_digest: HashMap<String, (UserId, Bytes)>,
    bytes_by_user: HashMap<UserId, usize>,
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self { cache: Mutex::default(), threads: Threads::new() }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    /// Caches a script and returns its digest. A full cache drops the scripts of the user who has the most.
    /// That is safe, because clients resend missing scripts.
    pub(super) fn insert(&self, user: UserId, script: &Bytes) -> Result<String, Failure> {
        if script.len() > MAX_SOURCE_BYTES {
            return Err(Failure::err(format!(
                "the script has {} bytes: at most {MAX_SOURCE_BYTES} are allowed",
                script.len()
            )));
        }
        let (digest, bytes) = (stator_script::digest(script), script.len() + ENTRY_OVERHEAD);
        let mut cache = self.cache();
        if !cache.by_digest.contains_key(&digest) {
            while cache.bytes_by_user.values().sum::<usize>() + bytes > MAX_CACHE_BYTES
                && let Some((&largest, _)) =
                    cache.bytes_by_user.iter().max_by_key(|(_, bytes)| **bytes)
            {
                cache.bytes_by_user.remove(&largest);
                cache.by_digest.retain(|_, (owner, _)| *owner != largest);
            }
            *cache.bytes_by_user.entry(user).or_default() += bytes;
            // Copy the script, so that it doesn't keep a larger request buffer alive.
            cache.by_digest.insert(digest.clone(), (user, Bytes::copy_from_slice(script)));
        }
        Ok(digest)
    }

    pub(super) fn get(&self, digest: &[u8]) -> Option<Bytes> {
        let digest: &[u8; 40] = digest.try_into().ok()?;
        let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.cache().by_digest.get(&digest).map(|(_, script)| script.clone())
    }

    /// Runs a script on a thread of its own.
    pub(super) async fn run(
        &self,
        client: &GuardedBackend,
        script: Script,
        commands: ScriptCommands,
        timeout: Duration,
    ) -> CommandResult {
        let owner = match client.caller().user() {
            Some(name) if client.is_enforced() => Owner::User(name.as_str().to_owned()),
            _ => Owner::Connection(std::ptr::from_ref(client).addr()),
        };
        let priority =
            if commands.memory().is_reserved { Priority::High } else { Priority::Normal };
        let execute = move || stator_script::execute(&script, commands, timeout);
        self.threads.run(owner, priority, execute).await?
    }

    pub(super) fn clear(&self) {
        *self.cache() = Cache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_overhead_counts_towards_cache_limit() {
        let scripts = Scripts::new();
        let insert = |number: usize| {
            scripts.insert(UserId(1), &number.to_string().into()).expect("it is short")
        };
        let first = insert(0);
        assert!(scripts.get(first.as_bytes()).is_some());
        for number in 1..=65_536 {
            insert(number);
        }
        assert_eq!(scripts.get(first.as_bytes()), None);
    }
}
