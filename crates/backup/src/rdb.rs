//! Reads what Redis and Valkey write: RDB files, and the answer to `DUMP`.
//!
//! A file has a header, opcodes, and keys with their values; a checksum ends it. Both servers say little about the
//! format outside their sources. Valkey's `rdb.h` lists the types and opcodes, and files of Redis 6.2 to 8.8 and of
//! Valkey 9 are test data here. Valkey 8 writes the format of Redis 7.2.
//!
//! Nothing is allocated for a length before its bytes are there, so a damaged file costs no memory. A value that no
//! node could store is skipped.

mod error;
mod input;
mod json;
mod packed;
mod stream;
mod value;

use std::io::Read;

pub(crate) use self::error::RdbError;
use self::error::Why;
use self::input::Input;
pub(crate) use self::input::MAX_VALUE_BYTES;
pub(crate) use self::value::Value;
use self::value::Values;

/// What a file of Redis begins with, before the four digits of the format's version.
const REDIS: &[u8] = b"REDIS";
/// The same for Valkey since version 9, with three digits.
const VALKEY: &[u8] = b"VALKEY";
/// Valkey's own formats have versions from here on.
const FIRST_OF_VALKEY: u32 = 80;
/// Earlier versions have no checksum.
const FIRST_WITH_SUM: u32 = 5;
/// `redis-cli --rdb -` leaves so many hexadecimal digits behind the file: the end mark of replication.
const END_MARK_BYTES: usize = 40;

/// An RDB file that is being read.
pub(crate) struct Rdb<R> {
    values: Values<R>,
    version: u32,
    db: u64,
    origin: Origin,
}

/// Signs that a file holds only a part of the data, as far as it has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) aof: Option<AofPart>,
    /// Whether a node of a cluster saved it. Files of Redis 7.2 and earlier don't show that.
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
    /// The number of its database.
    pub(crate) db: u64,
    pub(crate) key: Vec<u8>,
    /// In milliseconds since 1970.
    pub(crate) expires_at: Option<u64>,
    pub(crate) value: Value,
}

/// Whether these are the first bytes of an RDB file.
pub fn is_rdb(start: &[u8]) -> bool {
    [REDIS, VALKEY].iter().any(|magic| {
        let digits = start.strip_prefix(*magic).and_then(|rest| rest.get(..3));
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
    })
}

/// Reads the answer to `DUMP`: one value, the format's version and a checksum.
pub(crate) fn dumped(payload: &[u8]) -> Result<Value, RdbError> {
    let short = RdbError { at: payload.len() as u64, why: Why::EndsEarly };
    let Some((rest, sum)) = payload.split_last_chunk::<8>() else { return Err(short) };
    let Some((_, version)) = rest.split_last_chunk::<2>() else { return Err(short) };
    if input::sum_of(rest) != u64::from_le_bytes(*sum) {
        return Err(RdbError { at: rest.len() as u64, why: Why::Sum });
    }
    let is_valkey = u32::from(u16::from_le_bytes(*version)) >= FIRST_OF_VALKEY;
    let mut values = Values::new(Input::new(payload), is_valkey, true);
    let kind = values.input.byte();
    kind.and_then(|kind| values.read(kind)).map_err(|why| values.input.error(why))
}

impl<R: Read> Rdb<R> {
    /// Reads the header. Unless it `keeps_all`, lists, streams and arrays are returned empty.
    pub(crate) fn open(source: R, keeps_all: bool) -> Result<Self, RdbError> {
        let mut input = Input::new(source);
        let version = version(&mut input).map_err(|why| input.error(why))?;
        let is_valkey = version >= FIRST_OF_VALKEY;
        Ok(Self {
            values: Values::new(input, is_valkey, keeps_all),
            version,
            db: 0,
            origin: Origin::default(),
        })
    }

    /// The next key; none at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, RdbError> {
        self.entry().map_err(|why| self.values.input.error(why))
    }

    pub(crate) const fn origin(&self) -> Origin {
        self.origin
    }

    /// Whether more data follows the checksum, as in an append-only file. Call it after the last key.
    pub(crate) fn has_tail(&mut self) -> Result<bool, RdbError> {
        let input = &mut self.values.input;
        let tail = input.up_to(4096).map_err(|why| input.error(why))?;
        let is_end_mark = tail.len() == END_MARK_BYTES && tail.iter().all(u8::is_ascii_hexdigit);
        let is_padding = tail.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace());
        Ok(!is_end_mark && !is_padding)
    }

    fn entry(&mut self) -> Result<Option<Entry>, Why> {
        let mut expires_at = None;
        loop {
            let input = &mut self.values.input;
            input.begin_value();
            match input.byte()? {
                // Slots of a cluster: their number, size and keys that expire.
                244 => {
                    (0..3).try_for_each(|_| input.count().map(drop))?;
                    self.origin.is_shard = true;
                }
                // Functions.
                245 => drop(input.string()?),
                243 if !self.values.is_valkey => self.values.skip_metadata()?,
                247 => self.values.skip_module()?,
                // How long the next key was not used, or how often it was.
                248 => drop(input.count()?),
                249 => drop(input.byte()?),
                // A property of the server.
                250 => match (&input.string()?[..], &input.string()?[..]) {
                    (b"aof-preamble", b"1") => self.origin.aof = Some(AofPart::Preamble),
                    (b"aof-base", b"1") => self.origin.aof = Some(AofPart::Base),
                    (b"slot-info", _) => self.origin.is_shard = true,
                    _ => {}
                },
                // The sizes of the database.
                251 => {
                    input.count()?;
                    input.count()?;
                }
                // Servers treat a time before 1970 as past.
                252 => expires_at = Some(i64::from_le_bytes(input.exact()?).max(0) as u64),
                253 => expires_at = Some(1000 * u64::from(u32::from_le_bytes(input.exact()?))),
                254 => self.db = input.count()?,
                255 => return self.check_sum().map(|()| None),
                kind if kind <= value::LAST_KIND => {
                    let key = input.string()?;
                    let value = self.values.read(kind)?;
                    return Ok(Some(Entry { db: self.db, key, expires_at, value }));
                }
                kind => return Err(Why::Unknown { kind }),
            }
        }
    }

    fn check_sum(&mut self) -> Result<(), Why> {
        if self.version < FIRST_WITH_SUM {
            return Ok(());
        }
        let found = self.values.input.sum();
        let sum = u64::from_le_bytes(self.values.input.exact()?);
        // Servers with `rdbchecksum no` write 0.
        if sum == 0 || sum == found { Ok(()) } else { Err(Why::Sum) }
    }
}

fn version<R: Read>(input: &mut Input<R>) -> Result<u32, Why> {
    let start: [u8; 9] = input.exact().map_err(|_| Why::NoRdb)?;
    let digits = start.strip_prefix(REDIS).or_else(|| start.strip_prefix(VALKEY));
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).ok_or(Why::NoRdb)
}

#[cfg(test)]
mod tests;
