//! Iterates over a database's keys in batches, using the same scan as an HTTP listing.
//!
//! A [`Cursor`] marks the start of the next batch. Keys with the same token prefix are never split between
//! two batches, so a key that exists throughout the scan is returned exactly once.

mod cursor;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use stator_core::access::Permission;
use stator_core::protocol::request::{ListEntry, ListPosition};
use stator_core::ring::Ring;
use stator_core::time::WallTime;
use stator_core::token::{Partition, Token};
use stator_core::types::Kind;
use stator_db::{MemberPage, Scan};

use self::cursor::{Cursor, group};
use super::keys::type_name;
use super::sorted_set;
use crate::Arity::{AtLeast, Exactly};
use crate::call::{Call, MAX_REPLY_BYTES};
use crate::command::HandlerFn;
use crate::{
    Access, Arity, Command, CommandResult, Failure, KeySpec, Reply, RequiredPermissions, database,
    glob, parse_integer,
};

pub(crate) const COMMANDS: &[Command] = &[
    scan_command("SCAN", AtLeast(2), "Iterates over the keys", |call| scan(call).boxed()),
    scan_command("KEYS", Exactly(2), "Returns all keys", |call| keys(call).boxed()),
    scan_command("DBSIZE", Exactly(1), "Estimates the number of keys", |call| dbsize(call).boxed()),
];

const fn scan_command(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    function: HandlerFn,
) -> Command {
    Command::read(name, arity, summary, function)
        .keys(KeySpec::None)
        .access(Access::Scans)
        .permissions(RequiredPermissions::AnyKey(&[Permission::List]))
}

/// How many keys a `SCAN` examines by default, as in Redis.
const DEFAULT_COUNT: u32 = 10;
/// The maximum number of keys that one `SCAN` examines.
const MAX_COUNT: u32 = 10_000;
/// The memory overhead of a key in a reply.
const KEY_OVERHEAD: usize = 96;
/// Keys requested from a partition at a time.
const PAGE_SIZE: u32 = 256;
/// One `SCAN` examines at most a quarter of the partitions, clamped to these bounds.
const PARTITIONS_PER_SCAN: (usize, usize) = (64, 256);
/// The maximum number of partitions that `DBSIZE` samples across the ring.
const SAMPLED_PARTITIONS: u32 = 1024;
/// The maximum total number of keys that `DBSIZE` reads.
const SAMPLED_KEYS: u32 = 96 * SAMPLED_PARTITIONS;
/// An estimate takes about this many round trips.
const SAMPLE_ROUNDS: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Options {
    cursor: Cursor,
    /// The cursor as sent by the client.
    raw_cursor: u64,
    pattern: Option<Bytes>,
    count: u32,
    /// The `TYPE` filter, if any.
    kind: Option<Bytes>,
    with_values: bool,
}

impl Options {
    fn new(raw_cursor: u64) -> Self {
        Self {
            cursor: Cursor::decode(raw_cursor),
            raw_cursor,
            pattern: None,
            count: DEFAULT_COUNT,
            kind: None,
            with_values: true,
        }
    }

    fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        let cursor = arguments.get(1).and_then(|text| std::str::from_utf8(text).ok());
        let raw_cursor = cursor
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| Failure::err("invalid cursor"))?;
        let mut options = Self::new(raw_cursor);
        let mut rest = arguments.get(2..).unwrap_or_default();
        while let [arg, tail @ ..] = rest {
            if arg.eq_ignore_ascii_case(b"NOVALUES") {
                (options.with_values, rest) = (false, tail);
                continue;
            }
            let [value, tail @ ..] = tail else { break };
            if arg.eq_ignore_ascii_case(b"MATCH") {
                glob::check(value)?;
                options.pattern = Some(value.clone());
            } else if arg.eq_ignore_ascii_case(b"COUNT") {
                let count = parse_integer(value).ok_or(Failure::NotAnInteger)?;
                let count = u64::try_from(count).ok().filter(|&count| count > 0);
                let count = count.ok_or(Failure::Syntax)?;
                options.count = count.min(u64::from(MAX_COUNT)) as u32;
            } else if arg.eq_ignore_ascii_case(b"TYPE") {
                options.kind = Some(value.clone());
            } else {
                return Err(Failure::Syntax);
            }
            rest = tail;
        }
        if rest.is_empty() { Ok(options) } else { Err(Failure::Syntax) }
    }

    /// Whether a key has a value of the requested type.
    fn matches_type(&self, entry: &ListEntry, now: WallTime) -> bool {
        let value = entry.outline.siblings().iter().find_map(|sibling| sibling.live(now));
        value.is_some()
            && self
                .kind
                .as_ref()
                .is_none_or(|kind| kind.eq_ignore_ascii_case(type_name(value).as_bytes()))
    }

    async fn matches(&self, call: Call<'_>, name: &[u8]) -> bool {
        let Some(pattern) = &self.pattern else { return true };
        call.db.budget().spend(glob::max_steps(pattern, name.len())).await;
        glob::matches(pattern, name)
    }
}

