//! Commands on strings.
//!
//! A `SET` has no context. The minting replica gives the write a stamp higher than any it has seen, and the
//! highest stamp wins on all replicas (safety rule 7).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_core::object::Value;
use stator_core::protocol::request::Response;
use stator_core::strong::Condition;
use stator_core::time::WallTime;
use stator_db::{Error, Expiry, Lookup, has_members};

use super::multi_key::{UNSUPPORTED, count_changed};
use crate::Arity::{AtLeast, Exactly};
use crate::call::{CONCURRENT_KEYS, Call, MAX_REPLY_BYTES, is_option};
use crate::command::{REQUIRES_STRONG, Simple};
use crate::time::{self, TimeFormat};
use crate::{Command, CommandResult, Failure, KeySpec, Reply, RequiredPermissions, SimpleReply};

const WRITE_ONLY: RequiredPermissions = RequiredPermissions::Keys(&[Permission::Write]);

pub(crate) const COMMANDS: &[Command] = &[
    Command::read("GET", Exactly(2), "Returns a value", |call| get(call).boxed())
        .simple(SIMPLE_GET),
    Command::write("SET", AtLeast(3), "Sets a value", |call| set(call).boxed())
        .permissions(WRITE_ONLY)
        .simple(SIMPLE_SET)
        .draft_if(|arguments| {
            arguments.iter().skip(3).any(|arg| is_option(arg, "GET") || is_option(arg, "KEEPTTL"))
        }),
    Command::read("MGET", AtLeast(2), "Returns several values", |call| mget(call).boxed())
        .keys(KeySpec::All),
    Command::write("MSET", AtLeast(3), "Sets several values, not atomically", |call| {
        mset(call).boxed()
    })
    .keys(KeySpec::Pairs)
    .permissions(WRITE_ONLY),
    Command::write("SETEX", Exactly(4), "Sets a value that expires", |call| {
        setex(call, TimeFormat::SecondsFromNow).boxed()
    })
    .permissions(WRITE_ONLY)
    .without_draft(),
    Command::write("PSETEX", Exactly(4), "Sets a value that expires", |call| {
        setex(call, TimeFormat::MillisFromNow).boxed()
    })
    .permissions(WRITE_ONLY)
    .without_draft(),
    Command::write("SETNX", Exactly(3), "Sets a value if the key does not exist", |call| {
        setnx(call).boxed()
    })
    .strong_only()
    .without_draft(),
    Command::write("GETSET", Exactly(3), "Sets a value and returns the old one", |call| {
        getset(call).boxed()
    })
    .strong_only(),
    Command::write("GETEX", AtLeast(2), "Returns a value and sets its expiry", |call| {
        getex(call).boxed()
    }),
    // Also requires read permission, since it returns the value.
    Command::write("GETDEL", Exactly(2), "Returns a value and deletes it", |call| {
        getdel(call).boxed()
    })
    .permissions(RequiredPermissions::Keys(&[Permission::Read, Permission::Delete])),
    Command::read("STRLEN", Exactly(2), "Returns the length of a value", |call| {
        strlen(call).boxed()
    }),
    Command::read("GETRANGE", Exactly(4), "Returns a part of a value", |call| {
        getrange(call).boxed()
    }),
    Command::read("SUBSTR", Exactly(4), "Returns a part of a value", |call| getrange(call).boxed()),
    Command::write("APPEND", Exactly(3), "Appends to a value", |call| append(call).boxed())
        .strong_only(),
    Command::write("SETRANGE", Exactly(4), "Overwrites a part of a value", |call| {
        setrange(call).boxed()
    })
    .strong_only(),
    Command::keyless("MSETNX", AtLeast(1), "Refused", UNSUPPORTED),
];

fn value_reply(current: &Lookup) -> Reply {
    Reply::bulk(current.value.as_ref().map(|value| value.bytes.clone()))
}

fn value_bytes(current: &Lookup) -> Bytes {
    current.value.as_ref().map(|value| value.bytes.clone()).unwrap_or_default()
}

/// Replaces the bytes of `current`, keeping its expiry.
pub(super) async fn rewrite(call: Call<'_>, current: Lookup, bytes: Bytes) -> Result<(), Failure> {
    let expiry =
        if current.value.is_some() { current.expires_at().into() } else { Expiry::Default };
    Ok(call.db.replace(call.key()?, current, bytes, expiry).await?)
}

/// `GET key`.
async fn get(call: Call<'_>) -> CommandResult {
    let Some(key) = call.key_to_read(call.arg(1))? else { return Ok(Reply::Null) };
    string_reply(call.db.value(&key).await?)
}

const SIMPLE_GET: Simple = Simple {
    operation: |call| Some(call.db.value_operation(call.key().ok()?)),
    reply: |db, response| match db.plain_value(response) {
        Ok(value) => SimpleReply::Done(string_reply(value)),
        Err(response) => SimpleReply::Continue(response),
    },
};

