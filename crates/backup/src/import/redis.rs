//! Imports the keys of a running Redis, or of all masters of a Redis Cluster.
//!
//! `SCAN` lists them, so the server goes on serving. A key that changes meanwhile is imported as it was before or
//! after, and a second import copies the changes since the first. Only commands in `@read` are required.

mod address;
mod cluster;
mod connection;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::human::counted;
use stator_client::{Expiry, Tls};
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use stator_tool::text::ranges;

pub use self::address::Address;
pub(super) use self::cluster::SLOTS;
use self::cluster::SlotMap;
use self::connection::Connection;
use super::intake::{Intake, Record};
use super::keys;
use crate::rdb::{self, Value};

/// How many keys `SCAN` looks at in one step.
const STEP: &[u8] = b"500";
/// How many keys are asked for at a time. The server keeps the answers in memory until they are read.
const AT_ONCE: usize = 32;

/// A Redis, and where its keys go.
pub struct Redis {
    pub address: Address,
    pub tls: Option<Tls>,
    pub bucket: Bytes,
    /// Whether lists and streams become JSON documents.
    pub as_json: bool,
}

/// Hands over all keys of a database.
pub(super) async fn read(source: Redis, intake: Intake) -> Result<(), Failure> {
    let mut redis = source.connect(&source.address.server).await?;
    if let Some(slots) = SlotMap::read(&mut redis).await? {
        return source.read_cluster(slots, &intake).await;
    }
    let keys = source.read_server(&mut redis, &intake).await?;
    let others = other_databases(&mut redis, source.address.db).await;
    if keys == 0 && others.is_empty() {
        let note = "this database is empty; `redis-cli info keyspace` shows which have keys";
        intake.note(note.to_owned()).await?;
    }
    for (db, count) in others {
        let keys = counted(count, "key");
        intake
            .note(format!("database {db} has {keys} more: end the address in /{db} for those"))
            .await?;
    }
    Ok(())
}

