//! The commands between `MULTI` and `EXEC`.
//!
//! If all are about the same strong key, they are one atomic step, which runs only if the key has not changed since a `WATCH`.
//! Commands without keys don't change that: those with an effect, such as `PUBLISH`, run after the commit.
//! Other transactions run in order, but not isolated.
//! If a command or a `WATCH` was refused, none runs: the client may not have noticed.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use stator_db::{Draft, Watch};

use crate::{Access, Answer, Client, Command, Failure, Keys, Reply, Session, database, integer};

/// The memory that a command takes, and each of its arguments, beside their bytes.
const OVERHEAD: usize = 64;

/// How long an atomic transaction may work on its key, which others wait for.
const MAX_DURATION: Duration = Duration::from_secs(10);

const TOO_LONG: &str = "Transaction discarded because it took more than 10 s: send fewer commands";
const REFUSED: &str = "Transaction discarded because of previous errors.";
const NOT_WATCHED: &str = "Transaction discarded because WATCH was refused: others may \
     have changed the keys. To accept that, send UNWATCH before MULTI";
const OTHER_KEYS: &str =
    "Transaction discarded: after WATCH, all its commands must be about the watched key";

/// A command that waits for `EXEC`.
#[derive(Clone, Debug)]
pub struct Queued {
    pub command: &'static Command,
    pub arguments: Vec<Bytes>,
}

/// The transaction of one connection, and the key that it watches.
#[derive(Debug, Default)]
pub struct Transaction {
    is_open: bool,
    queued: Vec<Queued>,
    /// The memory that they take.
    bytes: usize,
    /// The database that a queued `SELECT` has chosen.
    database: Option<u8>,
    /// Why `EXEC` must not run them.
    refusal: Option<&'static str>,
    watched: Option<Watched>,
}

#[derive(Clone, Debug)]
struct Watched {
    database: u8,
    name: Bytes,
    /// Empty until the key was read.
    watch: Arc<OnceLock<Watch>>,
}

/// How `EXEC` continues.
#[derive(Debug)]
pub enum Plan {
    Atomic(AtomicStep),
    Mixed(Box<MixedPlan>),
    /// The connection executes these one after the other.
    InOrder(Vec<Queued>),
}

/// An atomic step with keyless commands that can't run on a draft. The connection executes the fields in order, and stops
/// unless the step commits.
#[derive(Debug)]
pub struct MixedPlan {
    /// Up to the last flush, `AUTH`, `HELLO` or `SCRIPT` that precedes the step.
    pub before: Vec<Queued>,
    /// If it commits, it replies with an array.
    pub step: AtomicStep,
    /// One for each [`Reply::Later`] in that array.
    pub deferred: Vec<Queued>,
    /// From the first scan or flush that follows the step.
    pub after: Vec<Queued>,
    /// The number of all commands.
    pub len: usize,
}

/// The work of a `WATCH` or an `EXEC` on one strong key. Its result is the command's reply.
#[derive(Debug)]
pub struct AtomicStep {
    database: u8,
    name: Bytes,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Watch(Arc<OnceLock<Watch>>),
    /// Each command has its database.
    Execute {
        queued: Vec<(u8, Queued)>,
        watch: Option<Watch>,
    },
}

impl Transaction {
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn queued(&self) -> &[Queued] {
        &self.queued
    }

    /// The memory that the queued commands take.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The database that a queued `SELECT` has chosen.
    pub const fn database(&self) -> Option<u8> {
        self.database
    }

    /// `MULTI`.
    pub fn begin(&mut self) -> Answer {
        if self.is_open {
            return Err(Failure::err("MULTI calls can not be nested"));
        }
        self.is_open = true;
        Ok(Reply::OK)
    }

    /// Whether a command waits for `EXEC`. The others are answered at once.
    pub fn queues(&self, command: &Command) -> bool {
        use Session::{Discard, Exec, Multi, Quit, Reset, Watch};
        self.is_open
            && !matches!(command.session(), Some(Multi | Exec | Discard | Watch | Quit | Reset))
    }

    /// Adds a command. All of them may take `max_bytes` of memory.
    pub fn add(&mut self, queued: Queued, max_bytes: usize) -> Answer {
        let arguments = queued.arguments.iter().map(|argument| argument.len() + OVERHEAD);
        let bytes = self.bytes + OVERHEAD + arguments.sum::<usize>();
        if bytes > max_bytes {
            self.refuse();
            let text =
                format!("the commands since MULTI take more than {max_bytes} bytes: send fewer");
            return Err(Failure::err(text));
        }
        self.database = queued.selected().or(self.database);
        if self.refusal.is_none() {
            self.bytes = bytes;
            self.queued.push(queued);
        }
        Ok(Reply::Simple("QUEUED"))
    }

    /// Records that a command was refused.
    pub fn refuse(&mut self) {
        if self.is_open {
            self.abort(REFUSED);
        }
    }

