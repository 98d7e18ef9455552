//! `cjson.encode`.

use mlua::{Error, Table, Value};

use super::settings::{Settings, Switch};
use super::{MAX_DEPTH, type_name};
use crate::Budget;

/// A table with a larger key is an object.
const MAX_INDEX: i64 = i32::MAX as i64;
/// How much of a string is escaped between two checks of the budget.
const CHUNK_BYTES: usize = 4096;

pub(super) fn encode(value: &Value, settings: &Settings, budget: Budget) -> Result<Vec<u8>, Error> {
    let mut encoder = Encoder { settings, budget, out: Vec::new() };
    encoder.value(value, 0)?;
    Ok(encoder.out)
}

struct Encoder<'a> {
    settings: &'a Settings,
    budget: Budget,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Error> {
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth + 1)? {
            Some(length) => self.array(table, length, depth + 1),
            None => self.object(table, depth + 1),
        }
    }

    /// The largest key, if the table has keys and all are positive integers.
    fn array_length(&self, table: &Table, depth: usize) -> Result<Option<usize>, Error> {
        let Settings { encode_depth, sparse_ratio, sparse_safe, convert_sparse, .. } =
            *self.settings;
        if depth > encode_depth.min(MAX_DEPTH) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (mut length, mut count) = (0, 0_usize);
        for pair in table.pairs::<Value, Value>() {
            let Value::Integer(index @ 1..=MAX_INDEX) = pair?.0 else { return Ok(None) };
            length = length.max(index as usize);
            count += 1;
        }
        if sparse_ratio == 0 || length <= sparse_safe.max(count.saturating_mul(sparse_ratio)) {
            return Ok((length > 0).then_some(length));
        }
        if convert_sparse == Switch::On {
            return Ok(None);
        }
        Err(refusal("table", "excessively sparse array"))
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<(), Error> {
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.write("]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), Error> {
        self.out.push(b'{');
        let start = self.out.len();
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if self.out.len() > start {
                self.out.push(b',');
            }
            self.key(&key)?;
            self.value(&value, depth)?;
        }
        self.write("}")
    }

    fn key(&mut self, key: &Value) -> Result<(), Error> {
        match key {
            Value::String(_) => self.scalar(key)?,
            Value::Integer(_) | Value::Number(_) => {
                self.out.push(b'"');
                self.scalar(key)?;
                self.out.push(b'"');
            }
            _ => return Err(refusal(type_name(key), "table key must be a number or string")),
        }
        self.write(":")
    }

    fn scalar(&mut self, value: &Value) -> Result<(), Error> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.write("null"),
            Value::Boolean(truth) => self.write(if *truth { "true" } else { "false" }),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::String(text) => self.string(&text.as_bytes()),
            other => Err(refusal(type_name(other), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<(), Error> {
        if number.is_finite() {
            return self.write(&rounded(number, self.settings.precision));
        }
        match self.settings.encode_invalid_numbers {
            Switch::Off => Err(refusal("number", "must not be NaN or Inf")),
            Switch::On => self.write(&number.to_string().to_ascii_lowercase()),
            Switch::Null => self.write("null"),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result<(), Error> {
        self.out.push(b'"');
        for chunk in text.chunks(CHUNK_BYTES) {
            for &byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    0x08 => self.out.extend(br"\b"),
                    0x0c => self.out.extend(br"\f"),
                    b'\n' => self.out.extend(br"\n"),
                    b'\r' => self.out.extend(br"\r"),
                    b'\t' => self.out.extend(br"\t"),
                    _ if byte.is_ascii_control() => {
                        self.out.extend(format!(r"\u{byte:04x}").bytes());
                    }
                    _ => self.out.push(byte),
                }
            }
            self.budget.check(self.out.len())?;
        }
        self.write("\"")
    }

    fn write(&mut self, text: &str) -> Result<(), Error> {
        self.out.extend(text.as_bytes());
        self.budget.check(self.out.len())
    }
}

fn refusal(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

/// A finite number with at most so many significant digits, as `%g` writes it in C.
pub(super) fn rounded(number: f64, digits: usize) -> String {
    fn trimmed(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: isize = exponent.parse().unwrap_or_default();
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trimmed(&format!("{number:.decimals$}")).to_owned(),
        _ => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}
