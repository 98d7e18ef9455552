//! Imports the keys of a running Redis, or of all masters of a Redis Cluster.
//!
//! Keys are listed with `SCAN`, so the server stays responsive. A key that changes during the import may be
//! stored with either its old or its new value; running the import again picks up the changes. Only commands
//! in the `@read` ACL category are required.

mod address;
mod cluster;
mod connection;
mod info;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::human::counted;
use stator_client::{Expiry, Tls};
use stator_tool::failure::Failure;
use stator_tool::import::Origin;
use stator_tool::keys::format_key;
use stator_tool::text::ranges;

pub use self::address::Address;
pub(super) use self::cluster::SLOTS;
use self::cluster::SlotMap;
use self::connection::Connection;
use self::info::ServerInfo;
use super::intake::{Intake, Record};
use super::keys;
use crate::rdb::{self, Value};

/// The `COUNT` argument of each `SCAN`.
const SCAN_COUNT: &[u8] = b"500";
/// The number of keys per pipeline. The server buffers the replies until they are read.
const KEYS_PER_PIPELINE: usize = 32;

/// A source Redis server and the target bucket.
pub struct Redis {
    pub address: Address,
    pub tls: Option<Tls>,
    pub bucket: Bytes,
    /// Whether lists and streams become JSON documents.
    pub as_json: bool,
}

/// Submits all keys of a database.
pub(super) async fn read(source: Redis, intake: Intake) -> Result<(), Failure> {
    let mut redis = source.connect(&source.address.server).await?;
    if let Some(slots) = SlotMap::read(&mut redis).await? {
        return source.read_cluster(slots, &intake).await;
    }
    let info = ServerInfo::read(&mut redis).await;
    if info.is_unsynced_replica() {
        let server = &source.address.server;
        return Err(Failure::new(format!("{server} is a replica that has never synced with its master")).with_advice(
            "import from the master, or wait until `redis-cli info replication` shows master_link_status:up. To import the \
             replica's own keys, send it `REPLICAOF NO ONE` first",
        ));
    }
    if info.is_cut_off() {
        let text = "this replica has lost its master, so it may lack recent writes".to_owned();
        intake.gap(text, "import from the master, or add --partial if it is gone").await?;
    }
    let db = source.address.db.unwrap_or(0);
    let (own, others): (Vec<_>, Vec<_>) = info.databases().partition(|(number, _)| *number == db);
    if let Some(&(_, keys)) = own.first() {
        intake.expect(keys).await?;
    }
    let keys = source.read_server(&mut redis, &intake).await?;
    match describe_databases(others) {
        Some(text) if source.address.db.is_some() => intake.note(text).await,
        Some(text) => {
            intake
                .gap(text, "import each database with an address that ends in /N, including /0")
                .await
        }
        None if keys == 0 => {
            intake
                .note(
                    "this database is empty; `redis-cli info keyspace` shows which have keys"
                        .to_owned(),
                )
                .await
        }
        None => Ok(()),
    }
}

