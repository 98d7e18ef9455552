//! Lua scripts, which many libraries use for locks and rate limits. A script runs on a draft of its key,
//! which makes it atomic.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::object::ObjectKey;
use stator_db::{Draft, RequestBudget, Resources};
use xxhash_rust::xxh3::xxh3_64;

use crate::Arity::AtLeast;
use crate::call::Call;
use crate::{
    Access, Client, Command, CommandResult, Failure, Host, KeySpec, Reply, RequiredPermissions,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("EVAL", AtLeast(3), "Runs a script on one key", |call| eval(call).boxed())
        .keys(KEYS)
        .strong_only(),
    Command::write("EVALSHA", AtLeast(3), "Runs a cached script", |call| evalsha(call).boxed())
        .keys(KEYS)
        .strong_only(),
];

const KEYS: KeySpec = KeySpec::Counted(2);
/// Shebang flags (`#!lua flags=…`) that are accepted but have no effect.
const IGNORED_FLAGS: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
/// A reply up to this size may be kept in memory while waiting for its reservation.
const MAX_UNRESERVED_REPLY_BYTES: usize = 16 << 10;

/// The memory limits of one script run, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct ScriptMemory {
    /// The limit for the interpreter. It also applies separately to converted data: the reply, command
    /// arguments and JSON.
    pub interpreter: usize,
    /// The combined limit for the interpreter, converted data and the command in flight.
    pub total: usize,
    /// Whether the request has reserved this memory. If not, running out aborts the run even inside `pcall`.
    pub is_reserved: bool,
}

impl ScriptMemory {
    /// An upper bound on the memory that a run uses beyond `total`: the thread's stack, and errors with their
    /// tracebacks.
    pub const MAX_OVERHEAD_BYTES: usize = 16 << 20;
    /// The limits for a first attempt, enough for most scripts. Only a few scripts run at once, so this
    /// memory counts as fixed node overhead and needs no reservation.
    const SMALL: Self = Self { interpreter: 4 << 20, total: 8 << 20, is_reserved: false };
    /// The limits for a rerun. They leave room for the key's value within [`stator_db::MAX_REQUEST_BYTES`].
    const FULL: Self = Self { interpreter: 64 << 20, total: 160 << 20, is_reserved: true };

    /// The error for a run that exceeds these limits. A script can't forge it.
    pub fn limit_error(self) -> Failure {
        Failure::err(format!(
            "the script needs more than {} bytes of memory, or {} with its commands and its reply: \
             nothing was written. Handle less data in one run",
            self.interpreter, self.total
        ))
    }
}

/// One run of a script.
#[derive(Clone, Debug)]
pub struct Script {
    /// The Lua source, without a shebang.
    pub body: Bytes,
    /// The declared keys, which are all equal.
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
}

/// Executes the commands that a script calls. It never waits, so it can run on the script's thread.
pub struct ScriptCommands {
    draft: Draft,
    database: u8,
    declared_key: Option<Bytes>,
    max_key_bytes: usize,
    random: u64,
    may_write: bool,
    may_delete: Result<(), Denied>,
    memory: ScriptMemory,
}

/// `EVAL script 1 key [argument …]`.
async fn eval(call: Call<'_>) -> CommandResult {
    call.client.host.cache_script(call.arg(1))?;
    run(call, call.arg(1)).await
}

/// `EVALSHA digest 1 key [argument …]`.
async fn evalsha(call: Call<'_>) -> CommandResult {
    let source = call.client.host.find_script(call.arg(1));
    run(
        call,
        &source
            .ok_or_else(|| Failure::other("NOSCRIPT", "No matching script. Please use EVAL."))?,
    )
    .await
}

