//! Iterates over a database's keys, piece by piece, with the same scan as a listing over HTTP.
//!
//! A [`Cursor`] says where the next piece begins. Keys whose tokens begin alike are never split
//! between two pieces. So a key that exists from the first `SCAN` to the last is returned exactly
//! once.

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
use crate::command::Function;
use crate::{
    Access, Answer, Arity, Command, Failure, Keys, Reply, Rights, database, glob, integer,
};

pub(crate) const COMMANDS: &[Command] = &[
    scans("SCAN", AtLeast(2), "Iterates over the keys", |call| scan(call).boxed()),
    scans("KEYS", Exactly(2), "Returns all keys", |call| keys(call).boxed()),
    scans("DBSIZE", Exactly(1), "Estimates the number of keys", |call| dbsize(call).boxed()),
];

const fn scans(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    function: Function,
) -> Command {
    Command::read(name, arity, summary, function)
        .keys(Keys::None)
        .access(Access::Scans)
        .rights(Rights::Some(&[Permission::List]))
}

/// How many keys a `SCAN` examines by default, as in Redis.
const COUNT: u32 = 10;
/// The most keys that one `SCAN` examines.
const MAX_COUNT: u32 = 10_000;
/// The memory of a key in a reply, beside its bytes.
const KEY_BYTES: usize = 96;
/// Keys requested from a partition at a time.
const PAGE: u32 = 256;
/// One `SCAN` examines a quarter of the partitions, within these bounds, before it returns what it has found.
const PARTITIONS: (usize, usize) = (64, 256);
/// Partitions that an estimate examines, spread over the ring, and the keys that it reads from all of them.
const SAMPLED: u32 = 1024;
const SAMPLED_KEYS: u32 = 96 * SAMPLED;
/// An estimate takes about this many round trips.
const SAMPLE_ROUNDS: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Options {
    from: Cursor,
    /// The cursor as it was sent.
    number: u64,
    pattern: Option<Bytes>,
    count: u32,
    /// The type of keys, if one is requested.
    kind: Option<Bytes>,
    has_values: bool,
}

impl Options {
    fn from(number: u64) -> Self {
        Self {
            from: Cursor::read(number),
            number,
            pattern: None,
            count: COUNT,
            kind: None,
            has_values: true,
        }
    }

    fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        let cursor = arguments.get(1).and_then(|text| std::str::from_utf8(text).ok());
        let number = cursor
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| Failure::err("invalid cursor"))?;
        let mut options = Self::from(number);
        let mut rest = arguments.get(2..).unwrap_or_default();
        while let [word, after @ ..] = rest {
            if word.eq_ignore_ascii_case(b"NOVALUES") {
                (options.has_values, rest) = (false, after);
                continue;
            }
            let [given, after @ ..] = after else { break };
            if word.eq_ignore_ascii_case(b"MATCH") {
                glob::check(given)?;
                options.pattern = Some(given.clone());
            } else if word.eq_ignore_ascii_case(b"COUNT") {
                let count = integer(given).ok_or(Failure::NotAnInteger)?;
                let count = u64::try_from(count).ok().filter(|&count| count > 0);
                let count = count.ok_or(Failure::Syntax)?;
                options.count = count.min(u64::from(MAX_COUNT)) as u32;
            } else if word.eq_ignore_ascii_case(b"TYPE") {
                options.kind = Some(given.clone());
            } else {
                return Err(Failure::Syntax);
            }
            rest = after;
        }
        if rest.is_empty() { Ok(options) } else { Err(Failure::Syntax) }
    }

    /// Whether a key has a value of the requested type.
    fn wants(&self, entry: &ListEntry, at: WallTime) -> bool {
        let value = entry.outline.siblings().iter().find_map(|sibling| sibling.live(at));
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

/// Whether the key has a value at this time.
pub(super) fn is_live(entry: &ListEntry, at: WallTime) -> bool {
    entry.outline.siblings().iter().any(|sibling| sibling.live(at).is_some())
}

fn upper(token: Token) -> u64 {
    let [half, _] = halves(token);
    half
}

fn halves(token: Token) -> [u64; 2] {
    let bytes = token.to_be_bytes();
    let half =
        |at: usize| bytes[at..at + 8].iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
    [half(0), half(8)]
}

/// The first token with this upper half, and the position before all keys of such tokens.
fn beginning(upper: u64) -> (Token, ListPosition) {
    let token = Token::new(u128::from(upper) << 64);
    (token, ListPosition(Bytes::copy_from_slice(&token.to_be_bytes())))
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
async fn scan(call: Call<'_>) -> Answer {
    let options = Options::parse(call.arguments)?;
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let is_known = |kind: &Bytes| {
        ["string", "set", "zset", "hash"]
            .iter()
            .any(|known| kind.eq_ignore_ascii_case(known.as_bytes()))
    };
    if !options.kind.as_ref().is_none_or(is_known) {
        return Ok(nothing());
    }
    let Piece { keys, next } = piece(call, ring, &options).await?;
    let keys = keys.into_iter().map(Reply::Bulk).collect();
    let next = next.map_or(0, Cursor::written);
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)]))
}

/// `HSCAN`, `SSCAN` and `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
pub(super) async fn members(call: Call<'_>, kind: Kind) -> Answer {
    let options = Options::parse(call.rest(1))?;
    let page = match call.key_to_read(call.arg(1))? {
        Some(key) => {
            call.db.scan_members(&key, kind, options.number, options.count.max(PAGE)).await?
        }
        None => MemberPage::default(),
    };
    let (mut members, mut matches) = (super::members::all(page.members), Vec::new());
    for (name, _) in &members {
        matches.push(options.matches(call, name).await);
    }
    let mut matches = matches.into_iter();
    members.retain(|_| matches.next() == Some(true));
    // Redis returns a small sorted set in its order, and libraries rely on that.
    if kind == Kind::Sorted {
        sorted_set::rank(&mut members);
    }
    let parts = if kind != Kind::Set && options.has_values { 2 } else { 1 };
    let members = members.into_iter().flat_map(|pair| <[_; 2]>::from(pair).into_iter().take(parts));
    Ok(Reply::Array(vec![
        Reply::text(page.next.to_string()),
        Reply::Array(members.map(Reply::Bulk).collect()),
    ]))
}

