//! A script's global environment: host functions in Rust, and Lua code that builds the rest on top of them.

use std::rc::Rc;
use std::sync::OnceLock;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaString, MultiValue, Table, Value};

use crate::budget::ScriptBudget;
use crate::error::PRELUDE_NAME;
use crate::{MAX_SOURCE_BYTES, digest, error, json, pattern};

/// Adds Redis's extensions to Lua, and removes the functions that Redis doesn't expose.
static PRELUDE: Chunk = Chunk::new(include_str!("prelude.lua"));
static LIBRARY: Chunk = Chunk::new(include_str!("library.lua"));

/// Built-in Lua code. It is compiled only once, since that takes longer than running most scripts.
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

/// Sets up the globals, and returns a function that runs a script with them. `host` supplies the per-run
/// values: `command`, `set_protocol`, `keys` and `arguments`.
pub(crate) fn prepare(
    lua: &Lua,
    budget: &Rc<ScriptBudget>,
    host: Table,
) -> Result<Function, Error> {
    let shared_budget = Rc::clone(budget);
    host.set("check_time", lua.create_function(move |_, ()| shared_budget.check_time())?)?;
    let shared_budget = Rc::clone(budget);
    host.set(
        "adjust_interval",
        lua.create_function(move |lua, ()| shared_budget.adjust_interval(lua))?,
    )?;
    host.set("error_message", error::message_function(lua, Rc::clone(budget))?)?;
    host.set(
        "attribute_error",
        lua.create_function(|lua, (value, name)| error::attribute_error(lua, value, name))?,
    )?;
    host.set(
        "wrap_native",
        lua.create_function(|lua, (name, body)| wrap_native(lua, name, body))?,
    )?;
    host.set("search", pattern::search(lua, Rc::clone(budget))?)?;
    host.set("sha1hex", lua.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?)?;
    host.set("cjson", json::module(lua, budget)?)?;
    host.set("raw_pcall", lua.globals().get::<Function>("pcall")?)?;
    host.set("max_source_bytes", MAX_SOURCE_BYTES)?;
    // Load the library first: a chunk binds its globals when it is loaded, and the prelude hides the real
    // ones.
    let library = LIBRARY.load(lua)?;
    let run = PRELUDE.load(lua)?.call(&host)?;
    library.call::<()>(host)?;
    Ok(run)
}

/// Wraps a Lua function that returns `pcall`-style results in a native function. This keeps the caller's
/// frame on the stack during a tail call, which a Lua function would not.
fn wrap_native(lua: &Lua, name: String, body: Function) -> Result<Function, Error> {
    lua.create_function(move |lua, arguments: (Value, Value)| {
        let mut results: MultiValue = body.call(arguments)?;
        if results.pop_front() == Some(Value::Boolean(true)) {
            return Ok(results);
        }
        let problem: String = lua.unpack_multi(results)?;
        Err(error::with_location(lua, Error::runtime(problem.replace("'?'", &format!("'{name}'")))))
    })
}

#[cfg(test)]
mod tests;
