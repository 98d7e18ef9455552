//! Parses values of all types, in every encoding that servers write.

use std::io::Read;

use super::error::RdbErrorKind;
use super::input::Input;
use super::packed::{Sink, intset, listpack, ziplist};
use super::stream::StreamEntry;

/// The highest known type code. Opcodes have higher values.
pub(super) const MAX_KIND: u8 = 28;

/// A field of a hash, and its value.
type Field = (Vec<u8>, Vec<u8>);

/// A decoded Redis value.
#[derive(Debug, PartialEq)]
pub(crate) enum Value {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// Pairs of member and score.
    SortedSet(Vec<(Vec<u8>, f64)>),
    Hash(Vec<Field>),
    /// A hash with expiring fields.
    ExpiringHash,
    Stream(Vec<StreamEntry>),
    /// Pairs of index and item.
    Array(Vec<(u64, Vec<u8>)>),
    /// A value that only a server module can decode.
    Module,
    /// A value that exceeds the memory limit of any node. Holds the name of its type.
    TooLarge(&'static str),
}

impl Value {
    /// The name of the value's type.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::SortedSet(_) => "sorted set",
            Self::Hash(_) | Self::ExpiringHash => "hash",
            Self::Stream(_) => "stream",
            Self::Array(_) => "array",
            Self::Module => "module value",
            Self::TooLarge(kind) => kind,
        }
    }
}

/// Reads values one after another.
pub(super) struct ValueReader<R> {
    pub(super) input: Input<R>,
    /// Whether the input is in Valkey's own format.
    pub(super) is_valkey: bool,
    /// Whether lists, streams and arrays are kept in memory too.
    keep_all: bool,
    /// Whether the current value is kept in memory.
    keep_current: bool,
}

impl<R: Read> ValueReader<R> {
    pub(super) const fn new(input: Input<R>, is_valkey: bool, keep_all: bool) -> Self {
        Self { input, is_valkey, keep_all, keep_current: true }
    }

    /// Reads a value with type code `kind`.
    pub(super) fn read(&mut self, kind: u8) -> Result<Value, RdbErrorKind> {
        self.keep_current = self.keep_all || !is_sequence(kind);
        let value = self.read_within_budget(kind)?;
        let is_too_large = self.keep_current && self.input.is_over_budget();
        Ok(if is_too_large { Value::TooLarge(value.kind()) } else { value })
    }

    fn read_within_budget(&mut self, kind: u8) -> Result<Value, RdbErrorKind> {
        let string = |reader: &mut Self| Ok([reader.input.string()?]);
        let pair = |reader: &mut Self| Ok([(reader.input.string()?, reader.input.string()?)]);
        Ok(match kind {
            0 => Value::String(self.input.string()?),
            1 => Value::List(self.read_seq(string)?),
            2 => Value::Set(self.read_seq(string)?),
            3 => Value::SortedSet(self.read_seq(Self::text_scored_member)?),
            4 => Value::Hash(self.read_seq(pair)?),
            5 => Value::SortedSet(self.read_seq(|reader| {
                let member = reader.input.string()?;
                Ok([(member, f64::from_le_bytes(reader.input.array()?))])
            })?),
            7 => {
                self.input.count()?;
                self.skip_module_data()?;
                Value::Module
            }
            10 => Value::List(self.unpack(ziplist)?),
            11 => Value::Set(self.unpack(intset)?),
            12 => Value::SortedSet(scored_members(self.unpack(ziplist)?)?),
            13 => Value::Hash(pairs(self.unpack(ziplist)?)?),
            14 => Value::List(self.read_seq(|reader| reader.unpack(ziplist))?),
            15 | 19 | 21 | 26 | 27 => Value::Stream(self.stream(kind)?),
            16 => Value::Hash(pairs(self.unpack(listpack)?)?),
            17 => Value::SortedSet(scored_members(self.unpack(listpack)?)?),
            18 => Value::List(self.read_seq(Self::quicklist_node)?),
            20 => Value::Set(self.unpack(listpack)?),
            22 if self.is_valkey => self.valkey_ttl_hash()?,
            24 if !self.is_valkey => self.redis_ttl_hash()?,
            25 if !self.is_valkey => {
                // Skip the earliest field expiry.
                self.input.array::<8>()?;
                packed_hash(&self.unpack(listpack)?)?
            }
            28 if !self.is_valkey => Value::Array(self.array()?),
            _ => return Err(RdbErrorKind::UnknownType { kind }),
        })
    }

