//! Everything that Stator offers, through the Redis protocol: contexts, siblings and quorums, on any
//! bucket.
//!
//! Contexts have the same text form as over HTTP, so a client can read through one API and write
//! through the other.

use std::time::Duration;

use bytes::Bytes;
use stator_client::LocatedNode;
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, Content, ObjectKey, ObjectState};
use stator_core::protocol::request::{Operation, Precedence, PutRequest};
use stator_core::time::WallTime;

use super::super::batch::UnderWay;
use super::super::call::{Call, plain};
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::options::{DELETES, Options, PUTS, READS};
use crate::clock;
use crate::context;
use crate::locate::location;

fn key(call: &Call) -> Result<ObjectKey, Failure> {
    call.object(BucketName::new(call.argument(1))?, call.argument(2))
}

/// Parses the context in an argument; an empty argument means none.
fn given_context(text: &Bytes) -> Result<Option<SealedContext>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let read = context::read(text).ok_or_else(|| Failure::context(ContextError::Malformed))?;
    Ok(Some(read))
}

fn context_reply(context: &SealedContext) -> Reply {
    Reply::text(context::text(context))
}

/// `STATOR.GET bucket key [R n] [PR n] [QUORUM sloppy|strict] [TIMEOUT ms]`: returns the context,
/// then the value or all siblings. Among several siblings, a deleted or expired one is null. The
/// context is null if the object was never written.
pub(crate) fn get(call: Call) -> UnderWay {
    Box::pin(async move {
        let options = Options::parse(call.arguments.get(3..).unwrap_or_default(), READS)?;
        let reply = call.get(key(&call)?, options.quorum, timeout(&call, &options)).await?;
        let reply = Box::pin(call.requests().shown(key(&call)?, options.quorum, reply)).await?;
        let context = reply.context.as_ref().map_or(Reply::Null, context_reply);
        let mut told = vec![context];
        told.extend(siblings(&call, &reply.state, clock::now()).await?);
        Ok(Reply::Array(told))
    })
}

async fn siblings(call: &Call, state: &ObjectState, at: WallTime) -> Result<Vec<Reply>, Failure> {
    let shown = state.shown(at);
    if let Some((_, value)) = shown.only() {
        return Ok(vec![call.reply(value.bytes.clone()).await?]);
    }
    let mut replies = Vec::new();
    if shown.versions().values > 0 {
        for sibling in shown.siblings() {
            replies.push(match sibling.live(at) {
                Some(value) => call.reply(value.bytes.clone()).await?,
                None => Reply::Null,
            });
        }
    }
    Ok(replies)
}

/// `STATOR.PUT bucket key context|"" value [W n] [PW n] [DW n] [NODE_CONFIRMS n] [QUORUM
/// sloppy|strict] [TIMEOUT ms] [TTL seconds]`: returns the context that covers the new version.
pub(crate) fn put(call: Call) -> UnderWay {
    Box::pin(async move {
        let options = Options::parse(call.arguments.get(5..).unwrap_or_default(), PUTS)?;
        let key = key(&call)?;
        let bytes = call.value(call.argument(4))?;
        let expires_at = match options.ttl {
            Some(ttl) => Some(clock::now().after(ttl)),
            None => call.usual_expiry(key.bucket()),
        };
        let context = given_context(&call.argument(3))?;
        let value = plain(bytes, expires_at).into();
        let request = PutRequest {
            key,
            context,
            value,
            quorum: options.quorum,
            precedence: Precedence::Newest,
        };
        written(&call, Operation::Put(request), &options).await
    })
}

/// `STATOR.DEL bucket key context|"" [W n] …`: deletes the versions that the context covers; without
/// a context, those that the coordinator reads first.
pub(crate) fn delete(call: Call) -> UnderWay {
    Box::pin(async move {
        let options = Options::parse(call.arguments.get(4..).unwrap_or_default(), DELETES)?;
        let (key, quorum) = (key(&call)?, options.quorum);
        let operation = match given_context(&call.argument(3))? {
            None => Operation::Delete { key, quorum },
            context => {
                let (value, precedence) = (Content::Tombstone.into(), Precedence::Newest);
                Operation::Put(PutRequest { key, context, value, quorum, precedence })
            }
        };
        written(&call, operation, &options).await
    })
}

fn timeout(call: &Call, options: &Options) -> Duration {
    options.timeout.unwrap_or(call.front.config.request_timeout)
}

async fn written(call: &Call, operation: Operation, options: &Options) -> Answer {
    let reply = call.put(operation, timeout(call, options)).await?;
    Ok(context_reply(&reply.context))
}

/// `STATOR.LOCATE bucket key`: returns the token, the partition and the preference list.
pub(crate) fn locate(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = key(&call)?;
        let located = location(&call.front.backend.view(), &key).ok_or_else(|| {
            Failure::refused(
                "the node doesn't know the ring yet: commit its join, or ask another node",
            )
        })?;
        let pair = |key: &str, value| (Reply::text(key), value);
        let version = i64::try_from(located.ring_version).unwrap_or(i64::MAX);
        Ok(Reply::Map(vec![
            pair("token", Reply::text(located.token)),
            pair("partition", Reply::Integer(i64::from(located.partition))),
            pair("ring_version", Reply::Integer(version)),
            pair("primaries", places(&located.primaries)),
            pair("fallbacks", places(&located.fallbacks)),
        ]))
    })
}

fn places(places: &[LocatedNode]) -> Reply {
    let told = |place: &LocatedNode| {
        Reply::Map(vec![
            (Reply::text("name"), Reply::text(&place.name)),
            (Reply::text("state"), Reply::text(&place.state)),
        ])
    };
    Reply::Array(places.iter().map(told).collect())
}
