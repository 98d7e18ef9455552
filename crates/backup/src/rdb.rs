//! Parses the RDB files and `DUMP` payloads of Redis and Valkey.
//!
//! A file consists of a header, opcodes, key-value pairs and a final checksum. The format is barely
//! documented outside the servers' sources. Valkey's `rdb.h` lists the types and opcodes, and the tests use
//! files from Redis 6.2 to 8.8 and Valkey 9. Valkey 8 writes the format of Redis 7.2.
//!
//! Memory is allocated as bytes arrive, not for declared lengths, so a damaged file can't exhaust it. A value
//! too large for any node is skipped.

mod error;
mod input;
mod json;
mod packed;
mod stream;
mod value;

use std::io::Read;

pub(crate) use self::error::RdbError;
use self::error::RdbErrorKind;
use self::input::Input;
pub(crate) use self::input::MAX_VALUE_BYTES;
pub(crate) use self::value::Value;
use self::value::ValueReader;

/// The magic bytes of a Redis file, followed by a four-digit format version.
const REDIS_MAGIC: &[u8] = b"REDIS";
/// The magic bytes since Valkey 9, followed by a three-digit format version.
const VALKEY_MAGIC: &[u8] = b"VALKEY";
/// The first format version that is specific to Valkey.
const FIRST_VALKEY_VERSION: u32 = 80;
/// The first format version with a checksum.
const FIRST_CHECKSUM_VERSION: u32 = 5;
/// The length of the hexadecimal replication end mark that `redis-cli --rdb -` appends to the file.
const END_MARK_BYTES: usize = 40;

/// A streaming reader of an RDB file.
pub(crate) struct Rdb<R> {
    reader: ValueReader<R>,
    version: u32,
    db: u64,
    origin: Origin,
}

/// Evidence found so far that a file holds only part of a dataset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) aof: Option<AofPart>,
    /// Whether a Redis Cluster node saved the file. Redis 7.2 and earlier don't record this.
    pub(crate) is_shard: bool,
}

/// The role of an RDB file in an append-only file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AofPart {
    /// Before Redis 7: later commands follow in the same file.
    Preamble,
    /// Since Redis 7: later commands are in other files.
    Base,
}

/// A key and its value.
#[derive(Debug, PartialEq)]
pub(crate) struct Entry {
    /// The database number.
    pub(crate) db: u64,
    pub(crate) key: Vec<u8>,
    /// The expiry, in milliseconds since the Unix epoch.
    pub(crate) expires_at: Option<u64>,
    pub(crate) value: Value,
}

/// Whether these are the first bytes of an RDB file.
pub fn is_rdb(start: &[u8]) -> bool {
    [REDIS_MAGIC, VALKEY_MAGIC].iter().any(|magic| {
        let digits = start.strip_prefix(*magic).and_then(|rest| rest.get(..3));
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
    })
}

/// Parses a `DUMP` payload: one value, the format version and a checksum.
pub(crate) fn parse_dump(payload: &[u8]) -> Result<Value, RdbError> {
    let truncated = RdbError { offset: payload.len() as u64, reason: RdbErrorKind::Truncated };
    let Some((rest, checksum)) = payload.split_last_chunk::<8>() else { return Err(truncated) };
    let Some((_, version)) = rest.split_last_chunk::<2>() else { return Err(truncated) };
    if input::crc64(rest) != u64::from_le_bytes(*checksum) {
        return Err(RdbError { offset: rest.len() as u64, reason: RdbErrorKind::BadChecksum });
    }
    let is_valkey = u32::from(u16::from_le_bytes(*version)) >= FIRST_VALKEY_VERSION;
    let mut reader = ValueReader::new(Input::new(payload), is_valkey, true);
    let kind = reader.input.byte();
    kind.and_then(|kind| reader.read(kind)).map_err(|reason| reader.input.error(reason))
}

