//! Errors on their way between Rust and Lua.

use mlua::{Error, Lua, Value};

use crate::{PRELUDE_NAME, Stopped, reply};

/// What Lua raises when an allocation fails.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";
/// How many functions of the prelude can be between a script and Rust.
const MAX_PRELUDE_FRAMES: usize = 8;

/// Puts the script's line before the message, as the functions of Lua's library do.
pub(crate) fn located(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(message) = &error else { return error };
    let caller = (1..=MAX_PRELUDE_FRAMES).find_map(|level| {
        let frame = lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let name = source.short_src.as_deref().unwrap_or_default().to_owned();
            (source.source.as_deref() != Some(PRELUDE_NAME)).then(|| (name, frame.current_line()))
        });
        frame.flatten()
    });
    match caller {
        Some((name, Some(line))) => Error::runtime(format!("{name}:{line}: {message}")),
        _ => error,
    }
}

/// An error of a Rust function as the string that scripts expect. Other values stay as they are.
pub(crate) fn message(lua: &Lua, caught: Value) -> Result<Value, Error> {
    let Value::Error(error) = &caught else { return Ok(caught) };
    lua.create_string(text(cause(error))).map(Value::String)
}

/// The end of a script that has raised this value.
pub(crate) fn uncaught(raised: Value) -> Stopped {
    if let Value::Table(table) = &raised
        && let Some(text) = reply::error_text(table)
    {
        return Stopped::Raised(text);
    }
    match (reply::text(&raised), raised) {
        (_, Value::Error(error)) => stopped(*error),
        (Some(text), _) if text == OUT_OF_MEMORY => Stopped::OutOfMemory,
        (Some(text), _) => Stopped::Raised(format!("ERR {}", String::from_utf8_lossy(&text))),
        (None, other) => Stopped::Raised(format!("ERR the script raised a {}", other.type_name())),
    }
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
