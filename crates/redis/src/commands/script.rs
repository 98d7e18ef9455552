//! Scripts, which many libraries use for locks and limits. A script runs on a draft of its key, so it is one atomic step.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Right};
use stator_core::object::ObjectKey;
use stator_db::{Budget, Draft, MAX_REQUEST_BYTES, Resources};
use xxhash_rust::xxh3::xxh3_64;

use crate::Arity::AtLeast;
use crate::call::Call;
use crate::{Access, Answer, Client, Command, Failure, Host, Keys, Reply, Rights};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("EVAL", AtLeast(3), "Runs a script on one key", |call| eval(call).boxed())
        .keys(KEYS)
        .strong_only(),
    Command::write("EVALSHA", AtLeast(3), "Runs a script that the node knows", |call| {
        evalsha(call).boxed()
    })
    .keys(KEYS)
    .strong_only(),
];

const KEYS: Keys = Keys::Counted(2);
/// The flags of a first line `#!lua flags=…` that have no effect here.
const IGNORED_FLAGS: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// One run of a script.
#[derive(Clone, Debug)]
pub struct Script {
    /// Plain Lua.
    pub body: Bytes,
    /// All are the same.
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
}

/// Executes the commands that a script calls. It never waits, so it can go to the script's thread.
pub struct ScriptCommands {
    draft: Draft,
    database: u8,
    declared: Option<Bytes>,
    max_key_bytes: usize,
    random: u64,
    may_write: bool,
    may_delete: Result<(), Denied>,
}

/// `EVAL script 1 key [argument …]`.
async fn eval(call: Call<'_>) -> Answer {
    call.client.host.keep_script(call.arg(1))?;
    run(call, call.arg(1)).await
}

/// `EVALSHA digest 1 key [argument …]`.
async fn evalsha(call: Call<'_>) -> Answer {
    let source = call.client.host.find_script(call.arg(1));
    run(
        call,
        &source
            .ok_or_else(|| Failure::other("NOSCRIPT", "No matching script. Please use EVAL."))?,
    )
    .await
}

async fn run(call: Call<'_>, source: &Bytes) -> Answer {
    let count = usize::try_from(call.integer(2)?)
        .map_err(|_| Failure::err("Number of keys can't be negative"))?;
    let Some((keys, arguments)) = call.rest(3).split_at_checked(count) else {
        return Err(Failure::err("Number of keys can't be greater than number of args"));
    };
    if keys.iter().any(|key| *key != keys[0]) {
        return Err(Failure::err(format!(
            "the script declares {count} keys, but it can change only one in one step: split it, or keep what \
             belongs together under one key"
        )));
    }
    let ((body, may_write), host) = (script_body(source)?, call.client.host);
    let key = keys.first().map(|name| call.client.key(name)).transpose()?;
    let run = |draft: Draft| {
        let script =
            Script { body: body.clone(), keys: keys.to_vec(), arguments: arguments.to_vec() };
        let commands = ScriptCommands {
            draft,
            database: call.client.database,
            declared: keys.first().cloned(),
            max_key_bytes: host.max_key_bytes(),
            random: host.random(),
            may_write,
            may_delete: key.as_ref().map_or(Ok(()), |key| host.check(Right::Delete, key)),
        };
        async move {
            let reply = host.run_script(script, commands).await?;
            call.reserve(reply.bytes()).await.map(|()| reply)
        }
    };
    match &key {
        Some(key) => call.db.modify(key, run).await,
        None => run(Draft::without_key(call.db)).await,
    }
}

/// A script without its first line `#!lua [flags=…]`, and whether the flags allow writes. Line numbers stay the same.
pub fn script_body(source: &Bytes) -> Result<(Bytes, bool), Failure> {
    if !source.starts_with(b"#!") {
        return Ok((source.clone(), true));
    }
    let end = source.iter().position(|&byte| byte == b'\n');
    let end = end.ok_or_else(|| Failure::err("Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&source[..end]);
    let (mut words, mut may_write) = (line.split_ascii_whitespace(), true);
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(Failure::err(format!("Unexpected engine in script shebang: {engine}")));
    }
    for word in words {
        let unknown = || Failure::err(format!("Unknown lua shebang option: {word}"));
        for flag in word.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(',') {
            may_write &= flag != "no-writes";
            if flag != "no-writes" && !IGNORED_FLAGS.contains(&flag) {
                return Err(Failure::err(format!("Unexpected flag in script shebang: {flag}")));
            }
        }
    }
    Ok((source.slice(end..), may_write))
}

impl ScriptCommands {
    /// Executes one command. An error is a [`Reply::Error`].
    pub fn call(&mut self, arguments: &[Bytes]) -> Reply {
        self.random = xxh3_64(&self.random.to_le_bytes());
        self.execute(arguments).unwrap_or_else(Failure::into_reply)
    }

    fn execute(&self, arguments: &[Bytes]) -> Answer {
        let command = Command::of(arguments)?;
        if !command.fits_draft() || COMMANDS.iter().any(|script| script.name == command.name) {
            return Err(Failure::err(format!("{} can't be used in a script", command.name)));
        }
        if let Some(other) =
            command.keys.among(arguments).find(|key| Some(*key) != self.declared.as_ref())
        {
            return Err(Failure::err(format!(
                "the script uses the key '{}', which is not the one that it declares",
                String::from_utf8_lossy(other)
            )));
        }
        if command.access == Access::Writes && !self.may_write {
            return Err(Failure::err("Write commands are not allowed from read-only scripts."));
        }
        if matches!(command.rights, Rights::Keys(rights) if rights.contains(&Right::Delete)) {
            self.may_delete.clone()?;
        }
        let budget = Budget::new(Arc::new(Fixed(MAX_REQUEST_BYTES)));
        let db = self.draft.db().with_budget(&budget);
        let client = Client { db: &db, host: self, database: self.database };
        let answer = client.execute_on(&self.draft, command, arguments).now_or_never();
        answer.unwrap_or_else(|| Err(stator_db::Error::Mismatched.into()))
    }
}

/// The memory for a command inside a script, which has a thread of its own and never waits.
struct Fixed(usize);

impl Resources for Fixed {
    fn try_grow(&self, total: usize) -> bool {
        total <= self.0
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        ready(self.try_grow(total)).boxed()
    }

    fn pause(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}

/// The host of the commands inside a script. The script's own limit bounds their memory.
impl Host for ScriptCommands {
    fn max_key_bytes(&self) -> usize {
        self.max_key_bytes
    }

    fn random(&self) -> u64 {
        self.random
    }

    fn check(&self, right: Right, _key: &ObjectKey) -> Result<(), Denied> {
        if right == Right::Delete { self.may_delete.clone() } else { Ok(()) }
    }

    fn keep_script(&self, _source: &Bytes) -> Result<(), Failure> {
        Ok(())
    }

    fn find_script(&self, _digest: &[u8]) -> Option<Bytes> {
        None
    }

    fn run_script(&self, _script: Script, _commands: ScriptCommands) -> BoxFuture<'_, Answer> {
        ready(Err(Failure::err("a script can't run another"))).boxed()
    }
}
