//! Redis commands in the simulator: a model of Redis, and the checker that compares histories with it.

mod history;
mod model;

use std::future::ready;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::object::{Key, ObjectKey};
use stator_redis::{
    Client, Command, CommandResult, ExecPlan, Failure, Host, QueuedCommand, Reply, Script,
    ScriptCommands, Transaction,
};

pub use self::history::{CommandCall, CommandHistory, Completion};
pub use self::model::{Model, replies_match};

/// A host without limits or users.
#[derive(Clone, Copy, Debug)]
pub struct PlainHost {
    /// The script interpreter.
    pub scripts: fn(Script, ScriptCommands) -> CommandResult,
}

impl Default for PlainHost {
    fn default() -> Self {
        Self { scripts: |_, _| Err(Failure::err("this host has no interpreter")) }
    }
}

impl Host for PlainHost {
    fn max_key_bytes(&self) -> usize {
        Key::MAX_LEN
    }

    fn random(&self) -> u64 {
        0
    }

    fn check(&self, _permission: Permission, _key: &ObjectKey) -> Result<(), Denied> {
        Ok(())
    }

    fn cache_script(&self, _source: &Bytes) -> Result<(), Failure> {
        Ok(())
    }

    fn find_script(&self, _digest: &[u8]) -> Option<Bytes> {
        None
    }

    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, CommandResult> {
        ready((self.scripts)(script, commands)).boxed()
    }
}

/// Splits a command line into arguments at spaces.
pub fn split_args(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

pub async fn execute(client: Client<'_>, arguments: &[Bytes]) -> CommandResult {
    client.execute(Command::lookup(arguments)?, arguments).await
}

/// Sends `MULTI`, these commands and `EXEC`, as a connection would.
pub async fn transact(
    client: Client<'_>,
    transaction: &mut Transaction,
    lines: &[String],
) -> CommandResult {
    transaction.begin()?;
    for line in lines {
        let arguments = split_args(line);
        transaction.enqueue(
            QueuedCommand { command: Command::lookup(&arguments)?, arguments },
            usize::MAX,
        )?;
    }
    let queued = match transaction.execute(client.database, |number| number)? {
        ExecPlan::Atomic(step) => return step.run(client).await,
        ExecPlan::Mixed(_) => return Err(Failure::err("this transaction needs a connection")),
        ExecPlan::Sequential(queued) => queued,
    };
    let mut replies = Vec::new();
    for QueuedCommand { command, arguments } in queued {
        replies.push(client.execute(command, &arguments).await.unwrap_or_else(Failure::into_reply));
    }
    Ok(Reply::Array(replies))
}