async fn run(call: Call<'_>, source: &Bytes) -> CommandResult {
    let count = usize::try_from(call.integer(2)?)
        .map_err(|_| Failure::err("Number of keys can't be negative"))?;
    let Some((keys, arguments)) = call.args_from(3).split_at_checked(count) else {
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
    let start = |draft: &Draft, memory| {
        let script =
            Script { body: body.clone(), keys: keys.to_vec(), arguments: arguments.to_vec() };
        let commands = ScriptCommands {
            draft: draft.clone(),
            database: call.client.database,
            declared_key: keys.first().cloned(),
            max_key_bytes: host.max_key_bytes(),
            random: host.random(),
            may_write,
            may_delete: key.as_ref().map_or(Ok(()), |key| host.check(Permission::Delete, key)),
            memory,
        };
        host.run_script(script, commands)
    };
    let budget = call.db.budget();
    let run = |draft| run_with_budget(budget, draft, &start);
    let (reply, reply_budget) = match &key {
        Some(key) => call.db.modify(key, run).await?,
        None => run(Draft::without_key(call.db)).await?,
    };
    // The request keeps the memory it was granted, so reserving it again doesn't wait.
    drop(reply_budget);
    budget.hold(reply.bytes()).await?;
    Ok(reply)
}

/// Runs a script with the small memory limit, and reruns it with a reservation if that isn't enough. Returns
/// the reply and its reservation, which is made before the commit so that a successful write always gets a
/// reply.
async fn run_with_budget<'a>(
    budget: &RequestBudget,
    draft: Draft,
    start: &(impl Fn(&Draft, ScriptMemory) -> BoxFuture<'a, CommandResult> + Sync),
) -> Result<(Reply, RequestBudget), Failure> {
    let reply_budget = budget.scope();
    let first_attempt = async {
        let reply = start(&draft, ScriptMemory::SMALL).await?;
        let bytes = reply.bytes();
        if bytes <= MAX_UNRESERVED_REPLY_BYTES {
            reply_budget.hold(bytes).await?;
        } else if reply_budget.hold(bytes).now_or_never() != Some(Ok(())) {
            // Don't wait here: any number of requests could then be holding large unreserved replies.
            return Err(ScriptMemory::SMALL.limit_error());
        }
        Ok(reply)
    };
    match draft.undo_on_error(first_attempt).await {
        Err(failure) if failure == ScriptMemory::SMALL.limit_error() => {}
        result => return Ok((result?, reply_budget)),
    }
    let reservation = budget.scope();
    reservation.hold(ScriptMemory::FULL.total + ScriptMemory::MAX_OVERHEAD_BYTES).await?;
    let reply = start(&draft, ScriptMemory::FULL).await?;
    drop(reservation);
    reply_budget.hold(reply.bytes()).await?;
    Ok((reply, reply_budget))
}

/// Strips the shebang (`#!lua [flags=…]`) from a script, preserving line numbers. Also returns whether its
/// flags allow writes.
pub fn script_body(source: &Bytes) -> Result<(Bytes, bool), Failure> {
    if !source.starts_with(b"#!") {
        return Ok((source.clone(), true));
    }
    let end = source.iter().position(|&byte| byte == b'\n');
    let end = end.ok_or_else(|| Failure::err("Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&source[..end]);
    let (mut args, mut may_write) = (line.split_ascii_whitespace(), true);
    if let Some(engine) = args.next().filter(|engine| *engine != "#!lua") {
        return Err(Failure::err(format!("Unexpected engine in script shebang: {engine}")));
    }
    for arg in args {
        let unknown = || Failure::err(format!("Unknown lua shebang option: {arg}"));
        for flag in arg.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(',') {
            may_write &= flag != "no-writes";
            if flag != "no-writes" && !IGNORED_FLAGS.contains(&flag) {
                return Err(Failure::err(format!("Unexpected flag in script shebang: {flag}")));
            }
        }
    }
    Ok((source.slice(end..), may_write))
}

impl ScriptCommands {
    pub const fn memory(&self) -> ScriptMemory {
        self.memory
    }

    /// Executes one command. Returns `None` if it needs more than `max_bytes` of memory. Errors are returned
    /// as [`Reply::Error`].
    pub fn call(&mut self, arguments: &[Bytes], max_bytes: usize) -> Option<Reply> {
        self.random = xxh3_64(&self.random.to_le_bytes());
        let memory = Arc::new(FixedMemory { max_bytes, is_exceeded: AtomicBool::new(false) });
        let result =
            self.execute(arguments, &RequestBudget::new(Arc::<FixedMemory>::clone(&memory)));
        (!memory.is_exceeded.load(Relaxed)).then(|| result.unwrap_or_else(Failure::into_reply))
    }

    fn execute(&self, arguments: &[Bytes], budget: &RequestBudget) -> CommandResult {
        let command = Command::lookup(arguments)?;
        if !command.can_run_on_draft() || COMMANDS.iter().any(|script| script.name == command.name)
        {
            return Err(Failure::err(format!("{} can't be used in a script", command.name)));
        }
        if let Some(undeclared_key) =
            command.keys.extract(arguments).find(|key| Some(*key) != self.declared_key.as_ref())
        {
            return Err(Failure::err(format!(
                "the script uses the key '{}', which is not the one that it declares",
                String::from_utf8_lossy(undeclared_key)
            )));
        }
        if command.access == Access::Writes && !self.may_write {
            return Err(Failure::err("Write commands are not allowed from read-only scripts."));
        }
        if matches!(command.permissions, RequiredPermissions::Keys(permissions) if permissions.contains(&Permission::Delete))
        {
            self.may_delete.clone()?;
        }
        let db = self.draft.db().with_budget(budget);
        let client = Client { db: &db, host: self, database: self.database };
        let result = client.execute_on_draft(&self.draft, command, arguments).now_or_never();
        result.unwrap_or_else(|| Err(stator_db::Error::UnexpectedResponse.into()))
    }
}

/// A fixed memory limit for a command inside a script, which runs on its own thread and never waits.
struct FixedMemory {
    max_bytes: usize,
    is_exceeded: AtomicBool,
}

impl Resources for FixedMemory {
    fn try_grow(&self, total: usize) -> bool {
        total <= self.max_bytes
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        let fits = self.try_grow(total);
        self.is_exceeded.fetch_or(!fits, Relaxed);
        ready(fits).boxed()
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}

/// The host of the commands inside a script.
impl Host for ScriptCommands {
    fn max_key_bytes(&self) -> usize {
        self.max_key_bytes
    }

    fn random(&self) -> u64 {
        self.random
    }

    fn check(&self, permission: Permission, _key: &ObjectKey) -> Result<(), Denied> {
        if permission == Permission::Delete { self.may_delete.clone() } else { Ok(()) }
    }

    fn cache_script(&self, _source: &Bytes) -> Result<(), Failure> {
        Ok(())
    }

    fn find_script(&self, _digest: &[u8]) -> Option<Bytes> {
        None
    }

    fn run_script(
        &self,
        _script: Script,
        _commands: ScriptCommands,
    ) -> BoxFuture<'_, CommandResult> {
        ready(Err(Failure::err("a script can't run another"))).boxed()
    }
}
