//! Commands on strong databases (16 to 31), where a majority agrees on each change of a key.
//!
//! The owners can carry out the most frequent changes by themselves. For all others the key is read, and written if
//! nobody else has changed it meanwhile; otherwise that begins again. One such change of a key is under way at a node
//! at a time, so that its clients don't hinder each other.

mod decimal;
mod draft;

use std::time::Duration;

use bytes::Bytes;
use stator_client::types::json;
use stator_core::object::{Content, ObjectKey, WriteId};
use stator_core::protocol::request::{Done, Operation, StrongReply, StrongRequest};
use stator_core::strong::{Change, Condition, Refusal, Work, Write};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::draft::Draft;
use super::super::batch::UnderWay;
use super::super::call::{Call, has_members, plain};
use super::super::failure::{Answer, Failure};
use super::super::queue::Queued;
use super::super::reply::Reply;
use super::super::request::integer;
use super::super::table::Command;
use super::script::Script;
use crate::clock;
use crate::typed::HAS_SIBLINGS;

/// What is done to a key in one step.
pub(crate) enum Task {
    Command(&'static Command),
    /// All commands of a transaction. The key must still have this version, if any is named.
    Transaction(Vec<Queued>, Option<u64>),
    Script(Script),
}

impl Task {
    fn watched(&self) -> Option<u64> {
        if let Self::Transaction(_, watched) = self { *watched } else { None }
    }

    async fn run(&self, call: &Call, mut draft: Draft) -> Result<(Draft, Reply), Failure> {
        let reply = match self {
            Self::Command(command) => draft.run(command, &call.arguments)?,
            Self::Transaction(queued, _) => {
                let run = |queued: &Queued| {
                    draft.run(queued.command, &queued.arguments).unwrap_or_else(Failure::into_reply)
                };
                Reply::Array(queued.iter().map(run).collect())
            }
            Self::Script(script) => return script.run(call, draft).await,
        };
        Ok((draft, reply))
    }
}

/// Carries out a command that the owners can't carry out by themselves.
pub(crate) fn alone(call: Call) -> UnderWay {
    Box::pin(async move {
        let command = Command::of(&call.arguments)?;
        let key = call.key(call.argument(1))?;
        carry_out(&call, key, &Task::Command(command)).await
    })
}

pub(crate) async fn carry_out(call: &Call, key: ObjectKey, task: &Task) -> Answer {
    let until = Instant::now() + call.front.config.request_timeout;
    let turn = timeout_at(until, call.front.turns.of(&key));
    let _turn = turn.await.map_err(|_| others_change_it())?;
    let usual = call.usual_expiry(key.bucket());
    loop {
        let found = call.read_strong(&key).await?;
        let version = found.shown_version();
        if task.watched().is_some_and(|watched| watched != version) {
            return Ok(Reply::NullArray);
        }
        let draft = Draft::of(&found, usual, call.most());
        let (draft, reply) = task.run(call, draft).await?;
        // Memory for the reply is reserved first: after the write, it must not fail.
        let reply = call.held(reply).await?;
        let Some(change) = draft.change() else { return Ok(reply) };
        if found.has_siblings(clock::now()) {
            return Err(Failure::err(HAS_SIBLINGS));
        }
        if matches!(&change, Change::Put(value) if json::is_typed(value)) {
            call.requests().allow_types().await?;
        }
        if write_if(call, key.clone(), Condition::version(version), change).await? {
            return Ok(reply);
        }
        if Instant::now() >= until {
            return Err(others_change_it());
        }
        sleep(PAUSE).await;
    }
}

/// How long a change waits before it begins again, after somebody else has changed its key.
const PAUSE: Duration = Duration::from_millis(1);

fn others_change_it() -> Failure {
    Failure::refused("others keep changing the key, so nothing was written: try again")
}

/// `SETNX key value`.
pub(crate) fn setnx(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = call.key(call.argument(1))?;
        let value = plain(call.value(call.argument(2))?, call.usual_expiry(key.bucket()));
        let is_set = set_if(&call, key, false, value).await?;
        Ok(Reply::Integer(is_set.into()))
    })
}

/// `SETRANGE key offset value`.
pub(crate) fn setrange(call: Call) -> UnderWay {
    Box::pin(async move {
        let offset = integer(&call.argument(2)).ok_or_else(Failure::not_an_integer)?;
        let end = draft::end_of_range(offset, &call.argument(3), call.most())?;
        // A short command may ask for a long value.
        let Some(_room) = call.front.memory.make_room_for_answer(end).await else {
            return Err(Failure::no_memory());
        };
        alone(call.clone()).await
    })
}

pub(super) async fn add(call: &Call, number: i64) -> Answer {
    let key = call.key(call.argument(1))?;
    let expires_at = call.usual_expiry(key.bucket());
    let sum = match write(call, key, Condition::None, Change::Add { number, expires_at }).await? {
        StrongReply::State(state) => state.value().and_then(|value| integer(&value.bytes)),
        StrongReply::Before { sum, .. } => sum,
        StrongReply::Refused(Refusal::TooLarge, _) => return Err(Failure::overflow()),
        StrongReply::Refused(_, state) if state.value().is_some_and(has_members) => {
            return Err(Failure::wrong_type());
        }
        StrongReply::Refused(..) => return Err(Failure::not_an_integer()),
    };
    sum.map(Reply::Integer).ok_or_else(Failure::mismatched)
}

/// Writes a key if a condition holds. A majority decides both in one step.
async fn write(
    call: &Call,
    key: ObjectKey,
    condition: Condition,
    change: Change,
) -> Result<StrongReply, Failure> {
    let write = Write {
        id: WriteId::default(),
        is_named: false,
        asked: clock::now(),
        may_be_done: false,
        condition,
        fence: None,
        change,
    };
    let request = Operation::Strong(StrongRequest { key, work: Work::Write(write), context: None });
    match call.ask(request, call.front.config.request_timeout).await? {
        Done::Strong(done) => Ok(done.reply),
        _ => Err(Failure::mismatched()),
    }
}

/// The same, for commands that only say whether the condition held.
async fn write_if(
    call: &Call,
    key: ObjectKey,
    condition: Condition,
    change: Change,
) -> Result<bool, Failure> {
    let reply = write(call, key, condition, change).await?;
    Ok(!matches!(reply, StrongReply::Refused(..)))
}

/// Stores a value if the key exists, or if it doesn't. Returns whether it was stored.
pub(super) async fn set_if(
    call: &Call,
    key: ObjectKey,
    exists: bool,
    value: Content,
) -> Result<bool, Failure> {
    let condition = if exists { Condition::Exists } else { Condition::absent() };
    let change = match value {
        Content::Value(value) => Change::Put(value),
        Content::Tombstone => Change::Delete,
    };
    write_if(call, key, condition, change).await
}

/// Deletes a key. Returns whether it was there.
pub(super) async fn delete(call: &Call, key: ObjectKey) -> Result<bool, Failure> {
    write_if(call, key, Condition::Exists, Change::Delete).await
}

/// Reads the version of a key for a `WATCH`.
pub(crate) async fn watch(call: &Call, name: Bytes, version: &std::sync::OnceLock<u64>) -> Answer {
    let found = call.read_strong(&call.key(name)?).await?;
    // A second WATCH of the same key changes nothing.
    let _ = version.set(found.shown_version());
    Ok(Reply::OK)
}
