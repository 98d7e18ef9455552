use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;

pub(crate) const LIMITS: Limits =
    Limits { memory: 16 << 20, total_memory: 20 << 20, may_catch_out_of_memory: true };
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn script(body: &str, arguments: &[Bytes]) -> Script {
    Script { body: body.to_owned().into(), keys: vec!["key".into()], arguments: arguments.to_vec() }
}

pub(crate) fn timed_budget(limits: Limits, timeout: Duration) -> Rc<ScriptBudget> {
    let deadline = Instant::now() + timeout;
    ScriptBudget::new(limits, move || Instant::now() >= deadline)
}

/// A budget that expires after `max_checks` deadline checks.
pub(crate) fn counting_budget(limits: Limits, max_checks: usize) -> Rc<ScriptBudget> {
    let checks = Cell::new(0);
    ScriptBudget::new(limits, move || checks.replace(checks.get() + 1) >= max_checks)
}

pub(crate) fn run_with_limits(limits: Limits, body: &str) -> Result<Reply, ScriptError> {
    run_with_budget(&timed_budget(limits, TIMEOUT), body)
}

/// Runs a script against fake commands. By default, a command returns its last argument.
pub(crate) fn run_with_budget(budget: &Rc<ScriptBudget>, body: &str) -> Result<Reply, ScriptError> {
    let command = |arguments: Vec<Bytes>| match &arguments[0][..] {
        b"FAIL" => Reply::Error("WRONGTYPE of no use".into()),
        b"NOTHING" => Reply::Null,
        b"COUNT" => Reply::Integer(7),
        b"SCORE" => Reply::Score(1.5),
        b"MAP" => Reply::Map(vec![(text("a"), text("1"))]),
        b"MEMBERS" => Reply::Set(vec![text("a")]),
        b"PAIRS" => Reply::Pairs(vec![(text("a"), Reply::Score(1.5))]),
        b"GAP" => Reply::Array(vec![Reply::Null, text("a")]),
        b"MANY" => Reply::Array(vec![text("a"); 20_000]),
        _ => Reply::Bulk(arguments[arguments.len() - 1].clone()),
    };
    run(&script(body, &["1".into(), "two".into()]), budget, |arguments, _| {
        (arguments[0] != "HUGE").then(|| command(arguments))
    })
}

pub(crate) fn eval(script: &str) -> Reply {
    run_with_limits(LIMITS, script).unwrap_or_else(|error| panic!("{script}: {error:?}"))
}

fn text(text: &'static str) -> Reply {
    Reply::Bulk(text.into())
}

