//! Converts replies to and from Lua values, following Redis's rules.

use bytes::Bytes;
use mlua::{Error, IntoLua, Lua, LuaString, MultiValue, Table, Value};
use stator_core::types::format_score;
use stator_redis::{Protocol, Reply};

use crate::budget::{Reservation, ScriptBudget};
use crate::message::to_message;

/// The maximum nesting depth of tables.
const MAX_DEPTH: usize = 32;

/// Converts a command's reply to a Lua value.
pub(crate) fn to_lua(
    lua: &Lua,
    reply: Reply,
    protocol: Protocol,
    budget: &ScriptBudget,
) -> Result<Value, Error> {
    // Check the deadline, because a reply that repeats a long string takes time to convert without ever
    // hitting the memory limit.
    budget.check_time()?;
    let convert = |reply| to_lua(lua, reply, protocol, budget);
    match (reply, protocol) {
        (Reply::Simple(text), _) => tagged(lua, "ok", text),
        (Reply::Status(text), _) => tagged(lua, "ok", text),
        (Reply::Error(text), _) => tagged(lua, "err", text),
        // All numbers in Lua 5.1 are doubles.
        (Reply::Integer(number), _) => Ok(Value::Number(number as f64)),
        (Reply::Bulk(bytes), _) => lua.create_string(&bytes).map(Value::String),
        (Reply::Score(score), Protocol::Resp2) => format_score(score).into_lua(lua),
        (Reply::Score(score), Protocol::Resp3) => tagged(lua, "double", score),
        (Reply::Array(replies), _) | (Reply::Set(replies), Protocol::Resp2) => {
            sequence(lua, replies.into_iter().map(convert))
        }
        (Reply::Set(members), Protocol::Resp3) => {
            let set = lua.create_table()?;
            for member in members {
                set.raw_set(convert(member)?, true)?;
            }
            tagged(lua, "set", set)
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs), Protocol::Resp2) => {
            sequence(lua, pairs.into_iter().flat_map(<[_; 2]>::from).map(convert))
        }
        (Reply::Map(pairs), Protocol::Resp3) => {
            let map = lua.create_table()?;
            for (key, value) in pairs {
                map.raw_set(convert(key)?, convert(value)?)?;
            }
            tagged(lua, "map", map)
        }
        (Reply::Pairs(pairs), Protocol::Resp3) => {
            let pairs = pairs.into_iter().map(|(key, value)| Reply::Array(vec![key, value]));
            sequence(lua, pairs.map(convert))
        }
        // The only other replies that a command on a draft can produce are nulls.
        (_, Protocol::Resp2) => Ok(Value::Boolean(false)),
        (_, Protocol::Resp3) => Ok(Value::Nil),
    }
}

/// The memory used by a reply's elements, excluding strings, which are shared with the key's value.
pub(crate) fn element_bytes(reply: &Reply) -> usize {
    let nested = match reply {
        Reply::Array(replies) | Reply::Set(replies) => replies.iter().map(element_bytes).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            pairs.iter().map(|(key, value)| element_bytes(key) + element_bytes(value)).sum()
        }
        _ => 0,
    };
    size_of::<Reply>() + nested
}

/// Creates a table such as `{ok = …}`, whose single field names the reply type.
fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value, Error> {
    let table = lua.create_table()?;
    table.raw_set(tag, value)?;
    Ok(Value::Table(table))
}

/// Builds a Lua array. Stores each value before creating the next, since Rust can hold only a limited number
/// of Lua references.
pub(crate) fn sequence(
    lua: &Lua,
    values: impl Iterator<Item = Result<impl IntoLua, Error>>,
) -> Result<Value, Error> {
    let table = lua.create_table_with_capacity(values.size_hint().0, 0)?;
    for (index, value) in values.enumerate() {
        table.raw_set(index + 1, value?)?;
    }
    Ok(Value::Table(table))
}

/// Converts a script's result to a reply.
pub(crate) fn from_lua(
    lua: &Lua,
    value: &Value,
    protocol: Protocol,
    budget: &ScriptBudget,
) -> Result<Reply, Error> {
    Converter { protocol, budget, reservation: budget.reservation(lua) }.value(value, 0)
}

struct Converter<'a> {
    protocol: Protocol,
    budget: &'a ScriptBudget,
    /// Covers the reply built so far.
    reservation: Reservation<'a>,
}