fn string_reply(value: Option<Value>) -> CommandResult {
    match value {
        Some(value) if has_members(&value) => Err(Failure::WrongType),
        value => Ok(Reply::bulk(value.map(|value| value.bytes))),
    }
}

/// `MGET key …`. If any key can't be read, the whole command fails, since a null would wrongly report the key
/// as absent.
async fn mget(call: Call<'_>) -> CommandResult {
    call.args_from(1).iter().try_for_each(|name| call.key_to_read(name).map(drop))?;
    let mut lookups = stream::iter(1..call.arguments.len())
        .map(|index| call.find(call.arg(index)))
        .buffered(CONCURRENT_KEYS);
    let (mut replies, mut bytes) = (Vec::new(), 0);
    while let Some(lookup) = lookups.next().await {
        let value = lookup?.value.filter(|value| !has_members(value)).map(|value| value.bytes);
        bytes += value.as_ref().map_or(0, Bytes::len);
        if bytes > MAX_REPLY_BYTES.max(call.db.size_limit().bytes) {
            return Err(Failure::err(format!(
                "the values have more than {MAX_REPLY_BYTES} bytes together: ask for fewer at a time"
            )));
        }
        call.db.budget().hold(value.as_ref().map_or(0, Bytes::len)).await?;
        replies.push(Reply::bulk(value));
    }
    Ok(Reply::Array(replies))
}

/// `STRLEN key`.
async fn strlen(call: Call<'_>) -> CommandResult {
    Ok(Reply::count(value_bytes(&call.find_string().await?).len()))
}

/// `GETRANGE key start end`, and `SUBSTR`, its earlier name.
async fn getrange(call: Call<'_>) -> CommandResult {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let bytes = value_bytes(&call.find_string().await?);
    Ok(Reply::Bulk(bytes.slice(range(bytes.len(), start, end))))
}

/// Converts inclusive offsets to a byte range. Negative offsets count from the end.
fn range(length: usize, start: i64, end: i64) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let resolve =
        |offset: i64| if offset < 0 { offset.saturating_add(length).max(0) } else { offset };
    let (first, end_exclusive) = (resolve(start), resolve(end).saturating_add(1).min(length));
    if first >= end_exclusive || (end < start && end < 0 && start < 0) {
        return 0..0;
    }
    first as usize..end_exclusive as usize
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SetOptions {
    expiry: Expiry,
    keeps_expiry: bool,
    returns_old: bool,
    /// `Some(true)` for `XX`, `Some(false)` for `NX`.
    must_exist: Option<bool>,
}

impl SetOptions {
    fn parse(call: Call<'_>) -> Result<Self, Failure> {
        let (mut options, mut args) = (Self::default(), call.args_from(3).iter());
        while let Some(arg) = args.next() {
            if is_option(arg, "NX") || is_option(arg, "XX") {
                let must_exist = is_option(arg, "XX");
                if options.must_exist.replace(must_exist) == Some(!must_exist) {
                    return Err(Failure::Syntax);
                }
            } else if is_option(arg, "GET") {
                options.returns_old = true;
            } else if options.keeps_expiry || options.expiry != Expiry::Default {
                return Err(Failure::Syntax);
            } else if is_option(arg, "KEEPTTL") {
                options.keeps_expiry = true;
            } else {
                let (format, text) =
                    TimeFormat::from_option(arg).zip(args.next()).ok_or(Failure::Syntax)?;
                options.expiry =
                    Expiry::At(time::parse_positive(format, text, "set", call.db.ttl_start())?);
            }
        }
        match options.must_exist.filter(|_| !call.is_strong()) {
            Some(must_exist) => Err(Failure::err(format!(
                "SET {} {REQUIRES_STRONG}",
                if must_exist { "XX" } else { "NX" }
            ))),
            None => Ok(options),
        }
    }
}

/// `SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`.
async fn set(call: Call<'_>) -> CommandResult {
    let options = SetOptions::parse(call)?;
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    if options.returns_old || options.keeps_expiry {
        return Box::pin(read_and_set(call, options)).await;
    }
    let Some(must_exist) = options.must_exist else {
        call.db.set(key, bytes, options.expiry).await?;
        return Ok(Reply::OK);
    };
    let condition = if must_exist { Condition::Exists } else { Condition::absent() };
    let is_set = Box::pin(call.db.set_if(&key, condition, bytes, options.expiry)).await?;
    Ok(if is_set { Reply::OK } else { Reply::Null })
}

const SIMPLE_SET: Simple = Simple {
    operation: |call| {
        let options = SetOptions::parse(call).ok()?;
        if call.is_strong() || options.returns_old || options.keeps_expiry {
            return None;
        }
        call.db.set_operation(call.key().ok()?, call.arg(2).clone(), options.expiry).ok()
    },
    reply: |_, response| match response {
        Response::Put(_) => SimpleReply::Done(Ok(Reply::OK)),
        _ => SimpleReply::Done(Err(Error::UnexpectedResponse.into())),
    },
};

