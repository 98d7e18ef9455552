//! The commands between `MULTI` and `EXEC`.
//!
//! If all commands use the same strong key, they run as one atomic step, provided that the key has not
//! changed since any `WATCH`. Keyless commands may be mixed in; those with side effects, such as `PUBLISH`,
//! run after the commit. Other transactions run in order, but without isolation. If a command or a `WATCH`
//! was refused, nothing runs, since the client may not have noticed the error.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use stator_db::{Draft, Watch};

use crate::{
    Access, Client, Command, CommandResult, Failure, KeySpec, Reply, SessionCommand, database,
    parse_integer,
};

/// The memory overhead of each queued command and of each argument.
const OVERHEAD: usize = 64;

/// The time limit for an atomic transaction, since it blocks other clients of its key.
const MAX_DURATION: Duration = Duration::from_secs(10);

const ABORT_TIMEOUT: &str =
    "Transaction discarded because it took more than 10 s: send fewer commands";
const ABORT_PREVIOUS_ERRORS: &str = "Transaction discarded because of previous errors.";
const ABORT_WATCH_REFUSED: &str = "Transaction discarded because WATCH was refused: others may \
     have changed the keys. To accept that, send UNWATCH before MULTI";
const ABORT_UNWATCHED_KEY: &str =
    "Transaction discarded: after WATCH, all its commands must be about the watched key";

/// A command queued until `EXEC`.
#[derive(Clone, Debug)]
pub struct QueuedCommand {
    pub command: &'static Command,
    pub arguments: Vec<Bytes>,
}

/// A connection's transaction state, including its watched key.
#[derive(Debug, Default)]
pub struct Transaction {
    is_open: bool,
    commands: Vec<QueuedCommand>,
    /// The memory used by the queued commands.
    bytes: usize,
    /// The database chosen by the last queued `SELECT`, if any.
    database: Option<u8>,
    /// The reason that `EXEC` must abort, if any.
    abort_reason: Option<&'static str>,
    watched_key: Option<WatchedKey>,
}

#[derive(Clone, Debug)]
struct WatchedKey {
    database: u8,
    name: Bytes,
    /// Set once the key has been read.
    watch: Arc<OnceLock<Watch>>,
}

/// How to execute a transaction.
#[derive(Debug)]
pub enum ExecPlan {
    Atomic(AtomicStep),
    Mixed(Box<MixedPlan>),
    /// The connection executes these one after the other.
    Sequential(Vec<QueuedCommand>),
}

/// An atomic step, plus keyless commands that can't run on a draft. The connection executes the fields in
/// order, and stops if the step doesn't commit.
#[derive(Debug)]
pub struct MixedPlan {
    /// The commands up to the last flush, `AUTH`, `HELLO` or `SCRIPT` before the step.
    pub before: Vec<QueuedCommand>,
    /// The atomic step, which replies with an array if it commits.
    pub step: AtomicStep,
    /// One command for each [`Reply::Deferred`] in the step's reply.
    pub deferred: Vec<QueuedCommand>,
    /// The remaining commands, starting at the first scan or flush after the step.
    pub after: Vec<QueuedCommand>,
    /// The total number of commands.
    pub len: usize,
}

/// The work of a `WATCH` or an `EXEC` on one strong key. Its result is the command's reply.
#[derive(Debug)]
pub struct AtomicStep {
    database: u8,
    name: Bytes,
    kind: StepKind,
}

#[derive(Debug)]
enum StepKind {
    Watch(Arc<OnceLock<Watch>>),
    /// Each command is paired with its database.
    Execute {
        commands: Vec<(u8, QueuedCommand)>,
        watch: Option<Watch>,
    },
}

impl Transaction {
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn commands(&self) -> &[QueuedCommand] {
        &self.commands
    }

    /// The memory used by the queued commands.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The database chosen by the last queued `SELECT`, if any.
    pub const fn database(&self) -> Option<u8> {
        self.database
    }

    /// `MULTI`.
    pub fn begin(&mut self) -> CommandResult {
        if self.is_open {
            return Err(Failure::err("MULTI calls can not be nested"));
        }
        self.is_open = true;
        Ok(Reply::OK)
    }