/// Whether the key has a live value at `now`.
pub(super) fn is_live(entry: &ListEntry, now: WallTime) -> bool {
    entry.outline.siblings().iter().any(|sibling| sibling.live(now).is_some())
}

fn high_bits(token: Token) -> u64 {
    let [half, _] = halves(token);
    half
}

fn halves(token: Token) -> [u64; 2] {
    let bytes = token.to_be_bytes();
    let half = |offset: usize| {
        bytes[offset..offset + 8].iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte))
    };
    [half(0), half(8)]
}

/// Returns the lowest token whose upper half is `high_bits`, and the list position just before its keys.
fn range_start(high_bits: u64) -> (Token, ListPosition) {
    let token = Token::new(u128::from(high_bits) << 64);
    (token, ListPosition(Bytes::copy_from_slice(&token.to_be_bytes())))
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
async fn scan(call: Call<'_>) -> CommandResult {
    let options = Options::parse(call.arguments)?;
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let is_known = |kind: &Bytes| {
        ["string", "set", "zset", "hash"]
            .iter()
            .any(|name| kind.eq_ignore_ascii_case(name.as_bytes()))
    };
    if !options.kind.as_ref().is_none_or(is_known) {
        return Ok(empty_reply());
    }
    let KeyBatch { keys, next } = scan_batch(call, ring, &options).await?;
    let keys = keys.into_iter().map(Reply::Bulk).collect();
    let next = next.map_or(0, Cursor::encode);
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)]))
}

/// `HSCAN`, `SSCAN` and `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
pub(super) async fn members(call: Call<'_>, kind: Kind) -> CommandResult {
    let options = Options::parse(call.args_from(1))?;
    let page = match call.key_to_read(call.arg(1))? {
        Some(key) => {
            call.db
                .scan_members(&key, kind, options.raw_cursor, options.count.max(PAGE_SIZE))
                .await?
        }
        None => MemberPage::default(),
    };
    let (mut members, mut matches) = (super::members::from_document(page.members), Vec::new());
    for (name, _) in &members {
        matches.push(options.matches(call, name).await);
    }
    let mut matches = matches.into_iter();
    members.retain(|_| matches.next() == Some(true));
    // Redis returns a small sorted set in score order, and client libraries rely on that.
    if kind == Kind::Sorted {
        sorted_set::sort_by_score(&mut members);
    }
    let fields_per_member = if kind != Kind::Set && options.with_values { 2 } else { 1 };
    let members = members
        .into_iter()
        .flat_map(|pair| <[_; 2]>::from(pair).into_iter().take(fields_per_member));
    Ok(Reply::Array(vec![
        Reply::text(page.next_cursor.to_string()),
        Reply::Array(members.map(Reply::Bulk).collect()),
    ]))
}

fn empty_reply() -> Reply {
    Reply::Array(vec![Reply::text("0"), Reply::Array(Vec::new())])
}

/// `KEYS pattern`. Runs a full scan.
async fn keys(call: Call<'_>) -> CommandResult {
    glob::check(call.arg(1))?;
    let mut options =
        Options { pattern: Some(call.arg(1).clone()), count: MAX_COUNT, ..Options::new(0) };
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let (mut replies, mut bytes) = (Vec::new(), 0);
    loop {
        let KeyBatch { keys, next } = scan_batch(call, ring, &options).await?;
        bytes += keys.iter().map(Bytes::len).sum::<usize>();
        if bytes > MAX_REPLY_BYTES {
            let text = format!("the keys have more than {MAX_REPLY_BYTES} bytes: use SCAN");
            return Err(Failure::err(text));
        }
        replies.extend(keys.into_iter().map(Reply::Bulk));
        let Some(next) = next else { return Ok(Reply::Array(replies)) };
        options.cursor = next;
    }
}

/// The keys from one `SCAN`, and the next cursor unless the scan is complete.
struct KeyBatch {
    keys: Vec<Bytes>,
    next: Option<Cursor>,
}

