//! The scripts that clients have sent, and the threads that run them.

mod threads;

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use stator_redis::{CommandResult, Failure, Script, ScriptCommands};
use stator_script::MAX_SOURCE_BYTES;

use self::threads::{Owner, Priority, Threads};
use crate::access::Guarded;

/// How many bytes of scripts are kept.
const MAX_CACHE_BYTES: usize = 16 << 20;
/// What a script takes in the cache beside its text: its digest, its slot, and their allocations.
const ENTRY_BYTES: usize = 256;

pub(super) struct Scripts {
    cache: Mutex<Cache>,
    threads: Threads,
}

#[derive(Default)]
struct Cache {
    by_digest: HashMap<String, Bytes>,
    bytes: usize,
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self { cache: Mutex::default(), threads: Threads::new() }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a script, and returns its name. If there is no room, all others are dropped: clients send them again.
    pub(super) fn keep(&self, script: &Bytes) -> Result<String, Failure> {
        if script.len() > MAX_SOURCE_BYTES {
            return Err(Failure::err(format!(
                "the script has {} bytes: at most {MAX_SOURCE_BYTES} are allowed",
                script.len()
            )));
        }
        let (digest, bytes) = (stator_script::digest(script), script.len() + ENTRY_BYTES);
        let mut cache = self.cache();
        if !cache.by_digest.contains_key(&digest) {
            if cache.bytes + bytes > MAX_CACHE_BYTES {
                *cache = Cache::default();
            }
            cache.bytes += bytes;
            // The request that brought it may be much larger.
            cache.by_digest.insert(digest.clone(), Bytes::copy_from_slice(script));
        }
        Ok(digest)
    }

    pub(super) fn find(&self, digest: &[u8]) -> Option<Bytes> {
        let digest: &[u8; 40] = digest.try_into().ok()?;
        let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.cache().by_digest.get(&digest).cloned()
    }

    /// Runs a script on a thread of its own.
    pub(super) async fn run(
        &self,
        client: &Guarded,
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

    pub(super) fn forget_all(&self) {
        *self.cache() = Cache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_scripts_fill_the_cache_too() {
        let scripts = Scripts::new();
        let keep = |number: usize| scripts.keep(&number.to_string().into()).expect("it is short");
        let first = keep(0);
        assert!(scripts.find(first.as_bytes()).is_some());
        for number in 1..=65_536 {
            keep(number);
        }
        assert_eq!(scripts.find(first.as_bytes()), None);
    }
}