    /// Whether `command` must be queued for `EXEC` rather than run immediately.
    pub fn should_queue(&self, command: &Command) -> bool {
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
        self.is_open
            && !matches!(command.session(), Some(Multi | Exec | Discard | Watch | Quit | Reset))
    }

    /// Queues a command. Aborts the transaction if the queue would exceed `max_bytes`.
    pub fn enqueue(&mut self, queued: QueuedCommand, max_bytes: usize) -> CommandResult {
        let arguments = queued.arguments.iter().map(|argument| argument.len() + OVERHEAD);
        let bytes = self.bytes + OVERHEAD + arguments.sum::<usize>();
        if bytes > max_bytes {
            self.refuse();
            let text =
                format!("the commands since MULTI take more than {max_bytes} bytes: send fewer");
            return Err(Failure::err(text));
        }
        self.database = queued.selected_database().or(self.database);
        if self.abort_reason.is_none() {
            self.bytes = bytes;
            self.commands.push(queued);
        }
        Ok(Reply::Simple("QUEUED"))
    }

    /// Records that a command was refused.
    pub fn refuse(&mut self) {
        if self.is_open {
            self.abort(ABORT_PREVIOUS_ERRORS);
        }
    }

    /// `WATCH key …`. Fails in databases 0 to 15, or if more than one key would be watched. Either failure
    /// also aborts the next transaction.
    pub fn watch(&mut self, database: u8, names: &[Bytes]) -> Result<AtomicStep, Failure> {
        if self.is_open {
            return Err(Failure::err("WATCH inside MULTI is not allowed"));
        }
        let name = names.first().cloned().unwrap_or_default();
        let is_same =
            |watched_key: &WatchedKey| watched_key.name == name && watched_key.database == database;
        let reason = if !database::is_strong(database) {
            "WATCH is not supported in databases 0 to 15: use SELECT 16, or STATOR.PUT with a context"
        } else if names.iter().any(|other| *other != name)
            || !self.watched_key.as_ref().is_none_or(is_same)
        {
            "WATCH supports one key at a time: a transaction can't depend on more"
        } else {
            let new_watch = || WatchedKey { database, name: name.clone(), watch: Arc::default() };
            let kind =
                StepKind::Watch(Arc::clone(&self.watched_key.get_or_insert_with(new_watch).watch));
            return Ok(AtomicStep { database, name, kind });
        };
        self.abort(ABORT_WATCH_REFUSED);
        Err(Failure::err(reason))
    }

    /// `DISCARD`.
    pub fn discard(&mut self) -> CommandResult {
        self.end("DISCARD").map(|_| Reply::OK)
    }

    /// `EXEC`. `resolve` maps a selected database number to the actual one, which differs if that database
    /// was made strong.
    pub fn execute(
        &mut self,
        mut selected: u8,
        resolve: impl Fn(u8) -> u8,
    ) -> Result<ExecPlan, Failure> {
        let Self { commands, abort_reason, watched_key, .. } = self.end("EXEC")?;
        if let Some(reason) = abort_reason {
            return Err(abort_error(reason));
        }
        let with_database = |queued: QueuedCommand| {
            selected = queued.selected_database().unwrap_or(selected);
            (resolve(selected), queued)
        };
        let commands: Vec<_> = commands.into_iter().map(with_database).collect();
        let has_publish = commands.iter().any(|(_, queued)| queued.is_publish());
        match (single_strong_key(&commands, watched_key.as_ref()), watched_key) {
            (Some((database, name)), Some(watched_key)) => {
                let watch =
                    *watched_key.watch.get().ok_or_else(|| abort_error(ABORT_WATCH_REFUSED))?;
                plan_step(database, name, commands, Some(watch))
            }
            (None, Some(_)) => Err(abort_error(ABORT_UNWATCHED_KEY)),
            (Some((database, name)), None) if has_publish || needs_draft(&commands) => {
                plan_step(database, name, commands, None)
            }
            (_, None) => Ok(ExecPlan::Sequential(without_databases(commands))),
        }
    }

    fn abort(&mut self, reason: &'static str) {
        self.abort_reason = self.abort_reason.or(Some(reason));
        (self.commands, self.bytes) = (Vec::new(), 0);
    }

