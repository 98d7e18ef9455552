//! Values of all types, in each form that servers write them.

use std::io::Read;

use super::error::Why;
use super::input::Input;
use super::packed::{Sink, intset, listpack, ziplist};
use super::stream::StreamEntry;

/// The highest type that is known. Above it are opcodes.
pub(super) const LAST_KIND: u8 = 28;

/// A field of a hash, and its value.
type Field = (Vec<u8>, Vec<u8>);

/// A value.
#[derive(Debug, PartialEq)]
pub(crate) enum Value {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// Members with their scores, in this order.
    SortedSet(Vec<(Vec<u8>, f64)>),
    Hash(Vec<Field>),
    /// A hash some of whose fields expire.
    ExpiringHash,
    Stream(Vec<StreamEntry>),
    /// Items with their places.
    Array(Vec<(u64, Vec<u8>)>),
    /// What only a module of the server can read.
    Module,
    /// A value of this type that needs more memory than any node grants.
    TooLarge(&'static str),
}

impl Value {
    /// The name of its type.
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
pub(super) struct Values<R> {
    pub(super) input: Input<R>,
    /// Whether Valkey has written them, in a format of its own.
    pub(super) is_valkey: bool,
    /// Whether lists, streams and arrays are kept in memory too.
    keeps_all: bool,
    /// Whether the value that is being read is kept.
    keeps: bool,
}

impl<R: Read> Values<R> {
    pub(super) const fn new(input: Input<R>, is_valkey: bool, keeps_all: bool) -> Self {
        Self { input, is_valkey, keeps_all, keeps: true }
    }

    /// The value of a type.
    pub(super) fn read(&mut self, kind: u8) -> Result<Value, Why> {
        let value = self.read_within_budget(kind)?;
        let is_kept =
            self.keeps_all || !matches!(value, Value::List(_) | Value::Stream(_) | Value::Array(_));
        let is_too_large = is_kept && self.input.is_over_budget();
        Ok(if is_too_large { Value::TooLarge(value.kind()) } else { value })
    }

    fn read_within_budget(&mut self, kind: u8) -> Result<Value, Why> {
        // The types of sets, sorted sets and hashes that are read member by member.
        self.keeps = self.keeps_all || matches!(kind, 2..=5);
        let string = |values: &mut Self| Ok([values.input.string()?]);
        let pair = |values: &mut Self| Ok([(values.input.string()?, values.input.string()?)]);
        Ok(match kind {
            0 => Value::String(self.input.string()?),
            1 => Value::List(self.many(string)?),
            2 => Value::Set(self.many(string)?),
            3 => Value::SortedSet(self.many(Self::with_text_score)?),
            4 => Value::Hash(self.many(pair)?),
            5 => Value::SortedSet(self.many(|values| {
                let member = values.input.string()?;
                Ok([(member, f64::from_le_bytes(values.input.exact()?))])
            })?),
            7 => {
                self.input.count()?;
                self.skip_of_module()?;
                Value::Module
            }
            10 => Value::List(self.unpack(ziplist)?),
            11 => Value::Set(self.unpack(intset)?),
            12 => Value::SortedSet(scored(self.unpack(ziplist)?)?),
            13 => Value::Hash(pairs(self.unpack(ziplist)?)?),
            14 => Value::List(self.many(|values| values.unpack(ziplist))?),
            15 | 19 | 21 | 26 | 27 => Value::Stream(self.stream(kind)?),
            16 => Value::Hash(pairs(self.unpack(listpack)?)?),
            17 => Value::SortedSet(scored(self.unpack(listpack)?)?),
            18 => Value::List(self.many(Self::node)?),
            20 => Value::Set(self.unpack(listpack)?),
            22 if self.is_valkey => self.hash_of_valkey()?,
            24 if !self.is_valkey => self.hash_of_redis()?,
            25 if !self.is_valkey => {
                // When the first field expires.
                self.input.exact::<8>()?;
                packed_hash(&self.unpack(listpack)?)?
            }
            28 if !self.is_valkey => Value::Array(self.array()?),
            _ => return Err(Why::Unknown { kind }),
        })
    }

