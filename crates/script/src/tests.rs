use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;

pub(crate) const LIMITS: Limits =
    Limits { memory: 16 << 20, total_memory: 20 << 20, may_catch_out_of_memory: true };
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn script(body: &str, arguments: &[Bytes]) -> Script {
    Script { body: body.to_owned().into(), keys: vec!["key".into()], arguments: arguments.to_vec() }
}

pub(crate) fn timed(limits: Limits, timeout: Duration) -> Rc<Budget> {
    let deadline = Instant::now() + timeout;
    Budget::new(limits, move || Instant::now() >= deadline)
}

/// A budget whose time is over once it has been checked so often.
pub(crate) fn counted(limits: Limits, max_checks: usize) -> Rc<Budget> {
    let checks = Cell::new(0);
    Budget::new(limits, move || checks.replace(checks.get() + 1) >= max_checks)
}

pub(crate) fn run_within(limits: Limits, body: &str) -> Result<Reply, Stopped> {
    run_with(&timed(limits, TIMEOUT), body)
}

/// Runs a script whose commands are answered with their last argument.
pub(crate) fn run_with(budget: &Rc<Budget>, body: &str) -> Result<Reply, Stopped> {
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

pub(crate) fn outcome(script: &str) -> Reply {
    run_within(LIMITS, script).unwrap_or_else(|stopped| panic!("{script}: {stopped:?}"))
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
        assert_eq!(outcome(script), expected, "{script}");
    }
}

#[test]
fn tables_name_the_types_of_resp3() {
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
        assert_eq!(outcome(script), expected, "{script}");
    }
}

