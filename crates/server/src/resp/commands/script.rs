//! Scripts, which many libraries use for locks and limits: what a script does to its key is written in one step.

use bytes::Bytes;
use stator_script::{Limits, Reply as Value, Stopped};
use tokio::task::spawn_blocking;

use super::super::batch::UnderWay;
use super::super::call::Call;
use super::super::client::Client;
use super::super::failure::{Answer, Failure};
use super::super::front::Front;
use super::super::reply::Reply;
use super::super::request::integer;
use super::super::table::Command;
use super::about::other_subcommand;
use super::strong::{Draft, Task, carry_out};

/// The memory that a script may use.
const MEMORY: usize = 64 * 1024 * 1024;

pub(crate) struct Script {
    source: Bytes,
    /// One, or none.
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
}

/// `EVAL script 1 key [argument …]`.
pub(crate) fn eval(call: Call) -> UnderWay {
    Box::pin(async move {
        let source = call.argument(1);
        call.front.scripts.keep(&source)?;
        run(&call, source).await
    })
}

/// `EVALSHA digest 1 key [argument …]`.
pub(crate) fn evalsha(call: Call) -> UnderWay {
    Box::pin(async move {
        let source = call.front.scripts.find(&call.argument(1));
        let unknown = || Failure::as_redis("NOSCRIPT No matching script. Please use EVAL.");
        run(&call, source.ok_or_else(unknown)?).await
    })
}

async fn run(call: &Call, source: Bytes) -> Answer {
    let script = Script::of(source, call.arguments.get(2..).unwrap_or_default())?;
    if let Some(key) = script.keys.first() {
        return carry_out(call, call.key(key.clone())?, &Task::Script(script)).await;
    }
    let (_, reply) = script.run(call, Draft::default()).await?;
    call.held(reply).await
}

impl Script {
    fn of(source: Bytes, arguments: &[Bytes]) -> Result<Self, Failure> {
        let (count, rest) = arguments.split_first().ok_or_else(Failure::syntax)?;
        let count = integer(count).ok_or_else(Failure::not_an_integer)?;
        let count =
            usize::try_from(count).map_err(|_| Failure::err("Number of keys can't be negative"))?;
        let Some((keys, arguments)) = rest.split_at_checked(count) else {
            return Err(Failure::err("Number of keys can't be greater than number of args"));
        };
        if keys.iter().any(|key| *key != keys[0]) {
            let text = format!(
                "the script declares {count} keys, but it can change only one in one step: split it, or keep what \
                 belongs together under one key"
            );
            return Err(Failure::err(text));
        }
        Ok(Self { source, keys: keys.to_vec(), arguments: arguments.to_vec() })
    }

    /// Runs the script on a thread of its own.
    pub(crate) async fn run(
        &self,
        call: &Call,
        mut draft: Draft,
    ) -> Result<(Draft, Reply), Failure> {
        let limits = Limits { time: call.front.config.request_timeout, memory: MEMORY };
        let (source, keys) = (self.source.clone(), self.keys.clone());
        let arguments = self.arguments.clone();
        // `acquire` fails only if the semaphore is closed, and this one never is.
        let _thread = call.front.scripts.threads.acquire().await.ok();
        let run = spawn_blocking(move || {
            let command = |request: Vec<Bytes>| answer(&mut draft, keys.first(), &request);
            let done = stator_script::run(&source, &keys, &arguments, limits, command);
            (draft, done)
        });
        let (draft, done) = run.await.map_err(|_| Failure::mismatched())?;
        match done {
            Ok(value) => Ok((draft, reply(value))),
            Err(Stopped::Raised(text)) => Err(Failure::as_redis(text)),
            Err(Stopped::OutOfTime) => Err(Failure::refused(format!(
                "the script ran for longer than {:?}, so it was stopped and nothing was written",
                limits.time
            ))),
            Err(Stopped::OutOfMemory) => Err(Failure::err(format!(
                "the script needs more than {MEMORY} bytes of memory: nothing was written"
            ))),
        }
    }
}

/// What a script's command does to its key.
fn answer(draft: &mut Draft, declared: Option<&Bytes>, request: &[Bytes]) -> Value {
    let answer = Command::of(request).and_then(|command| {
        if !Draft::serves(command, request) {
            return Err(Failure::err(format!("{} can't be used in a script", command.name)));
        }
        match Draft::key(request).filter(|key| Some(*key) != declared) {
            Some(other) => Err(Failure::err(format!(
                "the script uses the key '{}', which is not the one that it declares",
                String::from_utf8_lossy(other)
            ))),
            None => draft.run(command, request),
        }
    });
    value(answer.unwrap_or_else(Failure::into_reply))
}

/// A reply as scripts see it.
fn value(reply: Reply) -> Value {
    match reply {
        Reply::Simple(text) => Value::Status(text.into()),
        Reply::Status(text) => Value::Status(text),
        Reply::Error(text) => Value::Error(text),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Bulk(bytes) => Value::Bytes(bytes),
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

/// `SCRIPT LOAD script`, `SCRIPT EXISTS digest …` and `SCRIPT FLUSH`.
pub(crate) fn script(front: &Front, _client: &mut Client, arguments: &[Bytes]) -> Answer {
    let rest = arguments.get(2..).unwrap_or_default();
    let name = arguments.get(1).map(|name| name.to_ascii_uppercase()).unwrap_or_default();
    match (&name[..], rest) {
        (b"LOAD", [source]) => {
            let digest = front.scripts.keep(source)?;
            if let Err(Stopped::Raised(text)) = stator_script::check(source) {
                return Err(Failure::as_redis(text));
            }
            Ok(Reply::text(digest))
        }
        (b"EXISTS", [_, ..]) => {
            let is_known = |digest: &Bytes| front.scripts.find(digest).is_some();
            Ok(Reply::Array(rest.iter().map(|it| Reply::Integer(is_known(it).into())).collect()))
        }
        (b"FLUSH", [] | [_]) => {
            front.scripts.forget_all();
            Ok(Reply::OK)
        }
        (b"LOAD" | b"EXISTS" | b"FLUSH", _) => Err(Failure::wrong_number("script")),
        _ => {
            let known = [
                "EXISTS <sha1> [<sha1> ...]",
                "    Return whether the node has these scripts.",
                "FLUSH",
                "    Forget all scripts.",
                "LOAD <script>",
                "    Keep a script for EVALSHA.",
            ];
            other_subcommand("SCRIPT", &known, arguments.get(1..).unwrap_or_default())
        }
    }
}
