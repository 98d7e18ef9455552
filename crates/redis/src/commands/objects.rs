//! Everything that Stator offers, through the Redis protocol: contexts, siblings and quorums, on any
//! bucket.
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
use super::options::{DELETES, Options, PUTS, READS};
use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::{Access, Answer, Command, Failure, Keys, Reply, Rights, Session, object_key};

pub(crate) const COMMANDS: &[Command] = &[
    Command::read("STATOR.GET", AtLeast(3), "Returns a context and all siblings", |call| {
        get(call).boxed()
    })
    .keys(Keys::OfBucket),
    Command::write("STATOR.PUT", AtLeast(5), "Stores a value and returns its context", |call| {
        put(call).boxed()
    })
    .keys(Keys::OfBucket)
    .rights(Rights::Keys(&[Permission::Write])),
    Command::write(
        "STATOR.DEL",
        AtLeast(4),
        "Deletes the versions that a context covers",
        |call| delete(call).boxed(),
    )
    .keys(Keys::OfBucket)
    .rights(Rights::Keys(&[Permission::Delete])),
    session("STATOR.LOCATE", Exactly(3), "Returns where an object is stored", Session::Locate)
        .keys(Keys::OfBucket)
        .access(Access::Reads),
];

fn key(call: Call<'_>) -> Result<ObjectKey, Failure> {
    object_key(BucketName::new(call.arg(1).clone())?, call.arg(2), call.client.host.max_key_bytes())
}

fn db<'a>(call: Call<'a>, options: &Options) -> Db<'a> {
    let db = call.db.clone().with_quorum(options.quorum);
    if let Some(timeout) = options.timeout { db.within(timeout) } else { db }
}

/// Parses the context in an argument; an empty argument means none.
fn given_context(text: &Bytes) -> Result<Option<SealedContext>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    context::read(text).map(Some).ok_or_else(|| Failure::other("CONTEXT", ContextError::Malformed))
}

fn context_reply(context: &SealedContext) -> Reply {
    Reply::text(context::text(context))
}

/// `STATOR.GET bucket key [R n] [PR n] [QUORUM sloppy|strict] [TIMEOUT ms]`: returns the context,
/// then the value or all siblings. Among several siblings, a deleted or expired one is null. The
/// context is null if the object was never written.
async fn get(call: Call<'_>) -> Answer {
    let options = Options::parse(call.rest(3), READS)?;
    let reply = db(call, &options).get(&key(call)?).await?;
    let mut replies = vec![reply.context.as_ref().map_or(Reply::Null, context_reply)];
    replies.extend(siblings(&reply.state, call.now()));
    Ok(Reply::Array(replies))
}

fn siblings(state: &ObjectState, at: WallTime) -> Vec<Reply> {
    let shown = state.visible(at);
    match shown.single_value() {
        Some((_, value)) => vec![Reply::Bulk(value.bytes.clone())],
        None if shown.versions().values == 0 => Vec::new(),
        None => shown
            .siblings()
            .iter()
            .map(|sibling| Reply::bulk(sibling.live(at).map(|value| value.bytes.clone())))
            .collect(),
    }
}

/// `STATOR.PUT bucket key context|"" value [W n] [PW n] [DW n] [NODE_CONFIRMS n] [QUORUM
/// sloppy|strict] [TIMEOUT ms] [TTL seconds]`: returns the context that covers the new version.
async fn put(call: Call<'_>) -> Answer {
    let options = Options::parse(call.rest(5), PUTS)?;
    let value = Value { bytes: call.arg(4).clone(), metadata: Metadata::default() };
    let expiry = options.ttl.map_or(Expiry::Default, |ttl| Expiry::At(call.now().after(ttl)));
    let put = Put::new(key(call)?, given_context(call.arg(3))?, value, expiry);
    Ok(context_reply(&db(call, &options).put(put).await?.context))
}

/// `STATOR.DEL bucket key context|"" [W n] …`: deletes the versions that the context covers; without
/// a context, those that the coordinator reads first.
async fn delete(call: Call<'_>) -> Answer {
    let options = Options::parse(call.rest(4), DELETES)?;
    let reply = db(call, &options).delete(key(call)?, given_context(call.arg(3))?).await?;
    Ok(context_reply(&reply.context))
}