    fn end(&mut self, command: &str) -> Result<Self, Failure> {
        if !self.is_open {
            return Err(Failure::err(format!("{command} without MULTI")));
        }
        Ok(std::mem::take(self))
    }
}

impl QueuedCommand {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.command.keys.extract(&self.arguments)
    }

    /// Returns the database number if this command is a valid `SELECT`.
    pub fn selected_database(&self) -> Option<u8> {
        let text = self
            .arguments
            .get(1)
            .filter(|_| self.command.session() == Some(SessionCommand::Select))?;
        u8::try_from(parse_integer(text)?).ok().filter(|&number| number < database::DATABASE_COUNT)
    }

    fn uses_key(&self) -> bool {
        self.command.session().is_none()
            && (self.command.keys == KeySpec::BucketAndKey || self.keys().next().is_some())
    }

    fn is_publish(&self) -> bool {
        self.command.session() == Some(SessionCommand::Publish)
    }

    fn affects_later_commands(&self) -> bool {
        self.command.access == Access::Clears
            || matches!(
                self.command.session(),
                Some(SessionCommand::Auth | SessionCommand::Hello | SessionCommand::Script)
            )
    }

    /// Whether the command must run after the commit, since a step may be retried or fail.
    fn is_deferred(&self) -> bool {
        self.command.session().is_some_and(|session| session != SessionCommand::Unwatch)
    }

    /// Executes the command as a part of an atomic step.
    async fn run(&self, client: Client<'_>, draft: Option<&Draft>) -> CommandResult {
        // Cache the script now, because a later `EVALSHA` in this step may need it. The deferred
        // `SCRIPT LOAD` reports any error after the commit.
        if let (Some(SessionCommand::Script), [_, subcommand, source]) =
            (self.command.session(), &self.arguments[..])
            && subcommand.eq_ignore_ascii_case(b"LOAD")
        {
            let _ = client.host.cache_script(source);
        }
        match draft {
            _ if self.is_deferred() => Ok(Reply::Deferred),
            // `EXEC` has already checked and ended the watch.
            _ if self.command.session() == Some(SessionCommand::Unwatch) => Ok(Reply::OK),
            Some(draft) if self.command.can_run_on_draft() => {
                client.execute_on_draft(draft, self.command, &self.arguments).await
            }
            _ => client.execute(self.command, &self.arguments).await,
        }
    }
}

fn abort_error(reason: &str) -> Failure {
    Failure::other("EXECABORT", reason)
}

/// Whether more than one command uses the key. A single command is already atomic, and running it without a
/// draft may avoid a read and the need for read permission.
fn needs_draft(commands: &[(u8, QueuedCommand)]) -> bool {
    commands.iter().filter(|(_, queued)| queued.uses_key()).count() > 1
}

fn without_databases(
    commands: impl IntoIterator<Item = (u8, QueuedCommand)>,
) -> Vec<QueuedCommand> {
    commands.into_iter().map(|(_, queued)| queued).collect()
}

/// Returns the strong key that all commands and the `WATCH` use, if there is exactly one and all keyed
/// commands can run on its draft.
fn single_strong_key(
    commands: &[(u8, QueuedCommand)],
    watched_key: Option<&WatchedKey>,
) -> Option<(u8, Bytes)> {
    let can_use_draft =
        commands.iter().all(|(_, queued)| !queued.uses_key() || queued.command.can_run_on_draft());
    let command_keys =
        commands.iter().flat_map(|(database, queued)| queued.keys().map(|name| (*database, name)));
    let mut keys = watched_key
        .map(|watched_key| (watched_key.database, &watched_key.name))
        .into_iter()
        .chain(command_keys);
    let (database, name) = keys.next()?;
    (can_use_draft && database::is_strong(database) && keys.all(|other| other == (database, name)))
        .then(|| (database, name.clone()))
}

