//! The `STATOR.*` commands, which expose contexts, siblings and quorums on any bucket through the Redis
//! protocol.
//!
//! Contexts have the same text form as over HTTP, so a client can read through one API and write
//! through the other.

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::access::Permission;
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, Metadata, ObjectKey, ObjectState, Value};
use stator_core::time::WallTime;
use stator_db::{Db, Expiry, Put, context};

use super::connection::session;
use super::options::{DELETE_OPTIONS, GET_OPTIONS, Options, PUT_OPTIONS};
use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::{
    Access, Command, CommandResult, Failure, KeySpec, Reply, RequiredPermissions, SessionCommand,
    object_key,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command::read("STATOR.GET", AtLeast(3), "Returns a context and all siblings", |call| {
        get(call).boxed()
    })
    .keys(KeySpec::BucketAndKey),
    Command::write("STATOR.PUT", AtLeast(5), "Stores a value and returns its context", |call| {
        put(call).boxed()
    })
    .keys(KeySpec::BucketAndKey)
    .permissions(RequiredPermissions::Keys(&[Permission::Write])),
    Command::write(
        "STATOR.DEL",
        AtLeast(4),
        "Deletes the versions that a context covers",
        |call| delete(call).boxed(),
    )
    .keys(KeySpec::BucketAndKey)
    .permissions(RequiredPermissions::Keys(&[Permission::Delete])),
    session(
        "STATOR.LOCATE",
        Exactly(3),
        "Returns where an object is stored",
        SessionCommand::Locate,
    )
    .keys(KeySpec::BucketAndKey)
    .access(Access::Reads),
];

fn key(call: Call<'_>) -> Result<ObjectKey, Failure> {
    object_key(BucketName::new(call.arg(1).clone())?, call.arg(2), call.client.host.max_key_bytes())
}

fn db<'a>(call: Call<'a>, options: &Options) -> Db<'a> {
    let db = call.db.clone().with_quorum(options.quorum);
    if let Some(timeout) = options.timeout { db.with_total_timeout(timeout) } else { db }
}

/// Parses the context in an argument; an empty argument means none.
fn parse_context(text: &Bytes) -> Result<Option<SealedContext>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    context::decode(text)
        .map(Some)
        .ok_or_else(|| Failure::other("CONTEXT", ContextError::Malformed))
}

fn context_reply(context: &SealedContext) -> Reply {
    Reply::text(context::encode(context))
}

/// `STATOR.GET bucket key [R n] [PR n] [QUORUM sloppy|strict] [TIMEOUT ms]`: returns the context, followed by
/// the value or all siblings. Deleted or expired siblings appear as null. The context is null if the object
/// was never written.
async fn get(call: Call<'_>) -> CommandResult {
    let options = Options::parse(call.args_from(3), GET_OPTIONS)?;
    let reply = db(call, &options).get(&key(call)?).await?;
    let mut replies = vec![reply.context.as_ref().map_or(Reply::Null, context_reply)];
    replies.extend(siblings(&reply.state, call.now()));
    Ok(Reply::Array(replies))
}

fn siblings(state: &ObjectState, now: WallTime) -> Vec<Reply> {
    let visible_state = state.visible(now);
    match visible_state.single_value() {
        Some((_, value)) => vec![Reply::Bulk(value.bytes.clone())],
        None if visible_state.versions().values == 0 => Vec::new(),
        None => visible_state
            .siblings()
            .iter()
            .map(|sibling| Reply::bulk(sibling.live(now).map(|value| value.bytes.clone())))
            .collect(),
    }
}

/// `STATOR.PUT bucket key context|"" value [W n] [PW n] [DW n] [NODE_CONFIRMS n] [REGION_CONFIRMS n]
/// [QUORUM
/// sloppy|strict] [TIMEOUT ms] [TTL seconds]`: returns the context that covers the new version.
async fn put(call: Call<'_>) -> CommandResult {
    let options = Options::parse(call.args_from(5), PUT_OPTIONS)?;
    let value = Value { bytes: call.arg(4).clone(), metadata: Metadata::default() };
    let expiry = options.ttl.map_or(Expiry::Default, Expiry::After);
    let put = Put::new(key(call)?, parse_context(call.arg(3))?, value, expiry);
    Ok(context_reply(&db(call, &options).put(put).await?.context))
}

/// `STATOR.DEL bucket key context|"" [W n] …`: deletes the versions that the context covers. Without a
/// context, the coordinator reads the current versions and deletes those.
async fn delete(call: Call<'_>) -> CommandResult {
    let options = Options::parse(call.args_from(4), DELETE_OPTIONS)?;
    let reply = db(call, &options).delete(key(call)?, parse_context(call.arg(3))?).await?;
    Ok(context_reply(&reply.context))
}
