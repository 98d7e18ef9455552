use std::collections::BTreeSet;

use mlua::Lua;
use stator_redis::Reply;

use self::Bound::{Constant, Interrupted, Linear, Refused, Skipped};
use crate::ScriptError;
use crate::tests::{LIMITS, counting_budget, eval, run_with_budget};

/// The reason that a function can't exceed the time limit.
enum Bound {
    Constant,
    /// The function makes one pass over memory that the script owns.
    Linear,
    /// The function checks the deadline as it runs, as this script shows.
    Interrupted(&'static str),
    /// The function rejects excessive work up front, as this script shows.
    Refused(&'static str),
    /// The function skips the work. Otherwise this script would take hours.
    Skipped(&'static str),
}

/// `sparse` has 20 elements and a length of 2^19. `numerals` holds the same 100 KB numeral 1,000 times.
const SETUP: &str = "
    local sparse = loadstring('return {' .. string.gsub(string.rep('x', 20), '()x', '[2 ^ (%1 - 1)] = 1,') .. '}')()
    local list = {string.byte(string.rep('a', 7000), 1, -1)}
    local text, numerals = string.rep('a', 2000), {}
    local numeral = string.rep('0', 100000)
    for i = 1, 1000 do numerals[i] = numeral end";
/// Enough deadline checks for the setup, but not for the work of any script below.
const MAX_CHECKS: usize = 200;

/// Every function that a script can reach.
const FUNCTIONS: &[(&str, Bound)] = &[
    ("gcinfo getmetatable setmetatable ipairs pairs rawequal type", Constant),
    ("assert error getfenv setfenv next rawget rawset select tonumber tostring unpack", Linear),
    ("loadstring", Interrupted("for i = 1, 200 do loadstring('') end")),
    ("pcall", Interrupted("for i = 1, 200 do pcall(type, 1) end")),
    ("xpcall", Interrupted("for i = 1, 200 do xpcall(gcinfo, type) end")),
    (
        "math.abs math.acos math.asin math.atan math.atan2 math.ceil math.cos math.cosh math.deg math.exp \
         math.floor math.fmod math.frexp math.ldexp math.log math.log10 math.mod math.modf math.pow math.rad \
         math.random math.randomseed math.sin math.sinh math.sqrt math.tan math.tanh",
        Linear,
    ),
    ("math.max", Refused("math.max(unpack(numerals))")),
    ("math.min", Refused("math.min(unpack(numerals))")),
    ("string.byte string.len string.lower string.reverse string.sub string.upper", Linear),
    ("string.char", Refused("string.char(unpack(numerals))")),
    ("string.format", Refused("string.format(string.rep('%d', 1000), unpack(numerals))")),
    ("string.rep", Skipped("for i = 1, 100 do string.rep('', 2 ^ 31 - 1) end")),
    ("string.find", Interrupted("string.find(text, 'a*b')")),
    (
        "string.match",
        Interrupted("string.match(numeral, '^(' .. string.rep('0', 9000) .. ').-%1b')"),
    ),
    ("string.gmatch string.gfind", Interrupted("string.gmatch(text, 'a*b')()")),
    ("string.gsub", Interrupted("string.gsub(text, 'a', 'b')")),
    ("table.concat table.getn table.maxn", Linear),
    ("table.setn", Constant),
    ("table.foreach", Interrupted("for i = 1, 3 do table.foreach(list, math.randomseed) end")),
    ("table.foreachi", Interrupted("table.foreachi(sparse, math.randomseed)")),
    ("table.insert", Interrupted("table.insert({}, -100000, 1)")),
    ("table.remove", Interrupted("table.remove(sparse, 1)")),
    ("table.sort", Interrupted("table.sort(list)")),
    ("table.sort", Interrupted("table.sort(list, getmetatable)")),
    ("cjson.encode", Interrupted("cjson.encode(list)")),
    ("cjson.decode", Interrupted("cjson.decode('[' .. string.rep('1,', 1000) .. '1]')")),
    (
        "cjson.decode_invalid_numbers cjson.decode_max_depth cjson.encode_invalid_numbers \
         cjson.encode_keep_buffer cjson.encode_max_depth cjson.encode_number_precision \
         cjson.encode_sparse_array",
        Linear,
    ),
    ("cjson.new redis.log redis.replicate_commands redis.status_reply", Constant),
    ("redis.error_reply redis.set_repl redis.setresp redis.sha1hex", Linear),
    ("redis.call", Interrupted("redis.call('MANY')")),
    ("redis.pcall", Interrupted("redis.pcall('MANY')")),
];

fn eval_string(script: &str) -> String {
    match eval(script) {
        Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{script}: {other:?}"),
    }
}

#[test]
fn every_sandbox_function_has_time_bound() {
    let exposed = eval_string(
        "local names, seen = {}, {}
        local function visit(prefix, library)
          seen[library] = true
          for name, value in pairs(library) do
            if type(value) == 'function' then
              names[#names + 1] = prefix .. name
            elseif type(value) == 'table' and not seen[value] then
              visit(prefix .. name .. '.', value)
            end
          end
        end
        visit('', _G)
        visit('metatable of strings.', getmetatable(''))
        return table.concat(names, ',')",
    );
    let exposed: BTreeSet<&str> = exposed.split(',').collect();
    let listed = FUNCTIONS.iter().flat_map(|(names, _)| names.split_whitespace()).collect();
    let mismatches: Vec<_> = exposed.symmetric_difference(&listed).collect();
    assert!(mismatches.is_empty(), "only in the sandbox, or only in the table: {mismatches:?}");
}

#[test]
fn function_time_bounds_hold() {
    let run = |body: &str| {
        run_with_budget(&counting_budget(LIMITS, MAX_CHECKS), &format!("{SETUP} {body}"))
    };
    assert_eq!(run("return #sparse"), Ok(Reply::Integer(1 << 19)));
    for (names, bound) in FUNCTIONS {
        match bound {
            Constant | Linear => {}
            Interrupted(body) => assert_eq!(run(body), Err(ScriptError::Timeout), "{names}"),
            Skipped(body) => assert_eq!(run(body), Ok(Reply::Null), "{names}"),
            Refused(body) => {
                let Err(ScriptError::Raised(text)) = run(body) else {
                    panic!("{names} has no limit")
                };
                assert!(text.ends_with("have more than 64 MiB: pass fewer at a time"), "{text}");
            }
        }
    }
}

#[test]
fn globals_searched_by_tracebacks_stay_empty() {
    let (lua, budget) = (Lua::new(), counting_budget(LIMITS, usize::MAX));
    let host = lua.create_table().expect("memory");
    let run = super::prepare(&lua, &budget, host).expect("a sandbox");
    let script = lua.load(
        "rawset(getfenv(0), 'a', 1) rawset(getfenv(type), 'b', 1)
        rawset(loadstring('return getfenv(1)')(), 'c', 1) setfenv('0', _G) return a + b + c",
    );
    let sum: (bool, i64) = run.call(script.into_function().expect("Lua")).expect("a result");
    assert_eq!(sum, (true, 3));
    assert!(lua.globals().is_empty());
}

/// The guarded functions return the same results and errors as Lua's originals.
#[test]
fn guarded_functions_behave_as_in_lua() {
    for call in [
        "string.rep('', 5)",
        "string.rep('ab', '3')",
        "string.rep('')",
        "string.rep()",
        "('a'):rep({})",
        "string.format('%5.2f %s %q', 1, 'a', 'b')",
        "string.format(string.rep('%s', 10), 1, 2, 3, 4, 5, 6, 7, 8, 9, 'a')",
        "string.format('%d', 'x')",
        "('%d %d'):format(1)",
        "string.format('%y', 1)",
        "pcall(string.format)",
        "string.char(97, 256)",
        "math.max(1, '7', 3), math.min(4, 2)",
        "math.max()",
        "table.concat(list, ',', 2), table.getn(list), table.maxn({[9] = 1})",
        "table.concat({1, {}})",
        "table.insert(list, 9)",
        "table.insert(list, 1, 9)",
        "table.insert(list, '2.7', 9)",
        "table.insert(list, -1, 9)",
        "table.insert(list, 6, 9)",
        "table.insert(list, 2, nil)",
        "table.insert(list, 2 ^ 32 + 2, 9)",
        "table.insert(setmetatable(list, {__index = error, __newindex = error}), 0, 9)",
        "table.insert(list)",
        "table.insert(list, 1, 2, 3)",
        "table.insert(list, nil, 2)",
        "table.insert(nil, 1)",
        "table.remove(list)",
        "table.remove({})",
        "table.remove(list, 1)",
        "table.remove(list, 0)",
        "table.remove(list, 4)",
        "table.remove(setmetatable(list, {__metatable = false, __newindex = error}), 2)",
        "table.remove(list, 'x')",
        "table.remove()",
        "table.sort(list)",
        "table.sort(list, function(a, b) return a > b end)",
        "table.sort({1, 'a'})",
        "table.sort({1, 2, 3, 4, 5}, function() return true end)",
        "table.sort(list, function() error('mine') end)",
        "table.sort(list, 1)",
        "table.foreach(list, function(key, value) return value == 1 and key or nil end)",
        "table.foreachi(list, function() end)",
        "table.foreach(list)",
        "getfenv() == _G, getfenv(0) == _G, getfenv(type) == _G",
        "(function() setfenv(1, {a = 5}) return a end)()",
        "(function() local get = getfenv setfenv(1, list) return get(1) end)() == list",
        "setfenv(function() return a end, {a = 6})()",
        "setfenv(0, {a = 7}), loadstring('return a')()",
        "getfenv(-1)",
        "setfenv(type, {})",
        "loadstring('(', '=name')",
    ] {
        let script = format!(
            "local list = {{3, 1, 2}}
            local function show(...)
              local shown = select('#', ...) .. ':'
              for i = 1, select('#', ...) do shown = shown .. tostring((select(i, ...))) .. '|' end
              return shown
            end
            local shown = show(pcall(function() return show({call}) end))
            for i = -2, 7 do shown = shown .. tostring(rawget(list, i)) .. ',' end
            return shown"
        );
        let plain_lua = Lua::new();
        let expected: String = plain_lua.load(&script).set_name("@user_script").eval().expect(call);
        assert_eq!(eval_string(&script), expected, "{call}");
    }
}
