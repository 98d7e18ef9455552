//! The settings of `cjson`. Each has a Lua function that applies any arguments and returns the current
//! values.

use std::ops::RangeInclusive;

use mlua::{Error, IntoLuaMulti, MultiValue, Value};

use super::{Call, MAX_DEPTH};
use crate::message::to_message;

pub(super) const NAMES: &[&str] = &[
    "encode_sparse_array",
    "encode_max_depth",
    "decode_max_depth",
    "encode_number_precision",
    "encode_keep_buffer",
    "encode_invalid_numbers",
    "decode_invalid_numbers",
];

const MAX_INTEGER: usize = i32::MAX as usize;
pub(super) const MAX_PRECISION: usize = 14;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for encoding NaN and infinities.
    Null,
}

pub(super) struct Settings {
    /// Whether an array that is too sparse becomes an object instead of an error.
    pub(super) convert_sparse: Switch,
    /// An array is too sparse if its length exceeds its element count by this factor. 0 disables the check.
    pub(super) sparse_ratio: usize,
    /// An array up to this length is never too sparse.
    pub(super) sparse_safe: usize,
    pub(super) max_encode_depth: usize,
    pub(super) max_decode_depth: usize,
    /// The number of significant digits.
    pub(super) precision: usize,
    /// Accepted for compatibility, but ignored.
    keep_buffer: Switch,
    pub(super) encode_invalid_numbers: Switch,
    pub(super) decode_invalid_numbers: Switch,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            convert_sparse: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            max_encode_depth: MAX_DEPTH,
            max_decode_depth: MAX_DEPTH,
            precision: MAX_PRECISION,
            keep_buffer: Switch::On,
            encode_invalid_numbers: Switch::Off,
            decode_invalid_numbers: Switch::On,
        }
    }
}

impl Settings {
    pub(super) fn configure(&mut self, call: &Call<'_>) -> Result<MultiValue, Error> {
        let max_arguments = if call.name == "encode_sparse_array" { 3 } else { 1 };
        if call.arguments.len() > max_arguments {
            return Err(call.bad_argument(max_arguments, "found too many arguments"));
        }
        let value = match call.name {
            "encode_sparse_array" => {
                let convert = call.update_switch(&mut self.convert_sparse, false)?;
                let ratio = call.update_integer(1, &mut self.sparse_ratio, 0..=MAX_INTEGER)?;
                let safe = call.update_integer(2, &mut self.sparse_safe, 0..=MAX_INTEGER)?;
                return (convert, ratio, safe).into_lua_multi(call.lua);
            }
            "encode_max_depth" => {
                call.update_integer(0, &mut self.max_encode_depth, 1..=MAX_INTEGER)
            }
            "decode_max_depth" => {
                call.update_integer(0, &mut self.max_decode_depth, 1..=MAX_INTEGER)
            }
            "encode_number_precision" => {
                call.update_integer(0, &mut self.precision, 1..=MAX_PRECISION)
            }
            "encode_invalid_numbers" => call.update_switch(&mut self.encode_invalid_numbers, true),
            "decode_invalid_numbers" => call.update_switch(&mut self.decode_invalid_numbers, false),
            _ => call.update_switch(&mut self.keep_buffer, false),
        };
        value?.into_lua_multi(call.lua)
    }
}

impl Call<'_> {
    fn update_integer(
        &self,
        index: usize,
        setting: &mut usize,
        range: RangeInclusive<usize>,
    ) -> Result<Value, Error> {
        if let Some(argument) = self.arguments.get(index).filter(|argument| !argument.is_nil()) {
            let number = self.lua.coerce_number(argument.clone())?;
            let number = number.ok_or_else(|| self.wrong_type(index, "number", argument))?;
            let number =
                usize::try_from(number as i64).ok().filter(|number| range.contains(number));
            *setting = number.ok_or_else(|| {
                let (min, max) = range.into_inner();
                self.bad_argument(index, format!("expected integer between {min} and {max}"))
            })?;
        }
        Ok(Value::Number(*setting as f64))
    }

    fn update_switch(&self, setting: &mut Switch, allows_null: bool) -> Result<Value, Error> {
        *setting = match self.arguments.front() {
            None | Some(Value::Nil) => *setting,
            Some(Value::Boolean(false)) => Switch::Off,
            Some(Value::Boolean(true)) => Switch::On,
            Some(Value::String(option)) => match to_message(&option.as_bytes()).as_str() {
                "off" => Switch::Off,
                "on" => Switch::On,
                "null" if allows_null => Switch::Null,
                other => return Err(self.bad_argument(0, format!("invalid option '{other}'"))),
            },
            Some(other) => return Err(self.wrong_type(0, "string", other)),
        };
        match *setting {
            Switch::Null => self.lua.create_string("null").map(Value::String),
            other => Ok(Value::Boolean(other == Switch::On)),
        }
    }
}
