//! A JSON tree that preserves the exact digits of numbers, because `serde_json::Value` would round a counter
//! to a double.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Error, from_str};

/// Limits nesting, since each level rescans its input. No valid typed value or update is this deep.
const MAX_DEPTH: usize = 16;

pub(super) type Fields<'a> = BTreeMap<String, Json<'a>>;

pub(super) enum Json<'a> {
    Null,
    Bool(bool),
    Number(&'a str),
    String(String),
    Array(Vec<Self>),
    Object(Fields<'a>),
}

impl<'a> Json<'a> {
    pub(super) fn parse(json: &'a [u8]) -> Result<Self, Error> {
        Self::from_raw(serde_json::from_slice(json)?, 0)
    }

    fn from_raw(raw: &'a RawValue, depth: usize) -> Result<Self, Error> {
        if depth > MAX_DEPTH {
            return Err(Error::custom(format!("it has more than {MAX_DEPTH} levels")));
        }
        let (text, parse_child) = (raw.get(), |raw| Self::from_raw(raw, depth + 1));
        Ok(match text.as_bytes().first() {
            Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Bool(text == "true"),
            Some(b'"') => Self::String(from_str(text)?),
            Some(b'[') => {
                let items: Vec<&RawValue> = from_str(text)?;
                Self::Array(items.into_iter().map(parse_child).collect::<Result<_, _>>()?)
            }
            Some(b'{') => {
                let fields: BTreeMap<String, &RawValue> = from_str(text)?;
                let field = |(name, raw)| Ok((name, parse_child(raw)?));
                Self::Object(fields.into_iter().map(field).collect::<Result<_, Error>>()?)
            }
            _ => Self::Number(text),
        })
    }

    /// Returns a field of an object, or `Null` if it is absent.
    pub(super) fn field(&self, name: &str) -> &Self {
        let Self::Object(fields) = self else { return &Self::Null };
        fields.get(name).unwrap_or(&Self::Null)
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(super) fn digits(&self) -> Option<&'a str> {
        if let Self::Number(digits) = self { Some(digits) } else { None }
    }

    /// Returns the exact integer, or else the nearest double.
    pub(super) fn as_number(&self) -> Option<serde_json::Number> {
        from_str(self.digits()?).ok()
    }
}