#[test]
fn values_are_converted_as_in_redis() {
    let integers =
        |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Integer).collect());
    for (script, expected) in [
        ("return 3.99", Reply::Integer(3)),
        ("return true", Reply::Integer(1)),
        ("return false", Reply::Null),
        ("", Reply::Null),
        ("return {1, 2, nil, 4}", integers(&[1, 2])),
        ("return {ok = 'FINE'}", Reply::Status("FINE".into())),
        ("return redis.error_reply('MINE no')", Reply::Error("MINE no".into())),
        ("return redis.error_reply('no')", Reply::Error("ERR no".into())),
        ("return redis.call('GET', KEYS[1])", text("key")),
        ("return redis.call('SET', KEYS[1], 10)", text("10")),
        ("return redis.call('SET', KEYS[1], 0.1)", text("0.1")),
        ("return redis.call('COUNT') + ARGV[1]", Reply::Integer(8)),
        ("return redis.call('NOTHING') == false and 'none'", text("none")),
        ("return redis.pcall('FAIL').err", text("WRONGTYPE of no use")),
        ("local ok, error = pcall(redis.call, 'FAIL') return error", text("WRONGTYPE of no use")),
        ("return redis.sha1hex('')", text("da39a3ee5e6b4b0d3255bfef95601890afd80709")),
        ("return cjson.encode({a = {1, 2.5, true}})", text(r#"{"a":[1,2.5,true]}"#)),
        ("return cjson.decode('[1, {\"b\": \"c\"}]')[2].b", text("c")),
    ] {
        assert_eq!(eval(script), expected, "{script}");
    }
}

#[test]
fn tagged_tables_convert_to_resp3_types() {
    for (script, expected) in [
        ("return {map = {a = 1}}", Reply::Map(vec![(text("a"), Reply::Integer(1))])),
        ("return {set = {a = true}}", Reply::Set(vec![text("a")])),
        ("return {double = 3.5}", Reply::Score(3.5)),
        ("return {double = 3}", Reply::Score(3.0)),
        ("return {double = 0/0}", text("nan")),
        ("return {double = '1', map = 1, 2}", Reply::Array(vec![Reply::Integer(2)])),
        ("return {big_number = '123'}", text("123")),
        ("return {verbatim_string = {format = 'txt', string = 'hi'}}", text("hi")),
        ("redis.setresp(3) return false", Reply::Integer(0)),
        ("redis.setresp(3) redis.setresp(2) return false", Reply::Null),
    ] {
        assert_eq!(eval(script), expected, "{script}");
    }
}

#[test]
fn setresp_selects_reply_protocol() {
    for (command, resp2, resp3) in [
        ("NOTHING", "false", "null"),
        ("SCORE", r#""1.5""#, r#"{"double":1.5}"#),
        ("MAP", r#"["a","1"]"#, r#"{"map":{"a":"1"}}"#),
        ("MEMBERS", r#"["a"]"#, r#"{"set":{"a":true}}"#),
        ("PAIRS", r#"["a","1.5"]"#, r#"[["a",{"double":1.5}]]"#),
        ("GAP", r#"[false,"a"]"#, r#"[null,"a"]"#),
    ] {
        let script = format!("return cjson.encode(redis.call('{command}'))");
        assert_eq!(eval(&script), text(resp2), "{command}");
        assert_eq!(eval(&format!("redis.setresp(3) {script}")), text(resp3), "{command}");
    }
}

#[test]
fn long_replies_are_converted() {
    assert_eq!(eval("return #redis.call('MANY')"), Reply::Integer(20_000));
}

#[test]
fn nan_is_not_passed_as_zero() {
    assert_eq!(eval("return redis.call('SET', KEYS[1], 0/0)"), text("nan"));
    assert_eq!(eval("return redis.call('SET', KEYS[1], -1/0)"), text("-inf"));
}

#[test]
fn set_repl_is_accepted() {
    let script =
        "redis.set_repl(redis.REPL_NONE) redis.set_repl(redis.REPL_ALL) return redis.REPL_REPLICA";
    assert_eq!(eval(script), Reply::Integer(2));
}

#[test]
fn pcall_catches_strings() {
    for (call, expected) in [
        ("redis.call, 'FAIL'", "WRONGTYPE of no use"),
        ("redis.call", "ERR Please specify at least one argument for this redis lib call"),
        ("redis.setresp, 4", "ERR RESP version must be 2 or 3."),
        ("redis.sha1hex", "ERR wrong number of arguments"),
        ("error, {err = 'MINE no'}", "MINE no"),
        ("cjson.decode, '['", "Expected value but found T_END at character 2"),
        ("string.find, 'a', '%'", "malformed pattern (ends with '%')"),
        (
            "function() string.gsub('a', '%', '') end",
            "user_script:1: malformed pattern (ends with '%')",
        ),
        ("function() string.gsub('a', '(a)', '%2') end", "user_script:1: invalid capture index"),
    ] {
        let script = format!("local ok, error = pcall({call}) return '' .. error");
        assert_eq!(eval(&script), text(expected), "{call}");
    }
    assert_eq!(eval("return select(2, xpcall(cjson.decode, type))"), text("string"));
    assert_eq!(eval("return select(2, xpcall(redis.call, type))"), text("table"));
    assert_eq!(eval("return select(2, pcall(error, {code = 5})).code"), Reply::Integer(5));
}

#[test]
fn pattern_functions_check_their_arguments() {
    for (script, expected) in [
        ("string.gsub(nil, 'a', 'b')", "#1 to 'gsub' (string expected, got nil)"),
        ("string.gsub('a', 'a', 'b', 'x')", "#4 to 'gsub' (number expected, got string)"),
        ("string.gmatch('a', nil)", "#2 to 'gmatch' (string expected, got nil)"),
        ("string.match(false, 'a')", "#1 to 'match' (string expected, got boolean)"),
        ("string.find('a', 'a', {})", "#3 to 'find' (number expected, got table)"),
    ] {
        let expected = format!("ERR user_script:1: bad argument {expected}");
        assert_eq!(run_with_limits(LIMITS, script), Err(ScriptError::Raised(expected)));
    }
    assert_eq!(eval("return string.gsub(111, 1, 2, '2.5')"), text("221"));
    assert_eq!(eval("return string.find('a)', ')', -1e30)"), Reply::Integer(2));
}

#[test]
fn errors_include_cause_and_line() {
    for (script, expected) in [
        ("x = 1", "ERR user_script:1: Script attempted to create global variable 'x'"),
        (
            "return x",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'x'",
        ),
        ("\nerror('no')", "ERR user_script:2: no"),
        (
            "return os.time()",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'os'",
        ),
        ("return redis.call('FAIL')", "WRONGTYPE of no use"),
        ("error({})", "ERR the script raised a table"),
        ("redis.call({})", "ERR Lua redis lib command arguments must be strings or integers"),
    ] {
        assert_eq!(
            run_with_limits(LIMITS, script),
            Err(ScriptError::Raised(expected.into())),
            "{script}"
        );
    }
    let Err(ScriptError::Raised(text)) = check(b"return (", Duration::ZERO) else {
        panic!("expected a syntax error")
    };
    assert!(
        text.starts_with("ERR Error compiling script (new function): user_script:1: "),
        "{text}"
    );
    assert_eq!(check(b"return 1", Duration::ZERO), Ok(()));
}

#[test]
fn syntax_check_of_long_script_times_out() {
    let long_script = "local a = 1 ".to_owned() + &"a = a + 1\n".repeat(1000);
    assert_eq!(check(long_script.as_bytes(), TIMEOUT), Ok(()));
    assert_eq!(check(long_script.as_bytes(), Duration::ZERO), Err(ScriptError::Timeout));
    let expected = syntax_error("user_script:1001: unexpected symbol near ')'");
    assert_eq!(check((long_script + ")").as_bytes(), TIMEOUT), Err(expected));
}

#[test]
fn time_limit_stops_script() {
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function again() pcall(again) return again() end again()",
        "return string.find(string.rep('a', 50000), string.rep('a*', 200) .. 'b')",
        "while true do xpcall(error, function() while true do end end) end",
        "local all = {} for i = 1, 60 do all = {all, all} end cjson.encode(all)",
    ] {
        let budget = timed_budget(LIMITS, Duration::from_millis(50));
        assert_eq!(run_with_budget(&budget, script), Err(ScriptError::Timeout), "{script}");
    }
}

#[test]
fn memory_limit_stops_script() {
    for script in [
        "return string.rep('a', 20000000)",
        "local all = {} while true do all[#all + 1] = string.rep('a', 1000) .. #all end",
        "local all = {string.rep('a', 1000)} for i = 1, 30 do all = {all, all} end return all",
        "local all = {string.rep('a', 1000)} for i = 1, 30 do all = {all, all} end cjson.encode(all)",
        "local all = {} for i = 1, 20 do all[i] = string.rep('a', 1000000) end redis.call(unpack(all))",
    ] {
        assert_eq!(run_with_limits(LIMITS, script), Err(ScriptError::OutOfMemory), "{script}");
    }
}

#[test]
fn script_cannot_escape_sandbox() {
    for name in
        ["io", "os", "require", "package", "debug", "dofile", "loadfile", "load", "collectgarbage"]
    {
        let script = format!("return pcall(function() return {name} end)");
        assert_eq!(eval(&script), Reply::Null, "{name}");
    }
    assert_eq!(eval(r"return loadstring('\27Lua') == nil"), Reply::Integer(1));
    assert_eq!(eval("return loadstring('return 5')()"), Reply::Integer(5));
}

/// Generates strings that the patterns below are likely to match.
const TEXTS: &str = "[ab1( )]{0,8}";

/// Compares our pattern functions with Lua's own, which are fast enough on short texts.
#[test]
fn patterns_match_as_in_lua() {
    let part = prop_oneof![
        8 => "[ab1. ]",
        2 => "%[adswWSD%.()]",
        2 => r"\[\^?[ab1](%[wds]|b)?\]",
        1 => r"\[a-[b1]\]",
        1 => Just("%b()".to_owned()),
        1 => Just("%f[%w]".to_owned()),
        1 => Just("()".to_owned()),
    ];
    let quantified_part = (part, "[*+?-]?").prop_map(|(part, quantifier)| {
        let is_quantifiable = !part.starts_with("%b") && !part.starts_with("%f") && part != "()";
        if is_quantifiable { part + &quantifier } else { part }
    });
    let group = prop::collection::vec(quantified_part, 0..4).prop_map(|parts| parts.concat());
    let pattern = (r"\^?", group.clone(), prop::option::of(group.clone()), group, "[$]?").prop_map(
        |(start, first, captured, last, end)| {
            let captured = captured.map_or_else(String::new, |inner| format!("({inner})%1"));
            [start, first, captured, last, end].concat()
        },
    );
    let plain_lua = Lua::new();
    let calls = "
        local text, pattern, other = ...
        local function seen(...)
          local parts = {}
          for i = 1, select('#', ...) do parts[i] = tostring((select(i, ...))) end
          return table.concat(parts, '|')
        end
        local each = {}
        for a, b in string.gmatch(text, pattern) do each[#each + 1] = seen(a, b) end
        return seen(string.find(text, pattern, 2)) .. '/' .. seen(string.match(text, pattern)) .. '/'
          .. seen(string.gsub(text, pattern, '<%0>')) .. '/'
          .. seen(string.gsub(text, pattern, function(a) return a .. '!' end, 2)) .. '/' .. table.concat(each, ';')";
    let config = Config { cases: 1000, failure_persistence: None, ..Config::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let outcome = runner.run(&(TEXTS, pattern), |(text, pattern)| {
        let expected: mlua::Result<String> =
            plain_lua.load(calls).call((text.clone(), pattern.clone()));
        let body = format!("return (function(...) {calls} end)(ARGV[1], ARGV[2])");
        let arguments = [text.into(), pattern.into()];
        let actual = run(&script(&body, &arguments), &timed_budget(LIMITS, TIMEOUT), |_, _| None);
        match expected {
            Ok(expected) => prop_assert_eq!(actual, Ok(Reply::Bulk(expected.into()))),
            Err(_) => prop_assert!(matches!(actual, Err(ScriptError::Raised(_))), "{:?}", actual),
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}