async fn scan_batch(call: Call<'_>, ring: &Ring, options: &Options) -> Result<KeyBatch, Failure> {
    let from = (options.cursor != Cursor::START).then(|| range_start(options.cursor.high_bits()));
    let mut scan = Scan::new(ring, database::bucket(call.client.database), from);
    let now = call.now();
    let mut batch = KeyBatch { keys: Vec::new(), next: None };
    let (mut scanned_keys, mut partitions, mut last_group) = (0, 0, None);
    let max_partitions = (ring.table.len() / 4).clamp(PARTITIONS_PER_SCAN.0, PARTITIONS_PER_SCAN.1);
    while !scan.is_done() {
        // It is safe to stop at a partition boundary: groups are finer than partitions, so none spans two.
        let partition = scan.partition();
        if partitions >= max_partitions && scan.is_between_partitions() {
            let start = high_bits(ring.partitions.range_of(partition).0);
            batch.next = Some(Cursor::before(group(start)));
            return Ok(batch);
        }
        // Fetch one extra key to find where the next batch starts.
        let limit = (options.count + 1).saturating_sub(scanned_keys).clamp(2, PAGE_SIZE);
        for entry in scan.next_page(call.db, limit).await?.entries {
            let group = group(high_bits(entry.key.token()));
            if scanned_keys >= options.count && last_group != Some(group) {
                batch.next = Some(Cursor::before(group));
                return Ok(batch);
            }
            let name = entry.key.key().as_bytes();
            if options.matches_type(&entry, now) && options.matches(call, name).await {
                call.reserve(KEY_OVERHEAD + name.len()).await?;
                // Copy the name, because a slice would keep the key's value in memory.
                batch.keys.push(Bytes::copy_from_slice(name));
            }
            (scanned_keys, last_group) = (scanned_keys + 1, Some(group));
        }
        partitions += scan.partition().index() - partition.index();
    }
    Ok(batch)
}

/// `DBSIZE`: estimates the number of keys from the first keys of some partitions, spread over the
/// ring. Partitions with few keys are counted exactly.
async fn dbsize(call: Call<'_>) -> CommandResult {
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let partitions = ring.partitions.get();
    let mut estimate = sample_keys(call, ring, partitions.min(SAMPLED_PARTITIONS)).await?;
    // A sample can miss all keys of a small database.
    if partitions > SAMPLED_PARTITIONS && estimate < f64::from(partitions) {
        estimate = sample_keys(call, ring, partitions).await?;
    }
    Ok(Reply::Integer(estimate.round() as i64))
}

async fn sample_keys(call: Call<'_>, ring: &Ring, sample_count: u32) -> Result<f64, Failure> {
    let partitions = ring.partitions.get();
    let count = |sample| {
        let number = u64::from(sample) * u64::from(partitions) / u64::from(sample_count);
        estimate_keys(
            call,
            ring,
            Partition::new(number as u32),
            (SAMPLED_KEYS / sample_count.min(SAMPLED_PARTITIONS)).min(PAGE_SIZE),
        )
    };
    let concurrency =
        (sample_count.min(SAMPLED_PARTITIONS) / SAMPLE_ROUNDS).max(SAMPLE_ROUNDS) as usize;
    let counts: Vec<f64> =
        stream::iter(0..sample_count).map(count).buffered(concurrency).try_collect().await?;
    let sample_total: f64 = counts.iter().sum();
    Ok(sample_total * f64::from(partitions) / f64::from(sample_count))
}

/// Estimates the number of keys in a partition from its first `limit` keys.
async fn estimate_keys(
    call: Call<'_>,
    ring: &Ring,
    partition: Partition,
    limit: u32,
) -> Result<f64, Failure> {
    let (first, end) = ring.partitions.range_of(partition);
    let (mut from, mut listed_count, mut live_count, now) =
        (range_start(high_bits(first)), 0, 0.0, call.now());
    // Loop, because a page may be short or even empty if the partition has many rows from other buckets.
    let last = loop {
        let mut scan = Scan::new(ring, database::bucket(call.client.database), Some(from));
        let mut page = scan.next_page(call.db, limit - listed_count).await?;
        listed_count += page.entries.len() as u32;
        live_count += page.entries.iter().filter(|entry| is_live(entry, now)).count() as f64;
        let Some(next) = page.next else { return Ok(live_count) };
        match page.entries.pop() {
            Some(last) if listed_count >= limit => break last,
            _ => from = (first, next),
        }
    };
    let (start, sample_end, end) = (high_bits(first), high_bits(last.key.token()), high_bits(end));
    let sampled_span = sample_end.saturating_sub(start).saturating_add(1) as f64;
    let total_span = end.saturating_sub(start).saturating_add(1) as f64;
    // The last key only marks the end of the sample. Counting it would overestimate.
    let before_last = live_count - f64::from(is_live(&last, now));
    Ok((before_last * total_span / sampled_span).max(live_count))
}

#[cfg(test)]
mod tests;
