//! The scripts that clients have sent, and the threads that run them.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use stator_redis::{Answer, Failure, Script, ScriptCommands};
use stator_script::Limits;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::access::Guarded;

/// The longest script, so that compiling it holds up nobody.
const LONGEST: usize = 64 * 1024;
/// How many bytes of scripts are kept.
const KEPT: usize = 16 * 1024 * 1024;
/// How many scripts run at a time; others wait.
const THREADS: usize = 4;
/// The memory that a script may use.
const MEMORY: usize = 64 << 20;
/// The most that one running script allocates, inside and outside the interpreter.
pub(super) const MAX_SCRIPT_BYTES: usize = 96 << 20;

pub(super) struct Scripts {
    kept: Mutex<Kept>,
    /// Shards never run a script, so that none holds them up.
    threads: Semaphore,
}

#[derive(Default)]
struct Kept {
    by_digest: HashMap<String, Bytes>,
    bytes: usize,
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self { kept: Mutex::default(), threads: Semaphore::new(THREADS) }
    }

    fn kept(&self) -> std::sync::MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a script, and returns its name. If there is no room, all others are dropped: clients send them again.
    pub(super) fn keep(&self, script: &Bytes) -> Result<String, Failure> {
        if script.len() > LONGEST {
            let text =
                format!("the script has {} bytes: at most {LONGEST} are allowed", script.len());
            return Err(Failure::err(text));
        }
        let digest = stator_script::digest(script);
        let mut kept = self.kept();
        if !kept.by_digest.contains_key(&digest) {
            if kept.bytes + script.len() > KEPT {
                *kept = Kept::default();
            }
            kept.bytes += script.len();
            // The request that brought it may be much larger.
            kept.by_digest.insert(digest.clone(), Bytes::copy_from_slice(script));
        }
        Ok(digest)
    }

    pub(super) fn find(&self, digest: &[u8]) -> Option<Bytes> {
        let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.kept().by_digest.get(&digest).cloned()
    }

    /// Runs a script on a thread of its own.
    pub(super) async fn run(
        &self,
        _client: &Guarded,
        script: Script,
        commands: ScriptCommands,
        time: Duration,
    ) -> Answer {
        // `acquire` fails only if the semaphore is closed, and this one never is.
        let _thread = self.threads.acquire().await.ok();
        let limits = Limits { time, memory: MEMORY };
        let answer = spawn_blocking(move || stator_script::execute(script, commands, limits));
        answer.await.map_err(|_| stator_db::Error::Mismatched)?
    }

    pub(super) fn forget_all(&self) {
        *self.kept() = Kept::default();
    }
}