    /// `WATCH key …`. In databases 0 to 15, and for a second key, it is refused, and so is the transaction that it should guard.
    pub fn watch(&mut self, database: u8, names: &[Bytes]) -> Result<AtomicStep, Failure> {
        if self.is_open {
            return Err(Failure::err("WATCH inside MULTI is not allowed"));
        }
        let name = names.first().cloned().unwrap_or_default();
        let is_same = |watched: &Watched| watched.name == name && watched.database == database;
        let why = if !database::is_strong(database) {
            "WATCH is not supported in databases 0 to 15: use SELECT 16, or STATOR.PUT with a context"
        } else if names.iter().any(|other| *other != name)
            || !self.watched.as_ref().is_none_or(is_same)
        {
            "WATCH supports one key at a time: a transaction can't depend on more"
        } else {
            let new = || Watched { database, name: name.clone(), watch: Arc::default() };
            let work = Work::Watch(Arc::clone(&self.watched.get_or_insert_with(new).watch));
            return Ok(AtomicStep { database, name, work });
        };
        self.abort(NOT_WATCHED);
        Err(Failure::err(why))
    }

    /// `DISCARD`.
    pub fn discard(&mut self) -> Answer {
        self.end("DISCARD").map(|_| Reply::OK)
    }

    /// `EXEC`. `resolve` maps a selected number to its database, which differs if that was made strong.
    pub fn execute(
        &mut self,
        mut selected: u8,
        resolve: impl Fn(u8) -> u8,
    ) -> Result<Plan, Failure> {
        let Self { queued, refusal, watched, .. } = self.end("EXEC")?;
        if let Some(why) = refusal {
            return Err(aborted(why));
        }
        let with_database = |queued: Queued| {
            selected = queued.selected().unwrap_or(selected);
            (resolve(selected), queued)
        };
        let queued: Vec<_> = queued.into_iter().map(with_database).collect();
        let publishes = queued.iter().any(|(_, queued)| queued.is_publish());
        match (only_strong_key(&queued, watched.as_ref()), watched) {
            (Some(key), Some(watched)) => {
                let watch = *watched.watch.get().ok_or_else(|| aborted(NOT_WATCHED))?;
                plan_step(key, queued, Some(watch))
            }
            (None, Some(_)) => Err(aborted(OTHER_KEYS)),
            (Some(key), None) if publishes || needs_draft(&queued) => plan_step(key, queued, None),
            (_, None) => Ok(Plan::InOrder(without_databases(queued))),
        }
    }

    fn abort(&mut self, why: &'static str) {
        self.refusal = self.refusal.or(Some(why));
        (self.queued, self.bytes) = (Vec::new(), 0);
    }

    fn end(&mut self, command: &str) -> Result<Self, Failure> {
        if !self.is_open {
            return Err(Failure::err(format!("{command} without MULTI")));
        }
        Ok(std::mem::take(self))
    }
}

impl Queued {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.command.keys.among(&self.arguments)
    }

    /// The database number that a valid `SELECT` chooses.
    pub fn selected(&self) -> Option<u8> {
        let text =
            self.arguments.get(1).filter(|_| self.command.session() == Some(Session::Select))?;
        u8::try_from(integer(text)?).ok().filter(|&number| number < database::DATABASES)
    }

    fn uses_key(&self) -> bool {
        self.command.session().is_none()
            && (self.command.keys == Keys::OfBucket || self.keys().next().is_some())
    }

    fn is_publish(&self) -> bool {
        self.command.session() == Some(Session::Publish)
    }

    fn affects_later_commands(&self) -> bool {
        self.command.access == Access::Clears
            || matches!(
                self.command.session(),
                Some(Session::Auth | Session::Hello | Session::Script)
            )
    }

    /// Whether it must wait for the commit, since a step may run several times or fail.
    fn is_deferred(&self) -> bool {
        self.command.session().is_some_and(|session| session != Session::Unwatch)
    }

    /// Executes the command as a part of an atomic step.
    async fn run(&self, client: Client<'_>, draft: Option<&Draft>) -> Answer {
        // An `EVALSHA` in this step needs the script now. Any error is reported after the commit.
        if let (Some(Session::Script), [_, verb, source]) =
            (self.command.session(), &self.arguments[..])
            && verb.eq_ignore_ascii_case(b"LOAD")
        {
            let _ = client.host.keep_script(source);
        }
        match draft {
            _ if self.is_deferred() => Ok(Reply::Later),
            // `EXEC` has already checked and ended the watch.
            _ if self.command.session() == Some(Session::Unwatch) => Ok(Reply::OK),
            Some(draft) if self.command.fits_draft() => {
                client.execute_on(draft, self.command, &self.arguments).await
            }
            _ => client.execute(self.command, &self.arguments).await,
        }
    }
}

fn aborted(why: &str) -> Failure {
    Failure::other("EXECABORT", why)
}

/// A single command on the key is atomic by itself, and may need neither a read nor the right to read.
fn needs_draft(queued: &[(u8, Queued)]) -> bool {
    queued.iter().filter(|(_, queued)| queued.uses_key()).count() > 1
}