#[test]
fn a_script_chooses_the_protocol_of_its_commands() {
    for (command, resp2, resp3) in [
        ("NOTHING", "false", "null"),
        ("SCORE", r#""1.5""#, r#"{"double":1.5}"#),
        ("MAP", r#"["a","1"]"#, r#"{"map":{"a":"1"}}"#),
        ("MEMBERS", r#"["a"]"#, r#"{"set":{"a":true}}"#),
        ("PAIRS", r#"["a","1.5"]"#, r#"[["a",{"double":1.5}]]"#),
        ("GAP", r#"[false,"a"]"#, r#"[null,"a"]"#),
    ] {
        let script = format!("return cjson.encode(redis.call('{command}'))");
        assert_eq!(outcome(&script), text(resp2), "{command}");
        assert_eq!(outcome(&format!("redis.setresp(3) {script}")), text(resp3), "{command}");
    }
}

#[test]
fn long_replies_reach_a_script() {
    assert_eq!(outcome("return #redis.call('MANY')"), Reply::Integer(20_000));
}

#[test]
fn nan_is_not_passed_as_zero() {
    assert_eq!(outcome("return redis.call('SET', KEYS[1], 0/0)"), text("nan"));
    assert_eq!(outcome("return redis.call('SET', KEYS[1], -1/0)"), text("-inf"));
}

#[test]
fn the_choice_of_replication_is_accepted() {
    let script =
        "redis.set_repl(redis.REPL_NONE) redis.set_repl(redis.REPL_ALL) return redis.REPL_REPLICA";
    assert_eq!(outcome(script), Reply::Integer(2));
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
        assert_eq!(outcome(&script), text(expected), "{call}");
    }
    assert_eq!(outcome("return select(2, xpcall(cjson.decode, type))"), text("string"));
    assert_eq!(outcome("return select(2, xpcall(redis.call, type))"), text("table"));
    assert_eq!(outcome("return select(2, pcall(error, {code = 5})).code"), Reply::Integer(5));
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
        assert_eq!(run_within(LIMITS, script), Err(Stopped::Raised(expected)));
    }
    assert_eq!(outcome("return string.gsub(111, 1, 2, '2.5')"), text("221"));
    assert_eq!(outcome("return string.find('a)', ')', -1e30)"), Reply::Integer(2));
}

#[test]
fn errors_say_what_is_wrong_and_where() {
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
        assert_eq!(run_within(LIMITS, script), Err(Stopped::Raised(expected.into())), "{script}");
    }
    let Err(Stopped::Raised(text)) = check(b"return (", Duration::ZERO) else {
        panic!("that is not Lua")
    };
    assert!(
        text.starts_with("ERR Error compiling script (new function): user_script:1: "),
        "{text}"
    );
    assert_eq!(check(b"return 1", Duration::ZERO), Ok(()));
}

#[test]
fn the_check_of_a_long_script_has_a_timeout() {
    let long = "local a = 1 ".to_owned() + &"a = a + 1\n".repeat(1000);
    assert_eq!(check(long.as_bytes(), TIMEOUT), Ok(()));
    assert_eq!(check(long.as_bytes(), Duration::ZERO), Err(Stopped::OutOfTime));
    let expected = syntax_error("user_script:1001: unexpected symbol near ')'");
    assert_eq!(check((long + ")").as_bytes(), TIMEOUT), Err(expected));
}

#[test]
fn a_script_ends_when_its_time_is_over() {
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function again() pcall(again) return again() end again()",
        "return string.find(string.rep('a', 50000), string.rep('a*', 200) .. 'b')",
        "while true do xpcall(error, function() while true do end end) end",
        "local all = {} for i = 1, 60 do all = {all, all} end cjson.encode(all)",
    ] {
        let budget = timed(LIMITS, Duration::from_millis(50));
        assert_eq!(run_with(&budget, script), Err(Stopped::OutOfTime), "{script}");
    }
}

#[test]
fn a_script_has_a_limit_of_memory() {
    for script in [
        "return string.rep('a', 20000000)",
        "local all = {} while true do all[#all + 1] = string.rep('a', 1000) .. #all end",
        "local all = {string.rep('a', 1000)} for i = 1, 30 do all = {all, all} end return all",
        "local all = {string.rep('a', 1000)} for i = 1, 30 do all = {all, all} end cjson.encode(all)",
        "local all = {} for i = 1, 20 do all[i] = string.rep('a', 1000000) end redis.call(unpack(all))",
    ] {
        assert_eq!(run_within(LIMITS, script), Err(Stopped::OutOfMemory), "{script}");
    }
}

#[test]
fn a_script_reaches_nothing_outside() {
    for name in
        ["io", "os", "require", "package", "debug", "dofile", "loadfile", "load", "collectgarbage"]
    {
        let script = format!("return pcall(function() return {name} end)");
        assert_eq!(outcome(&script), Reply::Null, "{name}");
    }
    assert_eq!(outcome(r"return loadstring('\27Lua') == nil"), Reply::Integer(1));
    assert_eq!(outcome("return loadstring('return 5')()"), Reply::Integer(5));
}

/// Strings in which patterns have something to match.
const TEXTS: &str = "[ab1( )]{0,8}";

/// Our functions and those of the library, which are fast enough on short texts, answer the same.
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
    let many = (part, "[*+?-]?").prop_map(|(part, times)| {
        let takes_times = !part.starts_with("%b") && !part.starts_with("%f") && part != "()";
        if takes_times { part + &times } else { part }
    });
    let group = prop::collection::vec(many, 0..4).prop_map(|parts| parts.concat());
    let pattern = (r"\^?", group.clone(), prop::option::of(group.clone()), group, "[$]?").prop_map(
        |(start, first, captured, last, end)| {
            let captured = captured.map_or_else(String::new, |inner| format!("({inner})%1"));
            [start, first, captured, last, end].concat()
        },
    );
    let library = Lua::new();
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
        let theirs: mlua::Result<String> =
            library.load(calls).call((text.clone(), pattern.clone()));
        let body = format!("return (function(...) {calls} end)(ARGV[1], ARGV[2])");
        let arguments = [text.into(), pattern.into()];
        let ours = run(&script(&body, &arguments), &timed(LIMITS, TIMEOUT), |_, _| None);
        match theirs {
            Ok(theirs) => prop_assert_eq!(ours, Ok(Reply::Bulk(theirs.into()))),
            Err(_) => prop_assert!(matches!(ours, Err(Stopped::Raised(_))), "{:?}", ours),
        }
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}
