//! Takes over the keys of a running Redis.
//!
//! `SCAN` lists them, so the server goes on serving. A key that changes meanwhile is taken over as it was before or
//! after, and a second import takes over what has changed since the first.

mod address;
mod connection;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::{Expiry, Tls};

pub use self::address::Address;
use self::connection::Connection;
use super::intake::{Closed, Intake};
use super::keys::{self, Taken};
use crate::rdb::{self, Value};
use stator_tool::failure::Failure;
use stator_tool::keys::show;

/// How many keys `SCAN` looks at in one step.
const STEP: &[u8] = b"500";
/// How many keys are asked for at a time. The server keeps the answers in memory until they are read.
const AT_ONCE: usize = 32;

/// What is taken over, and where to.
struct Copy {
    redis: Connection,
    bucket: Bytes,
    as_json: bool,
}

/// Hands over all keys of a database. Unless `as_json`, those of types that Stator lacks are left out.
pub(super) async fn read(
    address: Address,
    tls: Option<Tls>,
    bucket: Bytes,
    as_json: bool,
    intake: Intake,
) -> Result<(), Failure> {
    let mut copy = Copy { redis: Connection::open(address, tls).await?, bucket, as_json };
    let (mut cursor, mut has_keys) = (Bytes::from_static(b"0"), false);
    loop {
        let found = copy.redis.ask(&[b"SCAN", &cursor, b"COUNT", STEP]).await?;
        let (next, found) = scanned(found).ok_or_else(|| copy.redis.not_understood("SCAN"))?;
        for some in found.chunks(AT_ONCE) {
            for taken in copy.of(some).await? {
                if let Err(Closed) = taken.give(&intake).await {
                    return Ok(());
                }
            }
        }
        has_keys |= !found.is_empty();
        if next == "0" {
            if !has_keys {
                let note =
                    "this database is empty; `redis-cli info keyspace` shows which have keys";
                intake.note(note.to_owned()).await;
            }
            return Ok(());
        }
        cursor = next;
    }
}

/// The cursor and the keys of a step.
fn scanned(answer: BytesFrame) -> Option<(Bytes, Vec<Bytes>)> {
    let BytesFrame::Array(parts) = answer else { return None };
    let [BytesFrame::BulkString(next), BytesFrame::Array(keys)] = <[_; 2]>::try_from(parts).ok()?
    else {
        return None;
    };
    let keys = keys.into_iter().map(|key| match key {
        BytesFrame::BulkString(key) => Some(key),
        _ => None,
    });
    Some((next, keys.collect::<Option<_>>()?))
}

impl Copy {
    /// These keys as objects, without those that are gone.
    async fn of(&mut self, keys: &[Bytes]) -> Result<Vec<Taken>, Failure> {
        for key in keys {
            self.redis.prepare(&[b"TYPE", key]);
            // First the value: an old one must not stay for ever, but a new one must not expire with the old one.
            self.redis.prepare(&[b"GET", key]);
            self.redis.prepare(&[b"PTTL", key]);
        }
        self.redis.send().await?;
        let mut found = Vec::with_capacity(keys.len());
        for key in keys {
            let kind = self.redis.reply().await?;
            let value = self.redis.reply().await?;
            found.push((key, kind, value, self.redis.reply().await?));
        }
        let mut all = Vec::with_capacity(keys.len());
        for (key, kind, value, left) in found {
            all.extend(self.taken(key, &kind, value, &left).await?);
        }
        Ok(all)
    }

    /// A key as it is imported; none if it is gone.
    async fn taken(
        &mut self,
        key: &Bytes,
        kind: &BytesFrame,
        value: BytesFrame,
        left: &BytesFrame,
    ) -> Result<Option<Taken>, Failure> {
        let refused = |why: String| Ok(Some(Taken::Refused { place: show(key), why }));
        let expiry = match left {
            BytesFrame::Integer(-2) => return Ok(None),
            BytesFrame::Integer(left @ 0..) => {
                Expiry::At(SystemTime::now() + Duration::from_millis(*left as u64))
            }
            BytesFrame::Integer(_) => Expiry::OfBucket,
            BytesFrame::Error(why) => return refused(format!("Redis refuses PTTL: {why}")),
            _ => return Err(self.redis.not_understood("PTTL")),
        };
        let BytesFrame::SimpleString(kind) = kind else {
            return Err(self.redis.not_understood("TYPE"));
        };
        let value = match (&kind[..], value) {
            (b"none", _) | (b"string", BytesFrame::Null) => return Ok(None),
            (b"string", BytesFrame::BulkString(value)) => Value::String(value.into()),
            (b"string", BytesFrame::Error(why)) => {
                return refused(format!("Redis refuses GET: {why}"));
            }
            (b"string", _) => return Err(self.redis.not_understood("GET")),
            (kind, _) if self.as_json || matches!(kind, b"hash" | b"set" | b"zset") => {
                match self.redis.answer(&[b"DUMP", key]).await? {
                    BytesFrame::Null => return Ok(None),
                    BytesFrame::BulkString(dumped) => match rdb::dumped(&dumped) {
                        Ok(value) => value,
                        Err(error) => {
                            return refused(format!("the answer to DUMP can't be read: {error}"));
                        }
                    },
                    BytesFrame::Error(why) => return refused(format!("Redis refuses DUMP: {why}")),
                    _ => return Err(self.redis.not_understood("DUMP")),
                }
            }
            (kind, _) => {
                return Ok(Some(Taken::LeftOut { place: show(key), kind: name_of(kind) }));
            }
        };
        Ok(Some(keys::taken(&self.bucket, key.clone(), value, expiry, self.as_json)))
    }
}

/// What a type is called, as Redis names it.
fn name_of(kind: &[u8]) -> &'static str {
    match kind {
        b"list" => "list",
        b"stream" => "stream",
        b"array" => "array",
        _ => "module value",
    }
}
