//! `cjson` for scripts, matching Redis's results and error messages. Strings are bytes and need not be UTF-8.

mod decode;
mod encode;
mod settings;

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, IntoLuaMulti, Lua, MultiValue, Table, Value};

use self::settings::Settings;
use crate::budget::ScriptBudget;
use crate::error::with_location;

/// Encoding and decoding are recursive, so no setting may exceed this depth.
const MAX_DEPTH: usize = 1000;
/// The memory that one module's functions and settings use outside the interpreter.
const MODULE_BYTES: usize = 1024;

/// Creates a `cjson` table with its own settings.
pub(crate) fn module(lua: &Lua, budget: &Rc<ScriptBudget>) -> Result<Table, Error> {
    budget.charge(lua, MODULE_BYTES)?;
    let module = lua.create_table()?;
    let settings = Rc::new(RefCell::new(Settings::default()));
    for &name in ["encode", "decode"].iter().chain(settings::NAMES) {
        let (settings, budget) = (Rc::clone(&settings), Rc::clone(budget));
        let function = lua.create_function(move |lua, arguments| {
            let call = Call { lua, name, arguments };
            // The borrow can't conflict: scripts have no finalizers, so no Lua code runs during a call and
            // calls never nest.
            let results = call.execute(&mut settings.borrow_mut(), &budget);
            budget.adjust_interval(lua)?;
            results.map_err(|error| with_location(lua, error))
        })?;
        module.raw_set(name, function)?;
    }
    let budget = Rc::clone(budget);
    module.raw_set("new", lua.create_function(move |lua, ()| self::module(lua, &budget))?)?;
    module.raw_set("null", Value::NULL)?;
    module.raw_set("_NAME", "cjson")?;
    module.raw_set("_VERSION", "2.1.0")?;
    Ok(module)
}

/// A call to a `cjson` function.
struct Call<'a> {
    lua: &'a Lua,
    name: &'static str,
    arguments: MultiValue,
}

impl Call<'_> {
    fn execute(&self, settings: &mut Settings, budget: &ScriptBudget) -> Result<MultiValue, Error> {
        let lua = self.lua;
        match self.name {
            "encode" => {
                encode::encode(lua, self.single_argument()?, settings, budget)?.into_lua_multi(lua)
            }
            "decode" => {
                let argument = self.single_argument()?;
                let text = lua.coerce_string(argument.clone())?;
                let text = text.ok_or_else(|| self.wrong_type(0, "string", argument))?;
                decode::decode(lua, &text.as_bytes(), settings, budget)?.into_lua_multi(lua)
            }
            _ => settings.configure(self),
        }
    }

    fn single_argument(&self) -> Result<&Value, Error> {
        let argument = self.arguments.front().filter(|_| self.arguments.len() == 1);
        argument.ok_or_else(|| self.bad_argument(0, "expected 1 argument"))
    }

    fn wrong_type(&self, index: usize, expected: &str, actual: &Value) -> Error {
        self.bad_argument(index, format!("{expected} expected, got {}", type_name(actual)))
    }

    fn bad_argument(&self, index: usize, problem: impl Display) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({problem})", index + 1, self.name))
    }
}

/// The type name that Lua's `type` would return.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

#[cfg(test)]
mod tests;