async fn read_and_set(call: Call<'_>, options: SetOptions) -> CommandResult {
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    let current = if options.returns_old {
        call.find_string().await?
    } else {
        call.find(call.arg(1)).await?
    };
    let is_set = options.must_exist.is_none_or(|must_exist| current.value.is_some() == must_exist);
    let reply = match (options.returns_old, is_set) {
        (true, _) => value_reply(&current),
        (false, true) => Reply::OK,
        (false, false) => Reply::Null,
    };
    if is_set {
        let expiry =
            if options.keeps_expiry { current.expires_at().into() } else { options.expiry };
        call.db.replace(key, current, bytes, expiry).await?;
    }
    Ok(reply)
}

/// `GETSET key value`.
async fn getset(call: Call<'_>) -> CommandResult {
    read_and_set(call, SetOptions { returns_old: true, ..SetOptions::default() }).await
}

/// `SETEX key seconds value` and `PSETEX key milliseconds value`.
async fn setex(call: Call<'_>, format: TimeFormat) -> CommandResult {
    let expires_at =
        time::parse_positive(format, call.arg(2), call.command.name, call.db.ttl_start())?;
    call.db.set(call.key()?, call.arg(3).clone(), Expiry::At(expires_at)).await?;
    Ok(Reply::OK)
}

/// `SETNX key value`.
async fn setnx(call: Call<'_>) -> CommandResult {
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    Ok(Reply::flag(call.db.set_if(&key, Condition::absent(), bytes, Expiry::Default).await?))
}

/// `MSET key value …`. The keys are written independently. If a key is repeated, its last value wins.
async fn mset(call: Call<'_>) -> CommandResult {
    let (pairs, []) = call.args_from(1).as_chunks() else {
        return Err(Failure::wrong_arity("mset"));
    };
    let mut values = BTreeMap::new();
    for [name, value] in pairs {
        let key = call.client.key(name)?;
        call.db.check_size(value.len())?;
        call.db.check_value(key.bucket(), value.len())?;
        values.insert(key, value.clone());
    }
    let set = |(key, bytes)| async move {
        Ok(call.db.set(key, bytes, Expiry::Default).await.map(|()| true)?)
    };
    count_changed(stream::iter(values).map(set).buffered(CONCURRENT_KEYS).collect().await)?;
    Ok(Reply::OK)
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.
async fn getex(call: Call<'_>) -> CommandResult {
    let expiry: Option<Option<WallTime>> = match call.args_from(2) {
        [] => None,
        [arg] if is_option(arg, "PERSIST") => Some(None),
        [arg, text] => {
            let format = TimeFormat::from_option(arg).ok_or(Failure::Syntax)?;
            Some(Some(time::parse_positive(format, text, "getex", call.db.ttl_start())?))
        }
        _ => return Err(Failure::Syntax),
    };
    let current = call.find_string().await?;
    let reply = value_reply(&current);
    if let Some(expires_at) = expiry.filter(|_| current.value.is_some())
        && expires_at.or(current.expires_at()).is_some()
        && !call.db.expire(call.key()?, current, expires_at).await?
    {
        // The key expired after the read.
        return Ok(value_reply(&Lookup::MISSING));
    }
    Ok(reply)
}

/// `GETDEL key`.
async fn getdel(call: Call<'_>) -> CommandResult {
    loop {
        let current = call.find_string().await?;
        let reply = value_reply(&current);
        if current.value.is_none() {
            return Ok(reply);
        }
        match call.db.remove_observed(call.key()?, current).await {
            Err(error) if error.is_stale_read() => {}
            result => return Ok(result.map(|()| reply)?),
        }
    }
}

/// `APPEND key value`.
async fn append(call: Call<'_>) -> CommandResult {
    let current = call.find_string().await?;
    call.reserve(value_bytes(&current).len() + call.arg(2).len()).await?;
    let bytes = Bytes::from([&value_bytes(&current)[..], call.arg(2)].concat());
    let length = Reply::count(bytes.len());
    rewrite(call, current, bytes).await.map(|()| length)
}

/// `SETRANGE key offset value`.
async fn setrange(call: Call<'_>) -> CommandResult {
    let offset =
        usize::try_from(call.integer(2)?).map_err(|_| Failure::err("offset is out of range"))?;
    let (current, patch) = (call.find_string().await?, call.arg(3));
    let (old, end) = (value_bytes(&current), offset.saturating_add(patch.len()));
    if patch.is_empty() {
        return Ok(Reply::count(old.len()));
    }
    if call.db.check_size(end).is_err() {
        return Err(Failure::err("string exceeds maximum allowed size (max_object_bytes)"));
    }
    let length = old.len().max(end);
    call.reserve(length).await?;
    let mut bytes = vec![0; length];
    bytes[..old.len()].copy_from_slice(&old);
    bytes[offset..end].copy_from_slice(patch);
    rewrite(call, current, bytes.into()).await?;
    Ok(Reply::count(length))
}
