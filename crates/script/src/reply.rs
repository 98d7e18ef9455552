//! Replies of commands and of scripts, as Redis converts them to Lua and back.

use bytes::Bytes;
use mlua::{Error, IntoLua, Lua, MultiValue, Table, Value};
use stator_redis::{Protocol, Reply};

use crate::Budget;

/// Tables may be nested this deeply.
const MAX_DEPTH: usize = 32;
/// What an element of a table takes in Lua.
const ELEMENT_BYTES: usize = 16;

/// The reply of a command as a script sees it.
pub(crate) fn to_lua(lua: &Lua, reply: Reply, protocol: Protocol) -> Result<Value, Error> {
    let convert = |reply| to_lua(lua, reply, protocol);
    match (reply, protocol) {
        (Reply::Simple(text), _) => tagged(lua, "ok", text),
        (Reply::Status(text), _) => tagged(lua, "ok", text),
        (Reply::Error(text), _) => tagged(lua, "err", text),
        // Lua 5.1 has no other numbers.
        (Reply::Integer(number), _) => Ok(Value::Number(number as f64)),
        (Reply::Bulk(bytes), _) => {
            lua.create_string(&bytes).map(Value::String)
        }
        (Reply::Score(score), Protocol::Resp2) => Reply::score_text(score).into_lua(lua),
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
        // Only nulls remain: drafts give no other replies.
        (_, Protocol::Resp2) => Ok(Value::Boolean(false)),
        (_, Protocol::Resp3) => Ok(Value::Nil),
    }
}

/// A table with one field, whose name is the type of a reply.
fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value, Error> {
    let table = lua.create_table()?;
    table.raw_set(tag, value)?;
    Ok(Value::Table(table))
}

/// Stores each value before it makes the next, since Rust can hold only a limited number of them.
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

/// The result of a script as a reply.
pub(crate) fn from_lua(value: &Value, protocol: Protocol, budget: Budget) -> Result<Reply, Error> {
    Conversion { protocol, budget, bytes: 0 }.value(value, 0)
}

struct Conversion {
    protocol: Protocol,
    budget: Budget,
    /// The size of the reply so far.
    bytes: usize,
}

impl Conversion {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply, Error> {
        let reply = match value {
            Value::Boolean(truth) if *truth || self.protocol == Protocol::Resp3 => {
                Reply::flag(*truth)
            }
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::String(_) => Reply::bulk(text(value)),
            Value::Table(table) => match scalar(table) {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        };
        self.bytes += ELEMENT_BYTES;
        self.bytes += match &reply {
            Reply::Bulk(bytes) => bytes.len(),
            Reply::Status(text) | Reply::Error(text) => text.len(),
            _ => 0,
        };
        self.budget.check(self.bytes).map(|()| reply)
    }

    fn collection(&mut self, table: &Table, depth: usize) -> Result<Reply, Error> {
        if depth > MAX_DEPTH {
            return Ok(Reply::Error("ERR reached lua stack limit".into()));
        }
        let mut convert = |value: Value| self.value(&value, depth);
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (key, value) = pair?;
                Ok((convert(key)?, convert(value)?))
            });
            return pairs.collect::<Result<_, _>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let members = set.pairs::<Value, Value>().map(|pair| convert(pair?.0));
            return members.collect::<Result<_, _>>().map(Reply::Set);
        }
        let values = table.sequence_values::<Value>().map(|value| convert(value?));
        values.collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// The reply that a table such as `{ok = …}` stands for.
fn scalar(table: &Table) -> Option<Reply> {
    if let Some(text) = error_text(table) {
        return Some(Reply::Error(text));
    }
    if let Some(text) = string_field(table, "ok") {
        return Some(Reply::Status(String::from_utf8_lossy(&text).into_owned()));
    }
    match table.raw_get("double") {
        Ok(Value::Integer(number)) => return Some(Reply::Score(number as f64)),
        // A score is never NaN.
        Ok(Value::Number(number)) if number.is_nan() => return Some(Reply::text("nan")),
        Ok(Value::Number(number)) => return Some(Reply::Score(number)),
        _ => {}
    }
    let verbatim = || match table.raw_get("verbatim_string") {
        Ok(Value::Table(fields)) => {
            string_field(&fields, "format").and_then(|_| string_field(&fields, "string"))
        }
        _ => None,
    };
    string_field(table, "big_number").or_else(verbatim).map(Reply::Bulk)
}

/// The text of `{err = …}`.
pub(crate) fn error_text(table: &Table) -> Option<String> {
    let text = string_field(table, "err")?;
    Some(String::from_utf8_lossy(text.strip_prefix(b"-").unwrap_or(&text)).into_owned())
}

fn string_field(table: &Table, name: &str) -> Option<Bytes> {
    text(&table.raw_get(name).ok().filter(Value::is_string)?)
}

/// The arguments of a command, if each can be one.
pub(crate) fn arguments(values: &MultiValue, budget: Budget) -> Result<Option<Vec<Bytes>>, Error> {
    let strings = values.iter().filter_map(Value::as_string);
    budget.check(strings.map(|text| text.as_bytes().len()).sum())?;
    Ok(values.iter().map(text).collect())
}

/// A string or a number as text.
pub(crate) fn text(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(number_text(*number).into()),
        _ => None,
    }
}

/// A number as commands get it: the shortest text that reads as the same number.
fn number_text(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    }
    // Commands don't take "-0" for an integer.
    if number == 0.0 { "0".into() } else { number.to_string() }
}