/// The numbers of keys in other databases, if the user may ask for them.
async fn other_databases(redis: &mut Connection, own: u64) -> Vec<(u64, u64)> {
    let Ok(BytesFrame::BulkString(info)) = redis.answer(&[b"INFO", b"keyspace"]).await else {
        return Vec::new();
    };
    let database = |line: &str| {
        let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((db.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    let info = String::from_utf8_lossy(&info);
    info.lines().filter_map(database).filter(|(db, keys)| *db != own && *keys > 0).collect()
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

impl Redis {
    async fn connect(&self, server: &str) -> Result<Connection, Failure> {
        Connection::open(server, &self.address, self.tls.as_ref()).await
    }

    /// Reads every master that can be reached, and fails unless those had all slots the whole time.
    async fn read_cluster(&self, slots: SlotMap, intake: &Intake) -> Result<(), Failure> {
        let masters = counted(slots.masters.len() as u64, "master");
        intake.note(format!("this is a Redis Cluster: reading {masters}")).await?;
        let mut gaps = Vec::new();
        if !slots.unserved.is_empty() {
            gaps.push(format!("no master serves slots {}", ranges(&slots.unserved)));
        }
        let mut has_moved = false;
        for (master, own) in &slots.masters {
            let read = async {
                let mut redis = self.connect(master).await?;
                self.read_server(&mut redis, intake).await?;
                cluster::is_migrating(&mut redis).await
            };
            match read.await {
                Ok(is_migrating) => has_moved |= is_migrating,
                Err(failure) => {
                    gaps.push(format!("slots {} are incomplete: {failure}", ranges(own)));
                }
            }
        }
        if gaps.is_empty() {
            let mut redis = self.connect(&self.address.server).await?;
            // A key may have moved from a master that was not read yet to one that was.
            if !has_moved && SlotMap::read(&mut redis).await? == Some(slots) {
                return Ok(());
            }
            gaps.push("slots were moving between masters".to_owned());
        }
        let gaps = gaps.join("; ");
        Err(Failure::new(format!("the Redis Cluster was imported only in part: {gaps}")).try_next(
            "once `redis-cli --cluster check HOST:PORT` succeeds on this machine, run the same import \
             again: keys already stored are skipped",
        ))
    }

    /// Hands over the keys of one server. Returns their number.
    async fn read_server(&self, redis: &mut Connection, intake: &Intake) -> Result<usize, Failure> {
        let (mut cursor, mut count) = (Bytes::from_static(b"0"), 0);
        loop {
            let found = redis.ask(&[b"SCAN", &cursor, b"COUNT", STEP]).await?;
            let (next, found) = scanned(found).ok_or_else(|| redis.not_understood("SCAN"))?;
            for keys in found.chunks(AT_ONCE) {
                self.read_keys(redis, keys, intake).await?;
            }
            count += found.len();
            if next == "0" {
                return Ok(count);
            }
            cursor = next;
        }
    }

    async fn read_keys(
        &self,
        redis: &mut Connection,
        keys: &[Bytes],
        intake: &Intake,
    ) -> Result<(), Failure> {
        for key in keys {
            redis.prepare(&[b"TYPE", key]);
            // First the value: an old one must not stay for ever, but a new one must not expire with the old one.
            redis.prepare(&[b"GET", key]);
            redis.prepare(&[b"PTTL", key]);
        }
        redis.send().await?;
        let mut collections = Vec::new();
        for key in keys {
            let replies = [redis.reply().await?, redis.reply().await?, redis.reply().await?];
            match self
                .inspect(key, replies)
                .ok_or_else(|| redis.not_understood("TYPE, GET or PTTL"))?
            {
                Inspected::Record(record) => intake.take(record).await?,
                Inspected::Collection(expiry) => collections.push((key, expiry)),
            }
        }
        for (key, expiry) in collections {
            let record = match redis.answer(&[b"DUMP", key]).await? {
                BytesFrame::Null => Record::Deleted,
                BytesFrame::BulkString(dumped) => match rdb::dumped(&dumped) {
                    Ok(value) => self.record(key, value, expiry),
                    Err(error) => invalid(key, "DUMP", &error),
                },
                BytesFrame::Error(why) => invalid(key, "DUMP", &why),
                _ => return Err(redis.not_understood("DUMP")),
            };
            intake.take(record).await?;
        }
        Ok(())
    }

    /// Interprets the replies to `TYPE`, `GET` and `PTTL`; none if Redis would not send them.
    fn inspect(&self, key: &Bytes, [kind, value, ttl]: [BytesFrame; 3]) -> Option<Inspected> {
        let record = |record| Some(Inspected::Record(record));
        let expiry = match ttl {
            BytesFrame::Integer(-2) => return record(Record::Deleted),
            BytesFrame::Integer(left @ 0..) => {
                Expiry::At(SystemTime::now() + Duration::from_millis(left as u64))
            }
            BytesFrame::Integer(_) => Expiry::OfBucket,
            BytesFrame::Error(why) => return record(invalid(key, "PTTL", &why)),
            _ => return None,
        };
        let kind = match kind {
            BytesFrame::SimpleString(kind) => kind,
            BytesFrame::Error(why) => return record(invalid(key, "TYPE", &why)),
            _ => return None,
        };
        record(match (&kind[..], value) {
            (b"none", _) | (b"string", BytesFrame::Null) => Record::Deleted,
            (b"string", BytesFrame::BulkString(value)) => {
                self.record(key, Value::String(value.into()), expiry)
            }
            (b"string", BytesFrame::Error(why)) => invalid(key, "GET", &why),
            (b"string", _) => return None,
            (kind, _) if self.as_json || matches!(kind, b"hash" | b"set" | b"zset") => {
                return Some(Inspected::Collection(expiry));
            }
            (kind, _) => Record::LeftOut { place: show(key), kind: name_of(kind) },
        })
    }

    fn record(&self, key: &Bytes, value: Value, expiry: Expiry) -> Record {
        keys::record(&self.bucket, key.clone(), value, expiry, self.as_json)
    }
}

enum Inspected {
    Record(Record),
    /// Its value has to be read with `DUMP`.
    Collection(Expiry),
}

fn invalid(key: &Bytes, command: &str, why: &dyn std::fmt::Display) -> Record {
    Record::Invalid { place: show(key), why: format!("{command} fails: {why}") }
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