    /// The items of a collection that is packed into one string; none if the value is too large.
    pub(super) fn unpack(
        &mut self,
        format: fn(&[u8], Sink<'_>) -> Result<(), Why>,
    ) -> Result<Vec<Vec<u8>>, Why> {
        let packed = self.input.string()?;
        let mut items = Vec::new();
        if !self.input.is_over_budget() {
            // The bytes of the items were charged with the string.
            format(&packed, &mut |item| items.extend(self.input.charge(0).then_some(item)))?;
        }
        Ok(if self.input.is_over_budget() { Vec::new() } else { items })
    }

    /// As many parts as the number before them says.
    pub(super) fn many<T, Part: IntoIterator<Item = T>>(
        &mut self,
        mut part: impl FnMut(&mut Self) -> Result<Part, Why>,
    ) -> Result<Vec<T>, Why> {
        let mut all = Vec::new();
        for _ in 0..self.input.count()? {
            let part = part(self)?;
            if self.keeps && !self.input.is_over_budget() {
                all.extend(part);
            }
        }
        Ok(all)
    }

    /// A member of a sorted set as the first servers wrote it.
    fn with_text_score(&mut self) -> Result<[(Vec<u8>, f64); 1], Why> {
        let member = self.input.string()?;
        let score = match self.input.byte()? {
            253 => f64::NAN,
            254 => f64::INFINITY,
            255 => f64::NEG_INFINITY,
            length => score(&self.input.bytes(length.into())?)?,
        };
        Ok([(member, score)])
    }

    /// A part of a long list: one long item, or many short ones.
    fn node(&mut self) -> Result<Vec<Vec<u8>>, Why> {
        match self.input.count()? {
            1 => Ok(vec![self.input.string()?]),
            2 => self.unpack(listpack),
            _ => Err(Why::Damaged("there is no valid list")),
        }
    }

    /// A hash of Redis since 7.4, whose fields may expire. The time is 0 for a field that never does.
    fn hash_of_redis(&mut self) -> Result<Value, Why> {
        self.input.exact::<8>()?;
        let mut expires = false;
        let fields = self.many(|values| {
            expires |= values.input.count()? != 0;
            Ok([(values.input.string()?, values.input.string()?)])
        })?;
        Ok(if expires { Value::ExpiringHash } else { Value::Hash(fields) })
    }

    /// A hash of Valkey since 9.0, whose fields may expire. The time is -1 for a field that never does.
    fn hash_of_valkey(&mut self) -> Result<Value, Why> {
        let mut expires = false;
        let fields = self.many(|values| {
            let field = (values.input.string()?, values.input.string()?);
            expires |= i64::from_le_bytes(values.input.exact()?) != -1;
            Ok([field])
        })?;
        Ok(if expires { Value::ExpiringHash } else { Value::Hash(fields) })
    }

    /// An array of Redis since 8.8: the number of items, the place of the next insertion if there is one, and each
    /// item with its place.
    fn array(&mut self) -> Result<Vec<(u64, Vec<u8>)>, Why> {
        let count = self.input.count()?;
        if self.input.count()? != 0 {
            self.input.count()?;
        }
        let mut items = Vec::new();
        for _ in 0..count {
            let place = self.input.count()?;
            let item = match self.input.byte()? {
                0 | 3 => self.input.string()?,
                1 => i64::from_le_bytes(self.input.exact()?).to_string().into_bytes(),
                2 => f64::from_le_bytes(self.input.exact()?).to_string().into_bytes(),
                _ => return Err(Why::Damaged("there is no valid item of an array")),
            };
            if self.keeps && self.input.charge(0) {
                items.push((place, item));
            }
        }
        Ok(items)
    }

    /// Passes over what a module has stored beside the keys.
    pub(super) fn skip_module(&mut self) -> Result<(), Why> {
        // The module, and when it is loaded.
        (0..3).try_for_each(|_| self.input.count().map(drop))?;
        self.skip_of_module()
    }

    /// Passes over what modules have attached to the next key.
    pub(super) fn skip_metadata(&mut self) -> Result<(), Why> {
        for _ in 0..self.input.count()? {
            self.input.exact::<4>()?;
            self.skip_of_module()?;
        }
        Ok(())
    }

    fn skip_of_module(&mut self) -> Result<(), Why> {
        loop {
            match self.input.count()? {
                0 => return Ok(()),
                1 | 2 => drop(self.input.count()?),
                3 => drop(self.input.exact::<4>()?),
                4 => drop(self.input.exact::<8>()?),
                5 => drop(self.input.string()?),
                _ => return Err(Why::Damaged("there is no valid value of a module")),
            }
        }
    }
}

/// A small hash of Redis since 7.4: field, value and time.
fn packed_hash(items: &[Vec<u8>]) -> Result<Value, Why> {
    let (fields, []) = items.as_chunks::<3>() else {
        return Err(Why::Damaged("a hash lacks a value"));
    };
    if fields.iter().any(|[_, _, time]| time != b"0") {
        return Ok(Value::ExpiringHash);
    }
    let fields = fields.iter().map(|[field, value, _]| (field.clone(), value.clone()));
    Ok(Value::Hash(fields.collect()))
}

fn pairs(items: Vec<Vec<u8>>) -> Result<Vec<Field>, Why> {
    let mut pairs = Vec::with_capacity(items.len() / 2);
    let mut items = items.into_iter();
    while let Some(first) = items.next() {
        let second = items.next().ok_or(Why::Damaged("a collection lacks a value"))?;
        pairs.push((first, second));
    }
    Ok(pairs)
}

fn scored(items: Vec<Vec<u8>>) -> Result<Vec<(Vec<u8>, f64)>, Why> {
    let members = pairs(items)?.into_iter();
    members.map(|(member, text)| Ok((member, score(&text)?))).collect()
}

fn score(text: &[u8]) -> Result<f64, Why> {
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).ok_or(Why::Damaged("a score is not a number"))
}
