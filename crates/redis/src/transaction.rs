//! The commands between `MULTI` and `EXEC`.
//!
//! If all are about the same strong key, they are one atomic step, which runs only if the key has not changed since a `WATCH`.
//! Others run in order, but not isolated. If a command or a `WATCH` was refused, none runs: the client may not have noticed.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use stator_db::{Draft, Watch};

use crate::{Answer, Client, Command, Failure, Reply, Session, database, integer};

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
    /// The connection executes these one after the other.
    InOrder(Vec<Queued>),
}

/// The work of a `WATCH` or an `EXEC` on one strong key. Its result is the command's reply.
#[derive(Debug)]
pub struct AtomicStep {
    name: Bytes,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Watch(Arc<OnceLock<Watch>>),
    Execute { queued: Vec<Queued>, watch: Option<Watch> },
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
        if queued.command.session() == Some(Session::Select) {
            let number = queued.arguments.get(1).and_then(|text| integer(text));
            self.database = number.and_then(|number| u8::try_from(number).ok()).or(self.database);
        }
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
            return Ok(AtomicStep { name, work });
        };
        self.abort(NOT_WATCHED);
        Err(Failure::err(why))
    }

    /// `DISCARD`.
    pub fn discard(&mut self) -> Answer {
        self.end("DISCARD").map(|_| Reply::OK)
    }

    /// `EXEC`.
    pub fn execute(&mut self, database: u8) -> Result<Plan, Failure> {
        let Self { queued, refusal, watched, .. } = self.end("EXEC")?;
        let aborted = |why| Failure::other("EXECABORT", why);
        if let Some(why) = refusal {
            return Err(aborted(why));
        }
        let name = only_key(&queued, watched.as_ref()).filter(|_| database::is_strong(database));
        let (name, watch) = match (name, watched) {
            (Some(name), Some(watched)) if watched.database == database => {
                (name, Some(*watched.watch.get().ok_or_else(|| aborted(NOT_WATCHED))?))
            }
            (_, Some(_)) => return Err(aborted(OTHER_KEYS)),
            // A single command is atomic by itself, and may need no read.
            (Some(name), None)
                if queued.iter().filter(|queued| queued.keys().next().is_some()).count() > 1 =>
            {
                (name, None)
            }
            (_, None) => return Ok(Plan::InOrder(queued)),
        };
        Ok(Plan::Atomic(AtomicStep { name, work: Work::Execute { queued, watch } }))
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

    /// `UNWATCH` has no effect here, since `EXEC` has checked and ended the watch.
    fn is_unwatch(&self) -> bool {
        self.command.session() == Some(Session::Unwatch)
    }
}

/// The one key that a transaction and its `WATCH` are about, if a draft of it is enough for all commands.
fn only_key(queued: &[Queued], watched: Option<&Watched>) -> Option<Bytes> {
    let fit = queued.iter().all(|queued| queued.command.fits_draft() || queued.is_unwatch());
    let mut names = watched
        .map(|watched| &watched.name)
        .into_iter()
        .chain(queued.iter().flat_map(Queued::keys));
    let name = names.next()?;
    (fit && names.all(|other| other == name)).then(|| name.clone())
}

impl AtomicStep {
    pub async fn run(self, client: Client<'_>) -> Answer {
        let key = client.key(&self.name)?;
        let (queued, watch) = match &self.work {
            Work::Watch(watch) => {
                // A second WATCH of the same key changes nothing.
                let _ = watch.set(client.db.watch(&key).await?);
                return Ok(Reply::OK);
            }
            Work::Execute { queued, watch } => (queued, *watch),
        };
        let edit = |draft: Draft| async move {
            let (mut replies, scope) = (Vec::new(), client.db.budget().scope());
            let until = client.db.node().instant().after(MAX_DURATION);
            for queued in queued {
                let answer = if queued.is_unwatch() {
                    Ok(Reply::OK)
                } else {
                    client.execute_on(&draft, queued.command, &queued.arguments).await
                };
                // All or nothing: a lack of memory is no error of this one command.
                if let Err(failure @ (Failure::Refused(_) | Failure::OverBudget)) = answer {
                    return Err(failure);
                }
                let reply = answer.unwrap_or_else(Failure::into_reply);
                scope.reserve(size_of::<Reply>() + reply.bytes()).await?;
                replies.push(reply);
                if client.db.node().instant() > until {
                    return Err(Failure::other("EXECABORT", TOO_LONG));
                }
            }
            Ok(Reply::Array(replies))
        };
        Ok(client.db.modify_watched(&key, watch, edit).await?.unwrap_or(Reply::NullArray))
    }
}
