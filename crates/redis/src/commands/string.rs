//! Commands on strings.
//!
//! A `SET` has no context. The replica that mints the write gives it a higher stamp than any that this replica has seen, and
//! the highest stamp wins on all replicas (rule 7).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_core::strong::Condition;
use stator_core::time::WallTime;
use stator_db::{Expiry, Found, has_members};

use super::several::{UNSUPPORTED, count_changed};
use crate::Arity::{AtLeast, Exactly};
use crate::call::{CONCURRENT_KEYS, Call, MAX_REPLY_BYTES, is};
use crate::command::CONDITIONAL;
use crate::time::{self, Form};
use crate::{Answer, Command, Failure, Keys, Reply, Rights};

const WRITE: Rights = Rights::Keys(&[Permission::Write]);

pub(crate) const COMMANDS: &[Command] = &[
    Command::read("GET", Exactly(2), "Returns a value", |call| get(call).boxed()),
    Command::write("SET", AtLeast(3), "Sets a value", |call| set(call).boxed())
        .rights(WRITE)
        .draft_if(|arguments| {
            arguments.iter().skip(3).any(|word| is(word, "GET") || is(word, "KEEPTTL"))
        }),
    Command::read("MGET", AtLeast(2), "Returns several values", |call| mget(call).boxed())
        .keys(Keys::All),
    Command::write("MSET", AtLeast(3), "Sets several values, not atomically", |call| {
        mset(call).boxed()
    })
    .keys(Keys::Pairs)
    .rights(WRITE),
    Command::write("SETEX", Exactly(4), "Sets a value that expires", |call| {
        setex(call, Form::SecondsFromNow).boxed()
    })
    .rights(WRITE)
    .direct(),
    Command::write("PSETEX", Exactly(4), "Sets a value that expires", |call| {
        setex(call, Form::MillisFromNow).boxed()
    })
    .rights(WRITE)
    .direct(),
    Command::write("SETNX", Exactly(3), "Sets a value if the key does not exist", |call| {
        setnx(call).boxed()
    })
    .strong_only()
    .direct(),
    Command::write("GETSET", Exactly(3), "Sets a value and returns the old one", |call| {
        getset(call).boxed()
    })
    .strong_only(),
    Command::write("GETEX", AtLeast(2), "Returns a value and sets its expiry", |call| {
        getex(call).boxed()
    }),
    // It says whether there was a value.
    Command::write("GETDEL", Exactly(2), "Returns a value and deletes it", |call| {
        getdel(call).boxed()
    })
    .rights(Rights::Keys(&[Permission::Read, Permission::Delete])),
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

fn reply_of(found: &Found) -> Reply {
    Reply::bulk(found.value.as_ref().map(|value| value.bytes.clone()))
}

fn bytes_of(found: &Found) -> Bytes {
    found.value.as_ref().map(|value| value.bytes.clone()).unwrap_or_default()
}

/// Changes the bytes of the value that was found, and keeps its expiry.
pub(super) async fn rewrite(call: Call<'_>, found: Found, bytes: Bytes) -> Result<(), Failure> {
    let expiry = if found.value.is_some() { found.expires_at().into() } else { Expiry::Default };
    Ok(call.db.replace(call.key()?, found, bytes, expiry).await?)
}

/// `GET key`.
async fn get(call: Call<'_>) -> Answer {
    let Some(key) = call.key_to_read(call.arg(1))? else { return Ok(Reply::Null) };
    match call.db.value(&key).await? {
        Some(value) if has_members(&value) => Err(Failure::WrongType),
        value => Ok(Reply::bulk(value.map(|value| value.bytes))),
    }
}

/// `MGET key …`. If one key can't be read, the whole command fails, since an unreadable value is not an absent one.
async fn mget(call: Call<'_>) -> Answer {
    call.rest(1).iter().try_for_each(|name| call.key_to_read(name).map(drop))?;
    let mut found = stream::iter(1..call.arguments.len())
        .map(|at| call.find(call.arg(at)))
        .buffered(CONCURRENT_KEYS);
    let (mut replies, mut bytes) = (Vec::new(), 0);
    while let Some(found) = found.next().await {
        let value = found?.value.filter(|value| !has_members(value)).map(|value| value.bytes);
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
async fn strlen(call: Call<'_>) -> Answer {
    Ok(Reply::count(bytes_of(&call.find_string().await?).len()))
}

/// `GETRANGE key start end`, and `SUBSTR`, its earlier name.
async fn getrange(call: Call<'_>) -> Answer {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let bytes = bytes_of(&call.find_string().await?);
    Ok(Reply::Bulk(bytes.slice(range(bytes.len(), start, end))))
}

/// The part of a value between two places. Both belong to it, and negative ones count from the end.
fn range(length: usize, start: i64, end: i64) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let place = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
    let (first, after) = (place(start), place(end).saturating_add(1).min(length));
    if first >= after || (end < start && end < 0 && start < 0) {
        return 0..0;
    }
    first as usize..after as usize
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SetOptions {
    expiry: Expiry,
    keeps_expiry: bool,
    returns_old: bool,
    /// Whether the key must exist, or must not.
    exists: Option<bool>,
}

impl SetOptions {
    fn parse(call: Call<'_>) -> Result<Self, Failure> {
        let (mut options, mut words) = (Self::default(), call.rest(3).iter());
        while let Some(word) = words.next() {
            if is(word, "NX") || is(word, "XX") {
                let exists = is(word, "XX");
                if options.exists.replace(exists) == Some(!exists) {
                    return Err(Failure::Syntax);
                }
            } else if is(word, "GET") {
                options.returns_old = true;
            } else if options.keeps_expiry || options.expiry != Expiry::Default {
                return Err(Failure::Syntax);
            } else if is(word, "KEEPTTL") {
                options.keeps_expiry = true;
            } else {
                let (form, text) =
                    Form::of_option(word).zip(words.next()).ok_or(Failure::Syntax)?;
                options.expiry = Expiry::At(time::positive(form, text, "set", call.now())?);
            }
        }
        match options.exists.filter(|_| !call.is_strong()) {
            Some(exists) => {
                Err(Failure::err(format!("SET {} {CONDITIONAL}", if exists { "XX" } else { "NX" })))
            }
            None => Ok(options),
        }
    }
}

/// `SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`.
async fn set(call: Call<'_>) -> Answer {
    let options = SetOptions::parse(call)?;
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    if options.returns_old || options.keeps_expiry {
        return Box::pin(read_and_set(call, options)).await;
    }
    let Some(exists) = options.exists else {
        call.db.set(key, bytes, options.expiry).await?;
        return Ok(Reply::OK);
    };
    let condition = if exists { Condition::Exists } else { Condition::absent() };
    let is_set = Box::pin(call.db.set_if(&key, condition, bytes, options.expiry)).await?;
    Ok(if is_set { Reply::OK } else { Reply::Null })
}

async fn read_and_set(call: Call<'_>, options: SetOptions) -> Answer {
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    let found = if options.returns_old {
        call.find_string().await?
    } else {
        call.find(call.arg(1)).await?
    };
    let is_set = options.exists.is_none_or(|exists| found.value.is_some() == exists);
    let reply = match (options.returns_old, is_set) {
        (true, _) => reply_of(&found),
        (false, true) => Reply::OK,
        (false, false) => Reply::Null,
    };
    if is_set {
        let expiry = if options.keeps_expiry { found.expires_at().into() } else { options.expiry };
        call.db.replace(key, found, bytes, expiry).await?;
    }
    Ok(reply)
}

/// `GETSET key value`.
async fn getset(call: Call<'_>) -> Answer {
    read_and_set(call, SetOptions { returns_old: true, ..SetOptions::default() }).await
}

/// `SETEX key seconds value` and `PSETEX key milliseconds value`.
async fn setex(call: Call<'_>, form: Form) -> Answer {
    let at = time::positive(form, call.arg(2), call.command.name, call.now())?;
    call.db.set(call.key()?, call.arg(3).clone(), Expiry::At(at)).await?;
    Ok(Reply::OK)
}

/// `SETNX key value`.
async fn setnx(call: Call<'_>) -> Answer {
    let (key, bytes) = (call.key()?, call.arg(2).clone());
    Ok(Reply::flag(call.db.set_if(&key, Condition::absent(), bytes, Expiry::Default).await?))
}

/// `MSET key value …`. The keys are written independently. If a key is repeated, its last value counts.
async fn mset(call: Call<'_>) -> Answer {
    let (pairs, []) = call.rest(1).as_chunks() else { return Err(Failure::wrong_number("mset")) };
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
async fn getex(call: Call<'_>) -> Answer {
    let expiry: Option<Option<WallTime>> = match call.rest(2) {
        [] => None,
        [word] if is(word, "PERSIST") => Some(None),
        [word, text] => {
            let form = Form::of_option(word).ok_or(Failure::Syntax)?;
            Some(Some(time::positive(form, text, "getex", call.now())?))
        }
        _ => return Err(Failure::Syntax),
    };
    let found = call.find_string().await?;
    let reply = reply_of(&found);
    if let Some(at) =
        expiry.filter(|at| found.value.is_some() && at.or(found.expires_at()).is_some())
        && !call.db.expire(call.key()?, found, at).await?
    {
        // It has expired since the read.
        return Ok(reply_of(&Found::MISSING));
    }
    Ok(reply)
}

/// `GETDEL key`.
async fn getdel(call: Call<'_>) -> Answer {
    let found = call.find_string().await?;
    let reply = reply_of(&found);
    if found.value.is_some() {
        call.db.remove_found(call.key()?, found).await?;
    }
    Ok(reply)
}

/// `APPEND key value`.
async fn append(call: Call<'_>) -> Answer {
    let found = call.find_string().await?;
    call.reserve(bytes_of(&found).len() + call.arg(2).len()).await?;
    let bytes = Bytes::from([&bytes_of(&found)[..], call.arg(2)].concat());
    let length = Reply::count(bytes.len());
    rewrite(call, found, bytes).await.map(|()| length)
}

/// `SETRANGE key offset value`.
async fn setrange(call: Call<'_>) -> Answer {
    let offset =
        usize::try_from(call.integer(2)?).map_err(|_| Failure::err("offset is out of range"))?;
    let (found, part) = (call.find_string().await?, call.arg(3));
    let (old, end) = (bytes_of(&found), offset.saturating_add(part.len()));
    if part.is_empty() {
        return Ok(Reply::count(old.len()));
    }
    if call.db.check_size(end).is_err() {
        return Err(Failure::err("string exceeds maximum allowed size (max_object_bytes)"));
    }
    let length = old.len().max(end);
    call.reserve(length).await?;
    let mut bytes = vec![0; length];
    bytes[..old.len()].copy_from_slice(&old);
    bytes[offset..end].copy_from_slice(part);
    rewrite(call, found, bytes.into()).await?;
    Ok(Reply::count(length))
}