    /// Reads a collection that is packed into one string. Returns no items if the value is too large.
    pub(super) fn unpack(
        &mut self,
        format: fn(&[u8], Sink<'_>) -> Result<(), RdbErrorKind>,
    ) -> Result<Vec<Vec<u8>>, RdbErrorKind> {
        let packed = self.input.string()?;
        let mut items = Vec::new();
        if !self.input.is_over_budget() {
            // Charge only the per-item overhead, since the bytes were already charged for the packed string.
            format(&packed, &mut |item| items.extend(self.input.charge(0).then_some(item)))?;
        }
        Ok(if self.input.is_over_budget() { Vec::new() } else { items })
    }

    /// Reads a count, followed by that many parts.
    pub(super) fn read_seq<T, Part: IntoIterator<Item = T>>(
        &mut self,
        mut read_part: impl FnMut(&mut Self) -> Result<Part, RdbErrorKind>,
    ) -> Result<Vec<T>, RdbErrorKind> {
        let mut items = Vec::new();
        for _ in 0..self.input.count()? {
            let part = read_part(self)?;
            if self.keep_current && !self.input.is_over_budget() {
                items.extend(part);
            }
        }
        Ok(items)
    }

    /// Reads a sorted set member in the legacy encoding, with its score as text.
    fn text_scored_member(&mut self) -> Result<[(Vec<u8>, f64); 1], RdbErrorKind> {
        let member = self.input.string()?;
        let score = match self.input.byte()? {
            253 => f64::NAN,
            254 => f64::INFINITY,
            255 => f64::NEG_INFINITY,
            length => parse_score(&self.input.bytes(length.into())?)?,
        };
        Ok([(member, score)])
    }

    /// Reads a quicklist node, which holds one large item or many small ones.
    fn quicklist_node(&mut self) -> Result<Vec<Vec<u8>>, RdbErrorKind> {
        match self.input.count()? {
            1 => Ok(vec![self.input.string()?]),
            2 => self.unpack(listpack),
            _ => Err(RdbErrorKind::Damaged("there is no valid list")),
        }
    }

    /// Reads a hash with field expiry, as written since Redis 7.4. A time of 0 means no expiry.
    fn redis_ttl_hash(&mut self) -> Result<Value, RdbErrorKind> {
        self.input.array::<8>()?;
        let mut has_expiry = false;
        let fields = self.read_seq(|reader| {
            has_expiry |= reader.input.count()? != 0;
            Ok([(reader.input.string()?, reader.input.string()?)])
        })?;
        Ok(if has_expiry { Value::ExpiringHash } else { Value::Hash(fields) })
    }

    /// Reads a hash with field expiry, as written since Valkey 9.0. A time of -1 means no expiry.
    fn valkey_ttl_hash(&mut self) -> Result<Value, RdbErrorKind> {
        let mut has_expiry = false;
        let fields = self.read_seq(|reader| {
            let field = (reader.input.string()?, reader.input.string()?);
            has_expiry |= i64::from_le_bytes(reader.input.array()?) != -1;
            Ok([field])
        })?;
        Ok(if has_expiry { Value::ExpiringHash } else { Value::Hash(fields) })
    }

    /// Reads an array (since Redis 8.8): the item count, an optional next insertion index, and each item with
    /// its index.
    fn array(&mut self) -> Result<Vec<(u64, Vec<u8>)>, RdbErrorKind> {
        let count = self.input.count()?;
        if self.input.count()? != 0 {
            self.input.count()?;
        }
        let mut items = Vec::new();
        for _ in 0..count {
            let index = self.input.count()?;
            let item = match self.input.byte()? {
                0 | 3 => self.input.string()?,
                1 => i64::from_le_bytes(self.input.array()?).to_string().into_bytes(),
                2 => f64::from_le_bytes(self.input.array()?).to_string().into_bytes(),
                _ => return Err(RdbErrorKind::Damaged("there is no valid item of an array")),
            };
            if self.keep_current && self.input.charge(0) {
                items.push((index, item));
            }
        }
        Ok(items)
    }

    /// Skips a module's auxiliary data.
    pub(super) fn skip_module(&mut self) -> Result<(), RdbErrorKind> {
        // Skip the module id and the load phase.
        (0..3).try_for_each(|_| self.input.count().map(drop))?;
        self.skip_module_data()
    }

    /// Skips the module metadata attached to the next key.
    pub(super) fn skip_metadata(&mut self) -> Result<(), RdbErrorKind> {
        for _ in 0..self.input.count()? {
            self.input.array::<4>()?;
            self.skip_module_data()?;
        }
        Ok(())
    }

    fn skip_module_data(&mut self) -> Result<(), RdbErrorKind> {
        loop {
            match self.input.count()? {
                0 => return Ok(()),
                1 | 2 => drop(self.input.count()?),
                3 => drop(self.input.array::<4>()?),
                4 => drop(self.input.array::<8>()?),
                5 => drop(self.input.string()?),
                _ => return Err(RdbErrorKind::Damaged("there is no valid value of a module")),
            }
        }
    }
}

/// Whether a type code denotes a list, a stream or an array. Only these may be skipped.
const fn is_sequence(kind: u8) -> bool {
    matches!(kind, 1 | 10 | 14 | 15 | 18 | 19 | 21 | 26..=28)
}

/// Converts a small hash (since Redis 7.4) from triples of field, value and expiry.
fn packed_hash(items: &[Vec<u8>]) -> Result<Value, RdbErrorKind> {
    let (fields, []) = items.as_chunks::<3>() else {
        return Err(RdbErrorKind::Damaged("a hash is missing a value"));
    };
    if fields.iter().any(|[_, _, time]| time != b"0") {
        return Ok(Value::ExpiringHash);
    }
    let fields = fields.iter().map(|[field, value, _]| (field.clone(), value.clone()));
    Ok(Value::Hash(fields.collect()))
}

fn pairs(items: Vec<Vec<u8>>) -> Result<Vec<Field>, RdbErrorKind> {
    let mut pairs = Vec::with_capacity(items.len() / 2);
    let mut items = items.into_iter();
    while let Some(first) = items.next() {
        let second =
            items.next().ok_or(RdbErrorKind::Damaged("a collection is missing a value"))?;
        pairs.push((first, second));
    }
    Ok(pairs)
}

fn scored_members(items: Vec<Vec<u8>>) -> Result<Vec<(Vec<u8>, f64)>, RdbErrorKind> {
    let members = pairs(items)?.into_iter();
    members.map(|(member, text)| Ok((member, parse_score(&text)?))).collect()
}

fn parse_score(text: &[u8]) -> Result<f64, RdbErrorKind> {
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).ok_or(RdbErrorKind::Damaged("a score is not a number"))
}
