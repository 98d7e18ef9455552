//! Errors on their way between Rust and Lua.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, Function, Lua, Value};

use crate::budget::Budget;
use crate::message::{OUT_OF_MEMORY, line};
use crate::{Stopped, reply};

/// The name of both chunks, by which errors tell them from the script.
pub(crate) const PRELUDE_NAME: &str = "=prelude";
/// How many functions of the prelude can be between a script and Rust.
const MAX_PRELUDE_FRAMES: usize = 8;
/// How many bytes caught errors may hold outside the interpreter until it collects them.
const MAX_UNCOLLECTED_BYTES: usize = 1 << 20;

/// The level on the stack of the nearest function that is not the prelude's.
fn caller_level(lua: &Lua) -> Option<usize> {
    (1..=MAX_PRELUDE_FRAMES).find(|&level| {
        let is_outside = lua
            .inspect_stack(level, |frame| frame.source().source.as_deref() != Some(PRELUDE_NAME));
        is_outside == Some(true)
    })
}

/// Puts the script's line before the message, as the functions of Lua's library do.
pub(crate) fn located(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(message) = &error else { return error };
    let located = caller_level(lua).and_then(|level| {
        lua.inspect_stack(level, |frame| {
            let (name, line) = (frame.source().short_src?, frame.current_line()?);
            Some(format!("{name}:{line}: {message}"))
        })?
    });
    located.map_or(error, Error::runtime)
}

/// Rewrites the error of a library function that the prelude has called for a script, as if the script had called it.
pub(crate) fn blame(lua: &Lua, (raised, name): (Value, String)) -> Result<Value, Error> {
    let mut message = match &raised {
        Value::String(text) if *text != OUT_OF_MEMORY => line(&text.as_bytes()),
        _ => return Ok(raised),
    };
    if let Some((position, problem)) = bad_argument(&message)
        && let Some(level) = caller_level(lua)
    {
        let called = lua.inspect_stack(level - 1, |frame| {
            let names = frame.names();
            Some((names.name?.into_owned(), names.name_what == Some("method")))
        });
        // A tail call leaves no name on the stack.
        let is_tail_call = lua.inspect_stack(level, |frame| frame.source().what == "tail");
        let fallback = if is_tail_call == Some(true) { name } else { "?".into() };
        let (name, is_method) = called.flatten().unwrap_or((fallback, false));
        message = match position.saturating_sub(is_method.into()) {
            0 => format!("calling '{name}' on bad self"),
            position => format!("bad argument #{position} to '{name}' {problem}"),
        };
    }
    lua.create_string(text(&located(lua, Error::runtime(message)))).map(Value::String)
}

/// The argument's position and the problem, from the error of a function that didn't know its own name.
fn bad_argument(message: &str) -> Option<(usize, &str)> {
    let (position, problem) = message.strip_prefix("bad argument #")?.split_once(" to '?' ")?;
    Some((position.parse().ok()?, problem))
}

/// `message(caught)`: an error of a Rust function as the string that scripts expect. Other values stay as they are.
/// Every error passes here before a script sees it.
pub(crate) fn message(lua: &Lua, budget: Rc<Budget>) -> Result<Function, Error> {
    let uncollected = Cell::new(0);
    lua.create_function(move |lua, caught: Value| {
        let is_out_of_memory = match &caught {
            Value::Error(error) => matches!(cause(error), Error::MemoryError(_)),
            Value::String(text) => text.as_bytes().ends_with(OUT_OF_MEMORY.as_bytes()),
            _ => false,
        };
        if is_out_of_memory {
            budget.catch_out_of_memory()?;
        }
        let Value::Error(error) = &caught else { return Ok(caught) };
        let text = text(cause(error));
        let traceback = match &**error {
            Error::CallbackError { traceback, .. } => traceback.len(),
            _ => 0,
        };
        // The interpreter sees only a small handle, so it is in no hurry to collect it.
        uncollected.set(uncollected.get() + size_of::<Error>() + text.len() + traceback);
        if uncollected.get() > MAX_UNCOLLECTED_BYTES {
            uncollected.set(0);
            lua.gc_collect()?;
        }
        lua.create_string(text).map(Value::String)
    })
}

/// The end of a script that has raised this value.
pub(crate) fn uncaught(raised: Value) -> Stopped {
    if let Value::Table(table) = &raised
        && let Some(text) = reply::error_text(table)
    {
        return Stopped::Raised(text);
    }
    let text = match raised {
        Value::Error(error) => return stopped(*error),
        Value::String(text) if text == OUT_OF_MEMORY => return Stopped::OutOfMemory,
        Value::String(text) => line(&text.as_bytes()),
        other => reply::numeral(&other)
            .unwrap_or_else(|| format!("the script raised a {}", other.type_name())),
    };
    Stopped::Raised(format!("ERR {text}"))
}

pub(crate) fn stopped(error: Error) -> Stopped {
    match cause(&error) {
        Error::MemoryError(_) => Stopped::OutOfMemory,
        other => Stopped::Raised(format!("ERR {}", text(other))),
    }
}

fn cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause: inner, .. } => cause(inner),
        other => other,
    }
}

fn text(error: &Error) -> String {
    match error {
        Error::MemoryError(_) => OUT_OF_MEMORY.into(),
        Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    }
}