/// Names the databases that an import has left out, given their numbers of keys.
pub(super) fn describe_databases(
    databases: impl IntoIterator<Item = (u64, u64)>,
) -> Option<String> {
    let describe = |(db, count)| format!("database {db} has {} more", counted(count, "key"));
    let texts: Vec<String> = databases.into_iter().map(describe).collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// Parses a `SCAN` reply into its cursor and keys.
fn parse_scan_reply(reply: BytesFrame) -> Option<(Bytes, Vec<Bytes>)> {
    let BytesFrame::Array(parts) = reply else { return None };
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
    pub(super) fn origin(&self) -> Origin {
        let address = format!("{}/{}", self.address.server, self.address.db.unwrap_or(0));
        Origin::Redis { address, bucket: self.bucket.clone() }
    }

    async fn connect(&self, server: &str) -> Result<Connection, Failure> {
        Connection::open(server, &self.address, self.tls.as_ref()).await
    }

    /// Reads every reachable master. Fails unless they served all slots throughout the import.
    async fn read_cluster(&self, slots: SlotMap, intake: &Intake) -> Result<(), Failure> {
        let masters = counted(slots.masters.len() as u64, "master");
        intake.note(format!("this is a Redis Cluster: reading {masters}")).await?;
        let mut gaps = Vec::new();
        if !slots.unserved.is_empty() {
            gaps.push(format!("no master serves slots {}", ranges(&slots.unserved)));
        }
        let mut has_moved = false;
        for (master, master_slots) in &slots.masters {
            let read = async {
                let mut redis = self.connect(master).await?;
                self.read_server(&mut redis, intake).await?;
                cluster::is_migrating(&mut redis).await
            };
            match read.await {
                Ok(is_migrating) => has_moved |= is_migrating,
                Err(failure) => {
                    gaps.push(format!("slots {} are incomplete: {failure}", ranges(master_slots)));
                }
            }
        }
        if gaps.is_empty() {
            let mut redis = self.connect(&self.address.server).await?;
            // If slots moved, a key may have been missed by migrating to a master that was already scanned.
            if !has_moved && SlotMap::read(&mut redis).await? == Some(slots) {
                return Ok(());
            }
            gaps.push("slots were moving between masters".to_owned());
        }
        let gaps = gaps.join("; ");
        Err(Failure::new(format!("the Redis Cluster was imported only in part: {gaps}")).with_advice(
            "once `redis-cli --cluster check HOST:PORT` succeeds on this machine, run the same import \
             again: keys already stored are skipped",
        ))
    }

    /// Submits the keys of one server, and returns their count.
    async fn read_server(&self, redis: &mut Connection, intake: &Intake) -> Result<usize, Failure> {
        let (mut cursor, mut count) = (Bytes::from_static(b"0"), 0);
        loop {
            let reply = redis.call_ok(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT]).await?;
            let (next, page) =
                parse_scan_reply(reply).ok_or_else(|| redis.invalid_reply("SCAN"))?;
            for keys in page.chunks(KEYS_PER_PIPELINE) {
                self.read_keys(redis, keys, intake).await?;
            }
            count += page.len();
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
            redis.enqueue(&[b"TYPE", key]);
            // Read the value before its TTL, so that a new value never inherits the old value's expiry.
            redis.enqueue(&[b"GET", key]);
            redis.enqueue(&[b"PTTL", key]);
        }
        redis.send().await?;
        let mut collections = Vec::new();
        for key in keys {
            let replies = [redis.reply().await?, redis.reply().await?, redis.reply().await?];
            match self
                .inspect(key, replies)
                .ok_or_else(|| redis.invalid_reply("TYPE, GET or PTTL"))?
            {
                InspectOutcome::Record(record) => intake.submit(record).await?,
                InspectOutcome::Collection(expiry) => collections.push((key, expiry)),
            }
        }
        for (key, expiry) in collections {
            let record = match redis.call(&[b"DUMP", key]).await? {
                BytesFrame::Null => Record::Deleted,
                BytesFrame::BulkString(payload) => match rdb::parse_dump(&payload) {
                    Ok(value) => self.record(key, value, expiry),
                    Err(error) => invalid(key, "DUMP", &error),
                },
                BytesFrame::Error(reason) => invalid(key, "DUMP", &reason),
                _ => return Err(redis.invalid_reply("DUMP")),
            };
            intake.submit(record).await?;
        }
        Ok(())
    }

    /// Interprets the replies to `TYPE`, `GET` and `PTTL`. Returns `None` if they are malformed.
    fn inspect(&self, key: &Bytes, [kind, value, ttl]: [BytesFrame; 3]) -> Option<InspectOutcome> {
        let record = |record| Some(InspectOutcome::Record(record));
        let expiry = match ttl {
            BytesFrame::Integer(-2) => return record(Record::Deleted),
            BytesFrame::Integer(millis @ 0..) => {
                Expiry::At(SystemTime::now() + Duration::from_millis(millis as u64))
            }
            BytesFrame::Integer(_) => Expiry::OfBucket,
            BytesFrame::Error(reason) => return record(invalid(key, "PTTL", &reason)),
            _ => return None,
        };
        let kind = match kind {
            BytesFrame::SimpleString(kind) => kind,
            BytesFrame::Error(reason) => return record(invalid(key, "TYPE", &reason)),
            _ => return None,
        };
        record(match (&kind[..], value) {
            (b"none", _) | (b"string", BytesFrame::Null) => Record::Deleted,
            (b"string", BytesFrame::BulkString(value)) => {
                self.record(key, Value::String(value.into()), expiry)
            }
            (b"string", BytesFrame::Error(reason)) => invalid(key, "GET", &reason),
            (b"string", _) => return None,
            (kind, _) if self.as_json || matches!(kind, b"hash" | b"set" | b"zset") => {
                return Some(InspectOutcome::Collection(expiry));
            }
            (kind, _) => Record::Unsupported { location: format_key(key), kind: type_name(kind) },
        })
    }

    fn record(&self, key: &Bytes, value: Value, expiry: Expiry) -> Record {
        keys::record(&self.bucket, key.clone(), value, expiry, self.as_json)
    }
}

enum InspectOutcome {
    Record(Record),
    /// The value must be read with `DUMP`.
    Collection(Expiry),
}

fn invalid(key: &Bytes, command: &str, reason: &dyn std::fmt::Display) -> Record {
    Record::Invalid { location: format_key(key), reason: format!("{command} fails: {reason}") }
}

/// The display name of a Redis type.
fn type_name(kind: &[u8]) -> &'static str {
    match kind {
        b"list" => "list",
        b"stream" => "stream",
        b"array" => "array",
        _ => "module value",
    }
}
