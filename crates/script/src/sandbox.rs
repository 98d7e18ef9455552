//! The globals of a script: the functions that need Rust, and the Lua that builds the rest on them.

use std::rc::Rc;
use std::sync::OnceLock;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaString, MultiValue, Table, Value};

use crate::budget::Budget;
use crate::error::PRELUDE_NAME;
use crate::{MAX_SOURCE_BYTES, digest, error, json, pattern};

/// What Redis adds to Lua, and what it leaves out.
static PRELUDE: Chunk = Chunk::new(include_str!("prelude.lua"));
static LIBRARY: Chunk = Chunk::new(include_str!("library.lua"));

/// Lua of our own. It is compiled once, since that takes longer than most scripts.
struct Chunk {
    source: &'static str,
    bytecode: OnceLock<Vec<u8>>,
}

impl Chunk {
    const fn new(source: &'static str) -> Self {
        Self { source, bytecode: OnceLock::new() }
    }

    fn load(&self, lua: &Lua) -> Result<Function, Error> {
        if let Some(bytecode) = self.bytecode.get() {
            return lua.load(&bytecode[..]).set_mode(ChunkMode::Binary).into_function();
        }
        let function = lua.load(self.source).set_name(PRELUDE_NAME).into_function()?;
        self.bytecode.get_or_init(|| function.dump(false));
        Ok(function)
    }
}

/// Sets up the globals, and returns the function that runs a script among them. `host` brings what differs between
/// runs: `command`, `set_protocol`, `keys` and `arguments`.
pub(crate) fn prepare(lua: &Lua, budget: &Rc<Budget>, host: Table) -> Result<Function, Error> {
    let shared = Rc::clone(budget);
    host.set("check_time", lua.create_function(move |_, ()| shared.check_time())?)?;
    let shared = Rc::clone(budget);
    host.set("adjust_interval", lua.create_function(move |lua, ()| shared.adjust_interval(lua))?)?;
    host.set("message", error::message(lua, Rc::clone(budget))?)?;
    host.set("blame", lua.create_function(error::blame)?)?;
    host.set("native", lua.create_function(native)?)?;
    host.set("search", pattern::search(lua, Rc::clone(budget))?)?;
    host.set("sha1hex", lua.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?)?;
    host.set("cjson", json::module(lua, budget)?)?;
    host.set("raw_pcall", lua.globals().get::<Function>("pcall")?)?;
    host.set("max_source_bytes", MAX_SOURCE_BYTES)?;
    // A chunk gets its globals when it is loaded, and the prelude hides them.
    let library = LIBRARY.load(lua)?;
    let run = PRELUDE.load(lua)?.call(&host)?;
    library.call::<()>(host)?;
    Ok(run)
}

/// Wraps a function that answers as `pcall` does. A tail call of the wrapper leaves its caller on the stack, as one of
/// a function in Lua would not.
fn native(lua: &Lua, (name, body): (String, Function)) -> Result<Function, Error> {
    lua.create_function(move |lua, arguments: (Value, Value)| {
        let mut results: MultiValue = body.call(arguments)?;
        if results.pop_front() == Some(Value::Boolean(true)) {
            return Ok(results);
        }
        let problem: String = lua.unpack_multi(results)?;
        Err(error::located(lua, Error::runtime(problem.replace("'?'", &format!("'{name}'")))))
    })
}

#[cfg(test)]
mod tests;