impl<R: Read> Rdb<R> {
    /// Reads the header. Unless `keep_all` is set, lists, streams and arrays are returned empty.
    pub(crate) fn open(source: R, keep_all: bool) -> Result<Self, RdbError> {
        let mut input = Input::new(source);
        let version = read_version(&mut input).map_err(|reason| input.error(reason))?;
        let is_valkey = version >= FIRST_VALKEY_VERSION;
        Ok(Self {
            reader: ValueReader::new(input, is_valkey, keep_all),
            version,
            db: 0,
            origin: Origin::default(),
        })
    }

    /// Reads the next entry, or returns `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, RdbError> {
        self.read_entry().map_err(|reason| self.reader.input.error(reason))
    }

    pub(crate) const fn origin(&self) -> Origin {
        self.origin
    }

    /// Whether more data follows the checksum, as in an append-only file. Call it after the last key.
    pub(crate) fn has_tail(&mut self) -> Result<bool, RdbError> {
        let input = &mut self.reader.input;
        let tail = input.read_up_to(4096).map_err(|reason| input.error(reason))?;
        let is_end_mark = tail.len() == END_MARK_BYTES && tail.iter().all(u8::is_ascii_hexdigit);
        let is_padding = tail.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace());
        Ok(!is_end_mark && !is_padding)
    }

    fn read_entry(&mut self) -> Result<Option<Entry>, RdbErrorKind> {
        let mut expires_at = None;
        loop {
            let input = &mut self.reader.input;
            input.reset_budget();
            match input.byte()? {
                // Cluster slot info: the slot's number, its size, and its count of expiring keys.
                244 => {
                    (0..3).try_for_each(|_| input.count().map(drop))?;
                    self.origin.is_shard = true;
                }
                // Functions.
                245 => drop(input.string()?),
                243 if !self.reader.is_valkey => self.reader.skip_metadata()?,
                247 => self.reader.skip_module()?,
                // The next key's LRU idle time, or in Redis Enterprise its rank in the cache, or its slot.
                248 | 107 | 121 => drop(input.count()?),
                // The next key's LFU frequency.
                249 => drop(input.byte()?),
                // An auxiliary field that describes the server.
                250 => match (&input.string()?[..], &input.string()?[..]) {
                    (b"aof-preamble", b"1") => self.origin.aof = Some(AofPart::Preamble),
                    (b"aof-base", b"1") => self.origin.aof = Some(AofPart::Base),
                    (b"slot-info", _) => self.origin.is_shard = true,
                    _ => {}
                },
                // Size hints for the database.
                251 => {
                    input.count()?;
                    input.count()?;
                }
                // Servers treat a time before 1970 as already expired.
                252 => expires_at = Some(i64::from_le_bytes(input.array()?).max(0) as u64),
                253 => expires_at = Some(1000 * u64::from(u32::from_le_bytes(input.array()?))),
                254 => self.db = input.count()?,
                255 => return self.verify_checksum().map(|()| None),
                kind if kind <= value::MAX_KIND => {
                    let key = input.string()?;
                    let value = self.reader.read(kind)?;
                    return Ok(Some(Entry { db: self.db, key, expires_at, value }));
                }
                kind => return Err(RdbErrorKind::UnknownType { kind }),
            }
        }
    }

    fn verify_checksum(&mut self) -> Result<(), RdbErrorKind> {
        if self.version < FIRST_CHECKSUM_VERSION {
            return Ok(());
        }
        let actual = self.reader.input.checksum();
        let expected = u64::from_le_bytes(self.reader.input.array()?);
        // Servers with `rdbchecksum no` write 0.
        if expected == 0 || expected == actual { Ok(()) } else { Err(RdbErrorKind::BadChecksum) }
    }
}

fn read_version<R: Read>(input: &mut Input<R>) -> Result<u32, RdbErrorKind> {
    let header: [u8; 9] = input.array().map_err(|_| RdbErrorKind::BadMagic)?;
    let digits = header.strip_prefix(REDIS_MAGIC).or_else(|| header.strip_prefix(VALKEY_MAGIC));
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).ok_or(RdbErrorKind::BadMagic)
}

#[cfg(test)]
mod tests;
