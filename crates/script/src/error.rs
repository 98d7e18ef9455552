//! Converts errors between Rust and Lua.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, Function, Lua, Value};

use crate::budget::ScriptBudget;
use crate::message::{OUT_OF_MEMORY, to_message};
use crate::{ScriptError, reply};

/// The name of both prelude chunks, which distinguishes their stack frames from the script's.
pub(crate) const PRELUDE_NAME: &str = "=prelude";
/// The maximum number of prelude frames between a script and Rust.
const MAX_PRELUDE_FRAMES: usize = 8;
/// A garbage collection is forced once caught errors hold this much memory outside the interpreter.
const MAX_UNCOLLECTED_BYTES: usize = 1 << 20;

/// The stack level of the nearest function outside the prelude.
fn caller_level(lua: &Lua) -> Option<usize> {
    (1..=MAX_PRELUDE_FRAMES).find(|&level| {
        let is_outside = lua
            .inspect_stack(level, |frame| frame.source().source.as_deref() != Some(PRELUDE_NAME));
        is_outside == Some(true)
    })
}

/// Prefixes the message with the script's line number, as Lua's standard library does.
pub(crate) fn with_location(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(message) = &error else { return error };
    let full_message = caller_level(lua).and_then(|level| {
        lua.inspect_stack(level, |frame| {
            let (name, line) = (frame.source().short_src?, frame.current_line()?);
            Some(format!("{name}:{line}: {message}"))
        })?
    });
    full_message.map_or(error, Error::runtime)
}

/// Rewrites an error from a library function that the prelude called on the script's behalf, so that it
/// appears to come from a direct call.
pub(crate) fn attribute_error(lua: &Lua, error_value: Value, name: String) -> Result<Value, Error> {
    let mut message = match &error_value {
        Value::String(text) if *text != OUT_OF_MEMORY => to_message(&text.as_bytes()),
        _ => return Ok(error_value),
    };
    if let Some((position, problem)) = parse_bad_argument(&message)
        && let Some(level) = caller_level(lua)
    {
        let callee = lua.inspect_stack(level - 1, |frame| {
            let names = frame.names();
            Some((names.name?.into_owned(), names.name_what == Some("method")))
        });
        // A tail call leaves no name on the stack.
        let is_tail_call = lua.inspect_stack(level, |frame| frame.source().what == "tail");
        let fallback = if is_tail_call == Some(true) { name } else { "?".into() };
        let (name, is_method) = callee.flatten().unwrap_or((fallback, false));
        message = match position.saturating_sub(is_method.into()) {
            0 => format!("calling '{name}' on bad self"),
            position => format!("bad argument #{position} to '{name}' {problem}"),
        };
    }
    lua.create_string(error_text(&with_location(lua, Error::runtime(message)))).map(Value::String)
}

/// Extracts the argument position and the problem from a "bad argument" error that has `?` as the function
/// name.
fn parse_bad_argument(message: &str) -> Option<(usize, &str)> {
    let (position, problem) = message.strip_prefix("bad argument #")?.split_once(" to '?' ")?;
    Some((position.parse().ok()?, problem))
}

/// Creates the Lua function `message`, which converts a Rust error to the string that scripts expect, and
/// returns other values unchanged. Every error passes through it before a script sees it.
pub(crate) fn message_function(lua: &Lua, budget: Rc<ScriptBudget>) -> Result<Function, Error> {
    let uncollected_bytes = Cell::new(0);
    lua.create_function(move |lua, error_value: Value| {
        let is_out_of_memory = match &error_value {
            Value::Error(error) => matches!(root_cause(error), Error::MemoryError(_)),
            Value::String(text) => text.as_bytes().ends_with(OUT_OF_MEMORY.as_bytes()),
            _ => false,
        };
        if is_out_of_memory {
            budget.catch_out_of_memory()?;
        }
        let Value::Error(error) = &error_value else { return Ok(error_value) };
        let text = error_text(root_cause(error));
        let traceback_len = match &**error {
            Error::CallbackError { traceback, .. } => traceback.len(),
            _ => 0,
        };
        // Track the error's size here: the garbage collector sees only a small handle, and would free it too
        // late.
        uncollected_bytes
            .set(uncollected_bytes.get() + size_of::<Error>() + text.len() + traceback_len);
        if uncollected_bytes.get() > MAX_UNCOLLECTED_BYTES {
            uncollected_bytes.set(0);
            lua.gc_collect()?;
        }
        lua.create_string(text).map(Value::String)
    })
}

/// Converts an uncaught Lua error value to the run's error.
pub(crate) fn from_uncaught(error_value: Value) -> ScriptError {
    if let Value::Table(table) = &error_value
        && let Some(text) = reply::error_text(table)
    {
        return ScriptError::Raised(text);
    }
    let text = match error_value {
        Value::Error(error) => return from_lua_error(*error),
        Value::String(text) if text == OUT_OF_MEMORY => return ScriptError::OutOfMemory,
        Value::String(text) => to_message(&text.as_bytes()),
        other => reply::numeral(&other)
            .unwrap_or_else(|| format!("the script raised a {}", other.type_name())),
    };
    ScriptError::Raised(format!("ERR {text}"))
}

pub(crate) fn from_lua_error(error: Error) -> ScriptError {
    match root_cause(&error) {
        Error::MemoryError(_) => ScriptError::OutOfMemory,
        other => ScriptError::Raised(format!("ERR {}", error_text(other))),
    }
}

fn root_cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause: inner, .. } => root_cause(inner),
        other => other,
    }
}

fn error_text(error: &Error) -> String {
    match error {
        Error::MemoryError(_) => OUT_OF_MEMORY.into(),
        Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    }
}