/// Splits a transaction on one strong key into its atomic step and the commands before and after it.
fn plan_step(
    database: u8,
    name: Bytes,
    mut commands: Vec<(u8, QueuedCommand)>,
    watch: Option<Watch>,
) -> Result<ExecPlan, Failure> {
    let len = commands.len();
    let last_use = commands.iter().rposition(|(_, queued)| queued.uses_key()).unwrap_or(0);
    let end = (last_use..len)
        .find(|&index| matches!(commands[index].1.command.access, Access::Scans | Access::Clears));
    let end = end.unwrap_or(len);
    let starts_step = |(_, queued): &(u8, QueuedCommand)| {
        watch.is_some() || queued.uses_key() || queued.is_publish()
    };
    let start = commands[..end].iter().position(starts_step).unwrap_or(end);
    if commands[start..end].iter().any(|(_, queued)| queued.command.access == Access::Clears) {
        // A flush within the step makes it a transaction on all keys.
        return match watch {
            Some(_) => Err(abort_error(ABORT_UNWATCHED_KEY)),
            None => Ok(ExecPlan::Sequential(without_databases(commands))),
        };
    }
    let after = without_databases(commands.split_off(end));
    let last = commands[..start].iter().rposition(|(_, queued)| queued.affects_later_commands());
    let before = without_databases(commands.drain(..last.map_or(0, |index| index + 1)));
    let deferred =
        without_databases(commands.iter().filter(|(_, queued)| queued.is_deferred()).cloned());
    let step = AtomicStep { database, name, kind: StepKind::Execute { commands, watch } };
    if before.is_empty() && deferred.is_empty() && after.is_empty() {
        return Ok(ExecPlan::Atomic(step));
    }
    Ok(ExecPlan::Mixed(Box::new(MixedPlan { before, step, deferred, after, len })))
}

impl AtomicStep {
    pub async fn run(self, client: Client<'_>) -> CommandResult {
        let key = Client { database: self.database, ..client }.key(&self.name)?;
        match &self.kind {
            StepKind::Watch(watch) => {
                // A second WATCH of the same key changes nothing.
                let _ = watch.set(client.db.watch(&key).await?);
                Ok(Reply::OK)
            }
            StepKind::Execute { commands, watch: None } if !needs_draft(commands) => {
                run_direct(client, commands).await
            }
            StepKind::Execute { commands, watch } => {
                let edit = |draft| run_on_draft(client, commands, draft);
                Ok(client.db.modify_watched(&key, *watch, edit).await?.unwrap_or(Reply::NullArray))
            }
        }
    }
}

/// Runs a step with at most one command on the key, which commits directly without a draft.
async fn run_direct(client: Client<'_>, commands: &[(u8, QueuedCommand)]) -> CommandResult {
    let mut replies = Vec::new();
    for (database, queued) in commands {
        match queued.run(Client { database: *database, ..client }, None).await {
            Err(failure) if queued.uses_key() && is_failed_commit(&failure) => return Err(failure),
            result => replies.push(result.unwrap_or_else(Failure::into_reply)),
        }
    }
    Ok(Reply::Array(replies))
}

/// Whether `failure` fails the whole transaction. As in Redis, a command's own error, such as `WRONGTYPE`,
/// doesn't stop the other commands.
fn is_failed_commit(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Refused(_)
            | Failure::Indeterminate(_)
            | Failure::OverBudget
            | Failure::Other { code: "OOM" | "NOPERM", .. }
    )
}

async fn run_on_draft(
    client: Client<'_>,
    commands: &[(u8, QueuedCommand)],
    draft: Draft,
) -> CommandResult {
    let (mut replies, scope) = (Vec::new(), client.db.budget().scope());
    let deadline = client.db.node().instant().after(MAX_DURATION);
    for (database, queued) in commands {
        let result = queued.run(Client { database: *database, ..client }, Some(&draft)).await;
        // Running out of memory aborts the whole transaction, since it is not this command's fault.
        if let Err(failure @ (Failure::Refused(_) | Failure::OverBudget)) = result {
            return Err(failure);
        }
        let reply = result.unwrap_or_else(Failure::into_reply);
        scope.reserve(size_of::<Reply>() + reply.bytes()).await?;
        replies.push(reply);
        if client.db.node().instant() > deadline {
            return Err(abort_error(ABORT_TIMEOUT));
        }
    }
    Ok(Reply::Array(replies))
}