fn without_databases(queued: impl IntoIterator<Item = (u8, Queued)>) -> Vec<Queued> {
    queued.into_iter().map(|(_, queued)| queued).collect()
}

/// The one strong key that a transaction and its `WATCH` are about, if a draft of it is enough for all commands with keys.
fn only_strong_key(queued: &[(u8, Queued)], watched: Option<&Watched>) -> Option<(u8, Bytes)> {
    let fit = queued.iter().all(|(_, queued)| !queued.uses_key() || queued.command.fits_draft());
    let named =
        queued.iter().flat_map(|(database, queued)| queued.keys().map(|name| (*database, name)));
    let mut keys =
        watched.map(|watched| (watched.database, &watched.name)).into_iter().chain(named);
    let (database, name) = keys.next()?;
    (fit && database::is_strong(database) && keys.all(|other| other == (database, name)))
        .then(|| (database, name.clone()))
}

/// Splits a transaction on one strong key into its atomic step and the commands around that.
fn plan_step(
    (database, name): (u8, Bytes),
    mut queued: Vec<(u8, Queued)>,
    watch: Option<Watch>,
) -> Result<Plan, Failure> {
    let len = queued.len();
    let last_use = queued.iter().rposition(|(_, queued)| queued.uses_key()).unwrap_or(0);
    let end = (last_use..len)
        .find(|&index| matches!(queued[index].1.command.access, Access::Scans | Access::Clears));
    let end = end.unwrap_or(len);
    let begins_step =
        |(_, queued): &(u8, Queued)| watch.is_some() || queued.uses_key() || queued.is_publish();
    let start = queued[..end].iter().position(begins_step).unwrap_or(end);
    if queued[start..end].iter().any(|(_, queued)| queued.command.access == Access::Clears) {
        // A flush within the step makes it a transaction on all keys.
        return match watch {
            Some(_) => Err(aborted(OTHER_KEYS)),
            None => Ok(Plan::InOrder(without_databases(queued))),
        };
    }
    let after = without_databases(queued.split_off(end));
    let last = queued[..start].iter().rposition(|(_, queued)| queued.affects_later_commands());
    let before = without_databases(queued.drain(..last.map_or(0, |index| index + 1)));
    let deferred =
        without_databases(queued.iter().filter(|(_, queued)| queued.is_deferred()).cloned());
    let step = AtomicStep { database, name, work: Work::Execute { queued, watch } };
    if before.is_empty() && deferred.is_empty() && after.is_empty() {
        return Ok(Plan::Atomic(step));
    }
    Ok(Plan::Mixed(Box::new(MixedPlan { before, step, deferred, after, len })))
}

impl AtomicStep {
    pub async fn run(self, client: Client<'_>) -> Answer {
        let key = Client { database: self.database, ..client }.key(&self.name)?;
        match &self.work {
            Work::Watch(watch) => {
                // A second WATCH of the same key changes nothing.
                let _ = watch.set(client.db.watch(&key).await?);
                Ok(Reply::OK)
            }
            Work::Execute { queued, watch: None } if !needs_draft(queued) => {
                run_direct(client, queued).await
            }
            Work::Execute { queued, watch } => {
                let edit = |draft| run_on_draft(client, queued, draft);
                Ok(client.db.modify_watched(&key, *watch, edit).await?.unwrap_or(Reply::NullArray))
            }
        }
    }
}

/// Runs a step whose only command on the key is also its commit.
async fn run_direct(client: Client<'_>, queued: &[(u8, Queued)]) -> Answer {
    let mut replies = Vec::new();
    for (database, queued) in queued {
        match queued.run(Client { database: *database, ..client }, None).await {
            Err(failure) if queued.uses_key() && is_failed_commit(&failure) => return Err(failure),
            answer => replies.push(answer.unwrap_or_else(Failure::into_reply)),
        }
    }
    Ok(Reply::Array(replies))
}

/// As in Redis, a command's own error, such as `WRONGTYPE`, doesn't stop the others.
fn is_failed_commit(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Refused(_)
            | Failure::Indeterminate(_)
            | Failure::OverBudget
            | Failure::Other { code: "OOM" | "NOPERM", .. }
    )
}

async fn run_on_draft(client: Client<'_>, queued: &[(u8, Queued)], draft: Draft) -> Answer {
    let (mut replies, scope) = (Vec::new(), client.db.budget().scope());
    let until = client.db.node().instant().after(MAX_DURATION);
    for (database, queued) in queued {
        let answer = queued.run(Client { database: *database, ..client }, Some(&draft)).await;
        // All or nothing: a lack of memory is no error of this one command.
        if let Err(failure @ (Failure::Refused(_) | Failure::OverBudget)) = answer {
            return Err(failure);
        }
        let reply = answer.unwrap_or_else(Failure::into_reply);
        scope.reserve(size_of::<Reply>() + reply.bytes()).await?;
        replies.push(reply);
        if client.db.node().instant() > until {
            return Err(aborted(TOO_LONG));
        }
    }
    Ok(Reply::Array(replies))
}
