//! The implementation of `cjson.encode`.

use mlua::{Error, Lua, LuaString, Table, Value};

use super::settings::{MAX_PRECISION, Settings, Switch};
use super::{MAX_DEPTH, type_name};
use crate::budget::{Reservation, ScriptBudget};

/// The largest array index. A table with a larger key is encoded as an object.
const MAX_INDEX: i64 = i32::MAX as i64;
const MAX_WHOLE_NUMBER: f64 = i64::MAX as f64;
/// The number of string bytes escaped between two deadline checks.
const CHUNK_BYTES: usize = 4096;
const MIN_CAPACITY: usize = 256;

pub(super) fn encode(
    lua: &Lua,
    value: &Value,
    settings: &Settings,
    budget: &ScriptBudget,
) -> Result<LuaString, Error> {
    let mut encoder =
        Encoder { lua, settings, budget, out: Vec::new(), reservation: budget.reservation(lua) };
    encoder.value(value, 0)?;
    lua.create_string(&encoder.out)
}

struct Encoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    budget: &'a ScriptBudget,
    out: Vec<u8>,
    /// Covers the capacity of `out`.
    reservation: Reservation<'a>,
}

/// The recursive part of the encoder. All other work is in separate functions, to keep these stack frames
/// small.
impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Error> {
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.open_table(table, depth + 1)? {
            Some(length) => self.array(table, length, depth + 1),
            None => self.object(table, depth + 1),
        }
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<(), Error> {
        for index in 1..=length {
            self.next_element(table, index).and_then(|value| self.value(&value, depth))?;
        }
        self.write("]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), Error> {
        let (mut pairs, start) = (table.pairs(), self.out.len());
        while let Some(value) = self.next_member(&mut pairs, start)? {
            self.value(&value, depth)?;
        }
        self.write("}")
    }
}

impl Encoder<'_> {
    /// Writes a table's opening bracket, and returns its length if it is an array.
    fn open_table(&mut self, table: &Table, depth: usize) -> Result<Option<usize>, Error> {
        self.budget.check_time()?;
        let length = self.array_length(table, depth)?;
        self.write(if length.is_some() { "[" } else { "{" }).map(|()| length)
    }

    /// Returns the largest key if the table is non-empty and all its keys are positive integers.
    fn array_length(&self, table: &Table, depth: usize) -> Result<Option<usize>, Error> {
        let Settings { max_encode_depth, sparse_ratio, sparse_safe, convert_sparse, .. } =
            *self.settings;
        if depth > max_encode_depth.min(MAX_DEPTH) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (mut length, mut count) = (0, 0_usize);
        for pair in table.pairs::<Value, Value>() {
            self.budget.check_time()?;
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
        Err(serialise_error("table", "excessively sparse array"))
    }

    /// Writes the separator before an array element, and returns the element.
    fn next_element(&mut self, table: &Table, index: usize) -> Result<Value, Error> {
        if index > 1 {
            self.write(",")?;
        }
        table.raw_get(index)
    }

    /// Writes the separator and key of an object's next member, and returns its value. The members start at
    /// `start` in the output.
    fn next_member(
        &mut self,
        pairs: &mut impl Iterator<Item = Result<(Value, Value), Error>>,
        start: usize,
    ) -> Result<Option<Value>, Error> {
        let Some((key, value)) = pairs.next().transpose()? else { return Ok(None) };
        if self.out.len() > start {
            self.write(",")?;
        }
        self.key(&key).map(|()| Some(value))
    }

    fn key(&mut self, key: &Value) -> Result<(), Error> {
        match key {
            Value::String(_) => self.scalar(key)?,
            Value::Integer(_) | Value::Number(_) => {
                self.write("\"")?;
                self.scalar(key)?;
                self.write("\"")?;
            }
            _ => {
                return Err(serialise_error(
                    type_name(key),
                    "table key must be a number or string",
                ));
            }
        }
        self.write(":")
    }

    fn scalar(&mut self, value: &Value) -> Result<(), Error> {
        self.budget.check_time()?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.write("null"),
            Value::Boolean(flag) => self.write(if *flag { "true" } else { "false" }),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::String(text) => self.string(&text.as_bytes()),
            other => Err(serialise_error(type_name(other), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<(), Error> {
        // Redis rounds to 14 digits, which would change stored ids.
        if self.settings.precision == MAX_PRECISION
            && number.fract() == 0.0
            && number.abs() < MAX_WHOLE_NUMBER
        {
            return self.write(format!("{number:.0}"));
        }
        if number.is_finite() {
            return self.write(format_number(number, self.settings.precision));
        }
        match self.settings.encode_invalid_numbers {
            Switch::Off => Err(serialise_error("number", "must not be NaN or Inf")),
            Switch::On => self.write(number.to_string().to_ascii_lowercase()),
            Switch::Null => self.write("null"),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result<(), Error> {
        self.write("\"")?;
        for chunk in text.chunks(CHUNK_BYTES) {
            for run in chunk.split_inclusive(|&byte| needs_escape(byte)) {
                match run {
                    [literal @ .., last] if needs_escape(*last) => {
                        self.write(literal)?;
                        self.escape(*last)?;
                    }
                    literal => self.write(literal)?,
                }
            }
            self.budget.check_time()?;
        }
        self.write("\"")
    }

    fn escape(&mut self, byte: u8) -> Result<(), Error> {
        match byte {
            0x08 => self.write(r"\b"),
            0x0c => self.write(r"\f"),
            b'\n' => self.write(r"\n"),
            b'\r' => self.write(r"\r"),
            b'\t' => self.write(r"\t"),
            _ if byte.is_ascii_control() => self.write(format!(r"\u{byte:04x}")),
            _ => self.write([b'\\', byte]),
        }
    }

    fn write(&mut self, text: impl AsRef<[u8]>) -> Result<(), Error> {
        let (text, capacity) = (text.as_ref(), self.out.capacity());
        let length = self.out.len() + text.len();
        if length > capacity {
            let capacity = length.max(capacity + capacity / 2).max(MIN_CAPACITY);
            // Reserve the full new capacity, since both buffers briefly coexist.
            let mut reservation = self.budget.reservation(self.lua);
            reservation.grow(capacity)?;
            self.out.reserve_exact(capacity - self.out.len());
            self.reservation = reservation;
        }
        self.out.extend_from_slice(text);
        Ok(())
    }
}

const fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'\\' | b'/') || byte.is_ascii_control()
}

fn serialise_error(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

/// Formats a finite number with at most `digits` significant digits, like C's `%g`.
pub(super) fn format_number(number: f64, digits: usize) -> String {
    fn trim_zeros(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: isize = exponent.parse().unwrap_or_default();
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trim_zeros(&format!("{number:.decimals$}")).to_owned(),
        _ => format!("{}e{exponent:+03}", trim_zeros(mantissa)),
    }
}