fn nothing() -> Reply {
    Reply::Array(vec![Reply::text("0"), Reply::Array(Vec::new())])
}

/// `KEYS pattern`: a whole scan.
async fn keys(call: Call<'_>) -> Answer {
    glob::check(call.arg(1))?;
    let mut options =
        Options { pattern: Some(call.arg(1).clone()), count: MAX_COUNT, ..Options::from(0) };
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    loop {
        let Piece { keys, next } = piece(call, ring, &options).await?;
        bytes += keys.iter().map(Bytes::len).sum::<usize>();
        if bytes > MAX_REPLY_BYTES {
            let text = format!("the keys have more than {MAX_REPLY_BYTES} bytes: use SCAN");
            return Err(Failure::err(text));
        }
        found.extend(keys.into_iter().map(Reply::Bulk));
        let Some(next) = next else { return Ok(Reply::Array(found)) };
        options.from = next;
    }
}

/// The result of one `SCAN`, and where the next one begins, if there is more.
struct Piece {
    keys: Vec<Bytes>,
    next: Option<Cursor>,
}

async fn piece(call: Call<'_>, ring: &Ring, options: &Options) -> Result<Piece, Failure> {
    let from = (options.from != Cursor::START).then(|| beginning(options.from.upper()));
    let mut scan = Scan::new(ring, database::bucket(call.client.database), from);
    let at = call.now();
    let mut piece = Piece { keys: Vec::new(), next: None };
    let (mut looked_at, mut partitions, mut last) = (0, 0, None);
    let max_partitions = (ring.table.len() / 4).clamp(PARTITIONS.0, PARTITIONS.1);
    while !scan.is_done() {
        // A group is never split between two partitions: there are fewer partitions than groups.
        let partition = scan.partition();
        if partitions >= max_partitions && scan.is_between_partitions() {
            let begin = upper(ring.partitions.range_of(partition).0);
            piece.next = Some(Cursor::before(group(begin)));
            return Ok(piece);
        }
        // One key more than requested, to know where the next piece begins.
        let limit = (options.count + 1).saturating_sub(looked_at).clamp(2, PAGE);
        for entry in scan.page(call.db, limit).await?.entries {
            let group = group(upper(entry.key.token()));
            if looked_at >= options.count && last != Some(group) {
                piece.next = Some(Cursor::before(group));
                return Ok(piece);
            }
            let name = entry.key.key().as_bytes();
            if options.wants(&entry, at) && options.matches(call, name).await {
                call.reserve(KEY_BYTES + name.len()).await?;
                // A slice would keep the key's value in memory.
                piece.keys.push(Bytes::copy_from_slice(name));
            }
            (looked_at, last) = (looked_at + 1, Some(group));
        }
        partitions += scan.partition().index() - partition.index();
    }
    Ok(piece)
}

/// `DBSIZE`: estimates the number of keys from the first keys of some partitions, spread over the
/// ring. Partitions with few keys are counted exactly.
async fn dbsize(call: Call<'_>) -> Answer {
    let view = call.db.node().view();
    let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
    let partitions = ring.partitions.get();
    let sampled = partitions.min(SAMPLED);
    let count = |sample| {
        let number = u64::from(sample) * u64::from(partitions) / u64::from(sampled);
        keys_in(call, ring, Partition::new(number as u32), (SAMPLED_KEYS / sampled).min(PAGE))
    };
    let at_once = (sampled / SAMPLE_ROUNDS).max(SAMPLE_ROUNDS) as usize;
    let counts: Vec<f64> =
        stream::iter(0..sampled).map(count).buffered(at_once).try_collect().await?;
    let estimated: f64 = counts.iter().sum();
    let all = estimated * f64::from(partitions) / f64::from(sampled);
    Ok(Reply::Integer(all.round() as i64))
}

/// The number of keys in a partition, estimated from its first `limit` keys.
async fn keys_in(
    call: Call<'_>,
    ring: &Ring,
    partition: Partition,
    limit: u32,
) -> Result<f64, Failure> {
    let (first, end) = ring.partitions.range_of(partition);
    let (mut from, mut listed, mut live, at) = (beginning(upper(first)), 0, 0.0, call.now());
    // A page may end early, even without a key, among the rows of other buckets.
    let last = loop {
        let mut scan = Scan::new(ring, database::bucket(call.client.database), Some(from));
        let mut page = scan.page(call.db, limit - listed).await?;
        listed += page.entries.len() as u32;
        live += page.entries.iter().filter(|entry| is_live(entry, at)).count() as f64;
        let Some(next) = page.next else { return Ok(live) };
        match page.entries.pop() {
            Some(last) if listed >= limit => break last,
            _ => from = (first, next),
        }
    };
    let (begin, reached, end) = (upper(first), upper(last.key.token()), upper(end));
    let looked_at = reached.saturating_sub(begin).saturating_add(1) as f64;
    let whole = end.saturating_sub(begin).saturating_add(1) as f64;
    // The last key only marks the end of the sample. Counting it would overestimate.
    let before_last = live - f64::from(is_live(&last, at));
    Ok((before_last * whole / looked_at).max(live))
}

#[cfg(test)]
mod tests;
