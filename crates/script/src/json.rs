//! `cjson`: JSON in scripts, with the results and the messages of Redis. Strings are bytes and need not be UTF-8.

mod decode;
mod encode;
mod settings;

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, IntoLuaMulti, Lua, MultiValue, Table, Value};

use self::settings::Settings;
use crate::budget::Budget;
use crate::error::located;

/// Both directions recurse, so no setting allows more.
const MAX_DEPTH: usize = 1000;
/// What the functions and the settings of one module take outside the interpreter.
const MODULE_BYTES: usize = 1024;

/// The table `cjson`, with settings of its own.
pub(crate) fn module(lua: &Lua, budget: &Rc<Budget>) -> Result<Table, Error> {
    budget.charge(lua, MODULE_BYTES)?;
    let module = lua.create_table()?;
    let settings = Rc::new(RefCell::new(Settings::default()));
    for &name in ["encode", "decode"].iter().chain(settings::NAMES) {
        let (settings, budget) = (Rc::clone(&settings), Rc::clone(budget));
        let function = lua.create_function(move |lua, arguments| {
            let call = Call { lua, name, arguments };
            // Scripts have no finalizers, so none of their code runs during a call and none is nested.
            let results = call.execute(&mut settings.borrow_mut(), &budget);
            budget.adjust_interval(lua)?;
            results.map_err(|error| located(lua, error))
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

/// A call of one of the module's functions.
struct Call<'a> {
    lua: &'a Lua,
    name: &'static str,
    arguments: MultiValue,
}

impl Call<'_> {
    fn execute(&self, settings: &mut Settings, budget: &Budget) -> Result<MultiValue, Error> {
        let lua = self.lua;
        match self.name {
            "encode" => {
                encode::encode(lua, self.only_argument()?, settings, budget)?.into_lua_multi(lua)
            }
            "decode" => {
                let argument = self.only_argument()?;
                let text = lua.coerce_string(argument.clone())?;
                let text = text.ok_or_else(|| self.wrong_type(0, "string", argument))?;
                decode::decode(lua, &text.as_bytes(), settings, budget)?.into_lua_multi(lua)
            }
            _ => settings.configure(self),
        }
    }

    fn only_argument(&self) -> Result<&Value, Error> {
        let only = self.arguments.front().filter(|_| self.arguments.len() == 1);
        only.ok_or_else(|| self.bad_argument(0, "expected 1 argument"))
    }

    fn wrong_type(&self, index: usize, expected: &str, found: &Value) -> Error {
        self.bad_argument(index, format!("{expected} expected, got {}", type_name(found)))
    }

    fn bad_argument(&self, index: usize, problem: impl Display) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({problem})", index + 1, self.name))
    }
}

/// What `type` says in a script.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

#[cfg(test)]
mod tests;
