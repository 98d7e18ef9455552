//! Runs the scripts of Redis clients: Lua 5.1, with the functions that Redis adds.
//!
//! Scripts come from clients, so each one runs in an interpreter of its own, without access to files or processes, and
//! within limits of time and memory. Its commands are executed by the caller.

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
use stator_redis::{Answer, Failure, Protocol, Reply, Script, ScriptCommands};

use self::budget::Budget;
use self::error::stopped;
use self::message::out_of_memory;

/// The longest script, also for `loadstring`. Compiling can take quadratic time, and nothing interrupts it in a run.
pub const MAX_SOURCE_BYTES: usize = 64 * 1024;

const SCRIPT_NAME: &str = "@user_script";
/// How much of a script [`check`] compiles between two checks of the time.
const CHECKED_PIECE_BYTES: usize = 4096;

/// The memory that one run may use.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The bytes of the interpreter, and likewise of what is built outside it: the reply, arguments of commands, JSON
    /// and patterns.
    memory: usize,
    /// The bytes of both together, with those of a command.
    total_memory: usize,
    /// Whether a script may catch a lack of memory and go on.
    may_catch_out_of_memory: bool,
}

/// Why a script has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// It is not Lua, or raised an error. The text begins with the kind of error.
    Raised(String),
    OutOfTime,
    OutOfMemory,
}

/// The SHA-1 digest of a text in hexadecimal, by which clients name scripts.
pub fn digest(text: &[u8]) -> String {
    let mut digest = String::with_capacity(40);
    for byte in Sha1::digest(text) {
        // Writing to a string can't fail.
        let _ = write!(digest, "{byte:02x}");
    }
    digest
}

/// Says what is wrong with the syntax of a script, if anything is. A short script is checked whatever the timeout.
pub fn check(script: &[u8], timeout: Duration) -> Result<(), Stopped> {
    let deadline = Instant::now() + timeout;
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default()).map_err(stopped)?;
    // `load` would take bytecode too.
    if script.len() <= CHECKED_PIECE_BYTES || script.starts_with(b"\x1b") {
        return compile(&lua, script).map(drop);
    }
    let (mut pieces, mut is_cut) = (script.chunks(CHECKED_PIECE_BYTES), false);
    let loaded = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| {
            is_cut |= Instant::now() >= deadline;
            pieces.next().filter(|_| !is_cut).map(|piece| lua.create_string(piece)).transpose()
        })?;
        let load: Function = lua.globals().get("load")?;
        load.call::<(Option<Function>, Option<LuaString>)>((read, SCRIPT_NAME))
    });
    match loaded.map_err(stopped)? {
        _ if is_cut => Err(Stopped::OutOfTime),
        (_, Some(message)) => Err(syntax_error(&message.to_string_lossy())),
        _ => Ok(()),
    }
}

/// Executes a script on the calling thread.
///
/// A script may return an error, as a [`Reply::Error`]. One that it raises and does not catch is [`Failure::Raised`].
pub fn execute(script: &Script, mut commands: ScriptCommands, timeout: Duration) -> Answer {
    let memory = commands.memory();
    let limits = Limits {
        memory: memory.interpreter,
        total_memory: memory.total,
        may_catch_out_of_memory: memory.is_reserved,
    };
    let deadline = Instant::now() + timeout;
    let budget = Budget::new(limits, move || Instant::now() >= deadline);
    let command = |request: Vec<Bytes>, max_bytes| commands.call(&request, max_bytes);
    run(script, &budget, command).map_err(|stopped| match stopped {
        Stopped::Raised(text) => Failure::Raised(text),
        Stopped::OutOfTime => Failure::refused(format!(
            "the script ran for longer than {timeout:?}, so it was stopped and nothing was written"
        )),
        Stopped::OutOfMemory => memory.exceeded(),
    })
}

/// Runs a script. `command` executes its calls, and returns none if a call exceeds the given memory limit.
fn run(
    script: &Script,
    budget: &Rc<Budget>,
    command: impl FnMut(Vec<Bytes>, usize) -> Option<Reply>,
) -> Result<Reply, Stopped> {
    let protocol = Cell::new(Protocol::Resp2);
    let command = RefCell::new(command);
    let call = |lua: &Lua, arguments: MultiValue| {
        let mut memory = budget.reservation(lua);
        let reply = match reply::arguments(&arguments, &mut memory)? {
            Some(arguments) if arguments.is_empty() => Reply::Error(
                "ERR Please specify at least one argument for this redis lib call".into(),
            ),
            Some(arguments) => match command.try_borrow_mut() {
                Ok(mut command) => {
                    command(arguments, budget.unused(lua)).ok_or_else(out_of_memory)?
                }
                Err(_) => Reply::Error("ERR a command can't call another".into()),
            },
            None => Reply::Error(
                "ERR Lua redis lib command arguments must be strings or integers".into(),
            ),
        };
        memory.grow(reply::element_bytes(&reply))?;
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
                // Strings whose hashes collide take quadratic time.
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
                Err(stopped) => return Ok(Err(stopped)),
            };
            let (has_returned, result) = run.call(body)?;
            if has_returned {
                reply::from_lua(&lua, &result, protocol.get(), budget).map(Ok)
            } else {
                Ok(Err(error::uncaught(result)))
            }
        })
    };
    match run() {
        _ if budget.is_exhausted() => Err(Stopped::OutOfMemory),
        _ if budget.check_time().is_err() => Err(Stopped::OutOfTime),
        Ok(reply) => reply,
        Err(error) => Err(stopped(error)),
    }
}

/// Bytecode could break the interpreter, so only text is accepted.
fn compile(lua: &Lua, script: &[u8]) -> Result<Function, Stopped> {
    let script = lua.load(script).set_name(SCRIPT_NAME).set_mode(ChunkMode::Text);
    script.into_function().map_err(|error| match error {
        Error::SyntaxError { message, .. } => syntax_error(&message),
        other => stopped(other),
    })
}

fn syntax_error(message: &str) -> Stopped {
    Stopped::Raised(format!("ERR Error compiling script (new function): {message}"))
}

#[cfg(test)]
mod tests;
