//! Runs the scripts of Redis clients: Lua 5.1, with the functions that Redis adds.
//!
//! Scripts are untrusted, so each runs in its own interpreter, with time and memory limits and no access to
//! files or processes. The caller executes the script's commands.

mod budget;
mod error;
mod json;
mod message;
mod pattern;
mod reply;
mod sandbox;

use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaOptions, LuaString, MultiValue, StdLib};
use sha1::{Digest, Sha1};
use stator_core::object::Hex;
use stator_redis::{CommandResult, Failure, Protocol, Reply, Script, ScriptCommands};

use self::budget::ScriptBudget;
use self::error::from_lua_error;
use self::message::out_of_memory;

/// The maximum script size, which also applies to `loadstring`. Compiling can take quadratic time and can't
/// be interrupted during a run.
pub const MAX_SOURCE_BYTES: usize = 64 * 1024;

const SCRIPT_NAME: &str = "@user_script";
/// How much of a script [`check`] compiles between two deadline checks.
const COMPILE_CHUNK_BYTES: usize = 4096;

/// The memory that one run may use.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The limit in bytes for the interpreter. It also applies separately to data built outside it: the
    /// reply, command arguments, JSON and patterns.
    memory: usize,
    /// The combined limit in bytes for the interpreter, data built outside it, and the command in flight.
    total_memory: usize,
    /// Whether a script may catch an out-of-memory error and continue.
    may_catch_out_of_memory: bool,
}

/// The reason that a script failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptError {
    /// The script has a syntax error, or raised an error. The text starts with the error prefix.
    Raised(String),
    Timeout,
    OutOfMemory,
}

/// The hex SHA-1 digest by which clients refer to a script.
pub fn digest(text: &[u8]) -> String {
    let mut digest = String::with_capacity(40);
    write!(digest, "{}", Hex(&Sha1::digest(text))).expect("writing to a String can't fail");
    digest
}

/// Checks a script's syntax. `timeout` applies only to long scripts.
pub fn check(script: &[u8], timeout: Duration) -> Result<(), ScriptError> {
    let deadline = Instant::now() + timeout;
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default()).map_err(from_lua_error)?;
    // Route bytecode to `compile`, which rejects it. `load` would accept it.
    if script.len() <= COMPILE_CHUNK_BYTES || script.starts_with(b"\x1b") {
        return compile(&lua, script).map(drop);
    }
    let (mut chunks, mut timed_out) = (script.chunks(COMPILE_CHUNK_BYTES), false);
    let result = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| {
            timed_out |= Instant::now() >= deadline;
            chunks.next().filter(|_| !timed_out).map(|chunk| lua.create_string(chunk)).transpose()
        })?;
        let load: Function = lua.globals().get("load")?;
        load.call::<(Option<Function>, Option<LuaString>)>((read, SCRIPT_NAME))
    });
    match result.map_err(from_lua_error)? {
        _ if timed_out => Err(ScriptError::Timeout),
        (_, Some(message)) => Err(syntax_error(&message.to_string_lossy())),
        _ => Ok(()),
    }
}

/// Executes a script on the calling thread.
///
/// An error that the script returns becomes a [`Reply::Error`]. An uncaught error becomes
/// [`Failure::Raised`].
pub fn execute(script: &Script, mut commands: ScriptCommands, timeout: Duration) -> CommandResult {
    let memory = commands.memory();
    let limits = Limits {
        memory: memory.interpreter,
        total_memory: memory.total,
        may_catch_out_of_memory: memory.is_reserved,
    };
    let deadline = Instant::now() + timeout;
    let budget = ScriptBudget::new(limits, move || Instant::now() >= deadline);
    let command = |request: Vec<Bytes>, max_bytes| commands.call(&request, max_bytes);
    run(script, &budget, command).map_err(|error| match error {
        ScriptError::Raised(text) => Failure::Raised(text),
        ScriptError::Timeout => Failure::refused(format!(
            "the script ran for longer than {timeout:?}, so it was stopped and nothing was written"
        )),
        ScriptError::OutOfMemory => memory.limit_error(),
    })
}

/// Runs a script. `command` executes its Redis calls, and returns `None` if one exceeds the given memory
/// limit.
fn run(
    script: &Script,
    budget: &Rc<ScriptBudget>,
    command: impl FnMut(Vec<Bytes>, usize) -> Option<Reply>,
) -> Result<Reply, ScriptError> {
    let protocol = Cell::new(Protocol::Resp2);
    let command = RefCell::new(command);
    let call = |lua: &Lua, arguments: MultiValue| {
        let mut reservation = budget.reservation(lua);
        let reply = match reply::to_arguments(&arguments, &mut reservation)? {
            Some(arguments) if arguments.is_empty() => Reply::Error(
                "ERR Please specify at least one argument for this redis lib call".into(),
            ),
            Some(arguments) => match command.try_borrow_mut() {
                Ok(mut command) => {
                    command(arguments, budget.unused_bytes(lua)).ok_or_else(out_of_memory)?
                }
                Err(_) => Reply::Error("ERR a command can't call another".into()),
            },
            None => Reply::Error(
                "ERR Lua redis lib command arguments must be strings or integers".into(),
            ),
        };
        reservation.grow(reply::element_bytes(&reply))?;
        let value = reply::to_lua(lua, reply, protocol.get(), budget)?;
        budget.adjust_interval(lua).map(|()| value)
    };
    let set_protocol = |_: &Lua, version: u8| {
        protocol.set(if version == 3 { Protocol::Resp3 } else { Protocol::Resp2 });
        Ok(())
    };
    let run = || {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        budget.enforce(&lua)?;
        lua.scope(|scope| {
            let strings = |texts: &[Bytes]| {
                // Check the deadline for each string, because interning takes quadratic time if hashes
                // collide.
                let string = |text| budget.check_time().and_then(|()| lua.create_string(text));
                reply::sequence(&lua, texts.iter().cloned().map(string))
            };
            let host = lua.create_table()?;
            host.set("command", scope.create_function(call)?)?;
            host.set("set_protocol", scope.create_function(set_protocol)?)?;
            host.set("keys", strings(&script.keys)?)?;
            host.set("arguments", strings(&script.arguments)?)?;
            let run = sandbox::prepare(&lua, budget, host)?;
            let body = match compile(&lua, &script.body) {
                Ok(body) => body,
                Err(error) => return Ok(Err(error)),
            };
            let (is_ok, result) = run.call(body)?;
            if is_ok {
                reply::from_lua(&lua, &result, protocol.get(), budget).map(Ok)
            } else {
                Ok(Err(error::from_uncaught(result)))
            }
        })
    };
    match run() {
        _ if budget.is_exhausted() => Err(ScriptError::OutOfMemory),
        _ if budget.check_time().is_err() => Err(ScriptError::Timeout),
        Ok(reply) => reply,
        Err(error) => Err(from_lua_error(error)),
    }
}

/// Compiles Lua source. Bytecode is rejected, because it could corrupt the interpreter.
fn compile(lua: &Lua, script: &[u8]) -> Result<Function, ScriptError> {
    let script = lua.load(script).set_name(SCRIPT_NAME).set_mode(ChunkMode::Text);
    script.into_function().map_err(|error| match error {
        Error::SyntaxError { message, .. } => syntax_error(&message),
        other => from_lua_error(other),
    })
}

fn syntax_error(message: &str) -> ScriptError {
    ScriptError::Raised(format!("ERR Error compiling script (new function): {message}"))
}

#[cfg(test)]
mod tests;
