//! Runs the scripts of Redis clients: Lua 5.1, with the functions that Redis adds.
//!
//! Scripts come from clients, so each one runs in an interpreter of its own, without access to files or processes, and
//! within limits of time and memory. Its commands are carried out by the caller.

mod error;
mod json;
mod pattern;
mod reply;

use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::debug::Debug;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, VmState};
use sha1::{Digest, Sha1};
use stator_redis::{Answer, Failure, Protocol, Reply, Script, ScriptCommands};

use self::error::stopped;

/// What Redis adds to Lua, and what it leaves out.
const PRELUDE: &str = include_str!("prelude.lua");
const PRELUDE_NAME: &str = "=prelude";

/// How many instructions pass between two looks at the clock.
const UNWATCHED: u32 = 200;

/// What one run may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub time: Duration,
    /// In bytes.
    pub memory: usize,
}

/// The limits of a run, for the work that the interpreter doesn't see.
#[derive(Clone, Copy)]
struct Budget {
    until: Instant,
    memory: usize,
}

impl Budget {
    /// Fails if the time is over, or if `bytes` outside the interpreter are too many. A small table that has the same
    /// value many times can become a huge text or reply.
    fn check(self, bytes: usize) -> Result<(), Error> {
        if bytes > self.memory {
            return Err(Error::MemoryError(error::OUT_OF_MEMORY.into()));
        }
        in_time(self.until)
    }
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

/// Says what is wrong with the syntax of a script, if anything is.
pub fn check(script: &[u8]) -> Result<(), Stopped> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default()).map_err(stopped)?;
    compile(&lua, script).map(drop)
}

/// Executes a script on the calling thread.
///
/// A script may return an error, as a [`Reply::Error`]. One that it raises and does not catch is [`Failure::Raised`].
pub fn execute(script: Script, mut commands: ScriptCommands, limits: Limits) -> Answer {
    let command = |request: Vec<Bytes>| commands.call(&request);
    let Limits { time, memory } = limits;
    run(&script.body, &script.keys, &script.arguments, limits, command).map_err(|stopped| {
        match stopped {
            Stopped::Raised(text) => Failure::Raised(text),
            Stopped::OutOfTime => Failure::refused(format!(
                "the script ran for longer than {time:?}, so it was stopped and nothing was written"
            )),
            Stopped::OutOfMemory => Failure::err(format!(
                "the script needs more than {memory} bytes of memory: nothing was written"
            )),
        }
    })
}

/// Runs a script. `command` carries out what it calls.
fn run(
    script: &[u8],
    keys: &[Bytes],
    arguments: &[Bytes],
    limits: Limits,
    command: impl FnMut(Vec<Bytes>) -> Reply,
) -> Result<Reply, Stopped> {
    let until = Instant::now() + limits.time;
    let budget = Budget { until, memory: limits.memory };
    let protocol = Cell::new(Protocol::Resp2);
    let command = RefCell::new(command);
    let run = || {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(limits.memory)?;
        let watch = move |_: &Lua, _: &Debug<'_>| in_time(until).map(|()| VmState::Continue);
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(UNWATCHED), watch)?;
        lua.scope(|scope| {
            let host = lua.create_table()?;
            let call = |lua: &Lua, arguments: MultiValue| {
                let reply = match reply::arguments(&arguments, budget)? {
                    Some(arguments) if arguments.is_empty() => Reply::Error(
                        "ERR Please specify at least one argument for this redis lib call".into(),
                    ),
                    Some(arguments) => match command.try_borrow_mut() {
                        Ok(mut command) => command(arguments),
                        Err(_) => Reply::Error("ERR a command can't call another".into()),
                    },
                    None => Reply::Error(
                        "ERR Lua redis lib command arguments must be strings or integers".into(),
                    ),
                };
                reply::to_lua(lua, reply, protocol.get())
            };
            host.set("command", scope.create_function(call)?)?;
            let set_protocol = |_: &Lua, version: u8| {
                protocol.set(if version == 3 { Protocol::Resp3 } else { Protocol::Resp2 });
                Ok(())
            };
            host.set("set_protocol", scope.create_function(set_protocol)?)?;
            host.set("message", lua.create_function(error::message)?)?;
            host.set("look", lua.create_function(move |_, ()| in_time(until))?)?;
            host.set("search", pattern::search(&lua, until)?)?;
            let digest = |_: &Lua, text: mlua::LuaString| Ok(digest(&text.as_bytes()));
            host.set("sha1hex", lua.create_function(digest)?)?;
            host.set("cjson", json::module(&lua, budget)?)?;
            let strings = |texts: &[Bytes]| {
                reply::sequence(&lua, texts.iter().map(|text| lua.create_string(text)))
            };
            let prelude = lua.load(PRELUDE).set_name(PRELUDE_NAME).into_function()?;
            let run: Function = prelude.call((host, strings(keys)?, strings(arguments)?))?;
            let script = match compile(&lua, script) {
                Ok(script) => script,
                Err(stopped) => return Ok(Err(stopped)),
            };
            let (has_returned, result) = run.call(script)?;
            if has_returned {
                reply::from_lua(&result, protocol.get(), budget).map(Ok)
            } else {
                Ok(Err(error::uncaught(result)))
            }
        })
    };
    match run() {
        _ if Instant::now() >= until => Err(Stopped::OutOfTime),
        Ok(reply) => reply,
        Err(error) => Err(stopped(error)),
    }
}

/// Bytecode could break the interpreter, so only text is accepted.
fn compile(lua: &Lua, script: &[u8]) -> Result<Function, Stopped> {
    let script = lua.load(script).set_name("@user_script").set_mode(ChunkMode::Text);
    script.into_function().map_err(|error| match error {
        Error::SyntaxError { message, .. } => {
            Stopped::Raised(format!("ERR Error compiling script (new function): {message}"))
        }
        other => stopped(other),
    })
}

fn in_time(until: Instant) -> Result<(), Error> {
    if Instant::now() < until { Ok(()) } else { Err(Error::runtime("out of time")) }
}

#[cfg(test)]
mod tests;