impl Converter<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply, Error> {
        self.budget.check_time()?;
        Ok(match value {
            Value::Boolean(flag) if *flag || self.protocol == Protocol::Resp3 => Reply::flag(*flag),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::String(text) => Reply::Bulk(copy(&text.as_bytes(), &mut self.reservation)?),
            Value::Table(table) => match self.scalar(table)? {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    fn collection(&mut self, table: &Table, depth: usize) -> Result<Reply, Error> {
        if depth > MAX_DEPTH {
            return self.reserve_message("ERR reached lua stack limit".into()).map(Reply::Error);
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let mut pairs = self.alloc_vec(map.pairs::<Value, Value>())?;
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((self.value(&key, depth)?, self.value(&value, depth)?));
            }
            return Ok(Reply::Map(pairs));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let mut members = self.alloc_vec(set.pairs::<Value, Value>())?;
            for pair in set.pairs::<Value, Value>() {
                members.push(self.value(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(members));
        }
        let mut values = self.alloc_vec(table.sequence_values::<Value>())?;
        for value in table.sequence_values::<Value>() {
            values.push(self.value(&value?, depth)?);
        }
        Ok(Reply::Array(values))
    }

    /// Allocates an empty vector with exactly enough capacity for `elements`.
    fn alloc_vec<T, E>(
        &mut self,
        mut elements: impl Iterator<Item = Result<E, Error>>,
    ) -> Result<Vec<T>, Error> {
        let count = elements.try_fold(0, |count, element| {
            element.and_then(|_| self.budget.check_time()).map(|()| count + 1)
        })?;
        self.reservation.alloc_vec(count)
    }

    /// Reserves memory for an error or status message. Each is short, but there can be many.
    fn reserve_message(&mut self, text: String) -> Result<String, Error> {
        self.reservation.grow(text.capacity()).map(|()| text)
    }

    /// Converts a tagged table such as `{ok = …}`. Returns `None` for other tables.
    fn scalar(&mut self, table: &Table) -> Result<Option<Reply>, Error> {
        if let Some(text) = error_text(table) {
            return Ok(Some(Reply::Error(self.reserve_message(text)?)));
        }
        if let Some(text) = string_field(table, "ok") {
            return Ok(Some(Reply::Status(self.reserve_message(to_message(&text.as_bytes()))?)));
        }
        match table.raw_get("double") {
            Ok(Value::Integer(number)) => return Ok(Some(Reply::Score(number as f64))),
            // `Reply::Score` must not be NaN, so send it as a string.
            Ok(Value::Number(number)) if number.is_nan() => {
                return Ok(Some(Reply::Bulk(Bytes::from_static(b"nan"))));
            }
            Ok(Value::Number(number)) => return Ok(Some(Reply::Score(number))),
            _ => {}
        }
        let verbatim = || match table.raw_get("verbatim_string") {
            Ok(Value::Table(fields)) => {
                string_field(&fields, "format").and_then(|_| string_field(&fields, "string"))
            }
            _ => None,
        };
        let text = string_field(table, "big_number").or_else(verbatim);
        text.map(|text| copy(&text.as_bytes(), &mut self.reservation).map(Reply::Bulk)).transpose()
    }
}

/// The text of `{err = …}`.
pub(crate) fn error_text(table: &Table) -> Option<String> {
    let text = string_field(table, "err")?.as_bytes();
    Some(to_message(text.strip_prefix(b"-").unwrap_or(&text)))
}

fn string_field(table: &Table, name: &str) -> Option<LuaString> {
    match table.raw_get(name) {
        Ok(Value::String(text)) => Some(text),
        _ => None,
    }
}

/// Converts Lua values to command arguments. Returns `None` unless all are strings or numbers.
pub(crate) fn to_arguments(
    values: &MultiValue,
    reservation: &mut Reservation<'_>,
) -> Result<Option<Vec<Bytes>>, Error> {
    reservation.grow(values.len() * size_of::<Value>())?;
    let mut arguments = reservation.alloc_vec(values.len())?;
    for value in values {
        arguments.push(match (value, numeral(value)) {
            (Value::String(text), _) => copy(&text.as_bytes(), reservation)?,
            (_, Some(numeral)) => copy(numeral.as_bytes(), reservation)?,
            _ => return Ok(None),
        });
    }
    Ok(Some(arguments))
}

fn copy(text: &[u8], reservation: &mut Reservation<'_>) -> Result<Bytes, Error> {
    reservation.grow(text.len()).map(|()| Bytes::copy_from_slice(text))
}

/// Formats `value` if it is a number.
pub(crate) fn numeral(value: &Value) -> Option<String> {
    match value {
        Value::Integer(number) => Some(number.to_string()),
        Value::Number(number) => Some(format_number(*number)),
        _ => None,
    }
}

/// Formats a number as a command argument, using the shortest text that parses back to it.
fn format_number(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    }
    // Commands reject "-0" as an integer.
    if number == 0.0 { "0".into() } else { number.to_string() }
}
