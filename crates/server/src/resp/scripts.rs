//! The scripts that clients have sent, and the threads that run them.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use stator_redis::{Answer, Failure, Reply, Script, ScriptCommands};
use stator_script::{Limits, Reply as Value, Stopped};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The longest script, so that compiling it holds up nobody.
const LONGEST: usize = 64 * 1024;
/// How many bytes of scripts are kept.
const KEPT: usize = 16 * 1024 * 1024;
/// How many scripts run at a time; others wait.
const THREADS: usize = 4;
/// The memory that a script may use.
const MEMORY: usize = 64 << 20;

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
        script: Script,
        mut commands: ScriptCommands,
        time: Duration,
    ) -> Answer {
        // `acquire` fails only if the semaphore is closed, and this one never is.
        let _thread = self.threads.acquire().await.ok();
        let run = spawn_blocking(move || {
            let command = |request: Vec<Bytes>| value(commands.call(&request));
            let limits = Limits { time, memory: MEMORY };
            stator_script::run(&script.body, &script.keys, &script.arguments, limits, command)
        });
        match run.await.map_err(|_| stator_db::Error::Mismatched)? {
            Ok(value) => Ok(reply(value)),
            Err(Stopped::Raised(text)) => Err(Failure::Raised(text)),
            Err(Stopped::OutOfTime) => Err(Failure::refused(format!(
                "the script ran for longer than {time:?}, so it was stopped and nothing was written"
            ))),
            Err(Stopped::OutOfMemory) => Err(Failure::err(format!(
                "the script needs more than {MEMORY} bytes of memory: nothing was written"
            ))),
        }
    }

    pub(super) fn forget_all(&self) {
        *self.kept() = Kept::default();
    }
}

/// A reply as scripts see it.
fn value(reply: Reply) -> Value {
    match reply {
        Reply::Simple(text) => Value::Status(text.into()),
        Reply::Status(text) => Value::Status(text),
        Reply::Error(text) => Value::Error(text),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Bulk(bytes) | Reply::Reserved(bytes) => Value::Bytes(bytes),
        Reply::Score(score) => Value::Bytes(Reply::score_text(score).into()),
        Reply::Array(replies) | Reply::Set(replies) => {
            Value::Array(replies.into_iter().map(value).collect())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            Value::Array(pairs.into_iter().flat_map(<[_; 2]>::from).map(value).collect())
        }
        // Drafts give no other replies.
        _ => Value::Nothing,
    }
}

/// The result of a script as a reply.
fn reply(value: Value) -> Reply {
    match value {
        Value::Status(text) => Reply::Status(text),
        Value::Error(text) => Reply::Error(text),
        Value::Integer(number) => Reply::Integer(number),
        Value::Bytes(bytes) => Reply::Bulk(bytes),
        Value::Nothing => Reply::Null,
        Value::Array(values) => Reply::Array(values.into_iter().map(reply).collect()),
    }
}
