use std::cell::Cell;
use std::rc::Rc;

use stator_redis::{Reply, ScriptMemory};

use super::ScriptBudget;
use crate::tests::{LIMITS, counting_budget, run_with_budget, run_with_limits, script};
use crate::{Limits, ScriptError, run};

const SMALL_LIMITS: Limits = Limits { memory: 4 << 20, total_memory: 5 << 20, ..LIMITS };
/// An allowance for the interpreter's own structures and one error message.
const SLACK_BYTES: usize = 512 * 1024;
/// Defines `text`, a 100 KB string, and `many(value)`, which returns a table with `value` repeated 5,000
/// times.
const SETUP: &str = "
    local text = string.rep('a', 100000)
    local function many(value, count)
      local all = {} for i = 1, count or 5000 do all[i] = value end return all
    end";

/// Runs a script, and returns its outcome and peak memory usage.
fn measure(body: &str) -> (Result<Reply, ScriptError>, usize) {
    let (body, mut outcome) = (format!("{SETUP} {body}"), Ok(Reply::Null));
    let allocations = allocation_counter::measure(|| {
        outcome = run_with_budget(&counting_budget(SMALL_LIMITS, usize::MAX), &body);
    });
    (outcome, allocations.bytes_max as usize)
}

#[test]
fn conversions_reserve_memory_before_allocating() {
    for body in [
        "return many(text, 200)",
        "return many({big_number = text}, 200)",
        "return many({verbatim_string = {format = 'txt', string = text}}, 200)",
        "return many({ok = text}, 200)",
        r"return many({err = string.rep('\255', 50000)}, 200)",
        "return {map = many(text, 200)}",
        "return many({set = {[text] = true}}, 200)",
        "return many(many(1), 50)",
        "return many(many({}), 50)",
        "return many({map = many(1)}, 50)",
        "return many({set = many(1)}, 50)",
        "local all = {} all[1] = all all[2] = all return all",
        "redis.call('SET', unpack(many(text, 200)))",
        "redis.pcall('SET', unpack(many(text, 200)))",
        "cjson.encode(many(text, 200))",
        r"cjson.encode(string.rep('\1', 900000))",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2000000] = 1})",
        "string.find('a', string.rep('.', 200000))",
        "local all = {} while true do all[#all + 1] = cjson.new() end",
        // Each of these would fit into an empty interpreter.
        "local all = {} for i = 1, 30 do all[i] = text .. i end return all",
        "local all = {} for i = 1, 30 do all[i] = text .. i end redis.call('COUNT', unpack(all))",
    ] {
        let (outcome, bytes) = measure(body);
        assert!(outcome == Err(ScriptError::OutOfMemory), "{body}");
        assert!(bytes <= SMALL_LIMITS.total_memory + SLACK_BYTES, "{body}: {bytes} bytes");
    }
}

#[test]
fn interpreter_and_conversions_share_total_limit() {
    let limits = Limits { total_memory: SMALL_LIMITS.memory, ..SMALL_LIMITS };
    let fits = |body: &str, count: usize| {
        let json = format!("\"{}\"", "a".repeat(count));
        let outcome =
            run(&script(body, &[json.into()]), &counting_budget(limits, usize::MAX), |_, _| None);
        outcome != Err(ScriptError::OutOfMemory)
    };
    // The argument, the buffer and the result are all live at the same time.
    for body in ["cjson.decode(ARGV[1])", "cjson.encode(ARGV[1])"] {
        assert!(fits(body, 1_000_000), "{body}");
        assert!(!fits(body, 1_500_000), "{body}");
    }
}

#[test]
fn memory_is_released_after_each_call() {
    let body = "for i = 1, 100 do
          redis.call('SET', cjson.decode(cjson.encode(text)))
          string.find('a', string.rep('.', 2000))
        end
        return 1";
    assert_eq!(measure(body).0, Ok(Reply::Integer(1)));
}

#[test]
fn command_receives_remaining_memory() {
    let body = "local text = string.rep('a', 1000000) return redis.call('SET', text, text)";
    let budget = counting_budget(SMALL_LIMITS, usize::MAX);
    let result = run(&script(body, &[]), &budget, |_, max_bytes| Some(Reply::count(max_bytes)));
    let Ok(Reply::Integer(remaining)) = result else { panic!("{result:?}") };
    assert!(
        (1..=SMALL_LIMITS.total_memory - 3_000_000).contains(&(remaining as usize)),
        "{remaining}"
    );
}

#[test]
fn oom_is_catchable_only_if_allowed() {
    let strict = Limits { may_catch_out_of_memory: false, ..SMALL_LIMITS };
    for attempt in [
        "pcall(string.rep, text, 100)",
        "pcall(pcall, string.rep, text, 100)",
        "pcall(function() while true do text = text .. text end end)",
        "xpcall(function() return table.concat(many(text, 200)) end, type)",
        "pcall(table.sort, {1, 2}, function() return text:rep(100) end)",
        "pcall(cjson.encode, many(text, 200))",
        "pcall(redis.pcall, 'HUGE')",
    ] {
        let body = format!("{SETUP} {attempt} return 1");
        assert_eq!(run_with_limits(SMALL_LIMITS, &body), Ok(Reply::Integer(1)), "{attempt}");
        assert_eq!(run_with_limits(strict, &body), Err(ScriptError::OutOfMemory), "{attempt}");
    }
    assert_eq!(run_with_limits(strict, "pcall(error, 'other') return 1"), Ok(Reply::Integer(1)));
}

#[test]
fn oom_in_loadstring_aborts_strict_run() {
    let limits = Limits { memory: 512 << 10, ..SMALL_LIMITS };
    let body = "return select(2, loadstring(string.rep('f=function()end ', 4000)))";
    assert_eq!(run_with_limits(limits, body), Ok(Reply::text("not enough memory")));
    let strict = Limits { may_catch_out_of_memory: false, ..limits };
    assert_eq!(run_with_limits(strict, body), Err(ScriptError::OutOfMemory));
}

#[test]
fn long_errors_are_truncated() {
    for body in ["error(text, 0)", "error({err = text})", "cjson.encode_keep_buffer(text)"] {
        let (Err(ScriptError::Raised(text)), _) = measure(body) else { panic!("{body}") };
        assert!(text.len() < 66_000 && text.contains("(cut after 65536 bytes)"), "{body}");
    }
}

#[test]
fn tracebacks_fit_in_overhead() {
    // Each traceback frame includes the function's name, and each invalid UTF-8 byte expands to three.
    let body = r#"
        local name = string.rep('\255', 60000)
        local call = loadstring('local all, depth = ... all["' .. name .. '"](all, depth - 1)')
        local all = {[name] = function(...) end}
        all[name] = function(all, depth)
          if depth == 0 then cjson.decode('[') end
          call(all, depth)
        end
        for i = 1, 20 do pcall(call, all, 30) end
        return 1"#;
    let (outcome, bytes) = measure(body);
    assert_eq!(outcome, Ok(Reply::Integer(1)));
    assert!(bytes <= SMALL_LIMITS.total_memory + ScriptMemory::MAX_OVERHEAD_BYTES, "{bytes} bytes");
}

#[test]
fn uninterruptible_inputs_are_size_limited() {
    for (body, expected) in [
        ("assert(loadstring(string.rep(' ', 65537)))", "the program has more than 65536 bytes"),
        ("string.match('a', string.rep('.', 262145))", "the pattern has more than 262144 bytes"),
    ] {
        let outcome = run_with_limits(LIMITS, body);
        assert!(
            matches!(&outcome, Err(ScriptError::Raised(text)) if text.contains(expected)),
            "{outcome:?}"
        );
    }
}

#[test]
fn check_interval_shrinks_as_memory_grows() {
    let limits = Limits { memory: 64 << 20, total_memory: 80 << 20, ..SMALL_LIMITS };
    let grow = format!("local text = string.rep('a', 1024) {}", "text = text .. text ".repeat(14));
    // 80 instructions that each read 16 MiB. Together with `grow`, they fit in one default check interval.
    let compare = "if text < text then end ".repeat(80);
    let count_checks = |body: String| {
        let count = Rc::new(Cell::new(0));
        let counter = Rc::clone(&count);
        let budget = ScriptBudget::new(limits, move || {
            counter.set(counter.get() + 1);
            false
        });
        assert_eq!(run_with_budget(&budget, &body), Ok(Reply::Null));
        count.get()
    };
    // Vary where the next regular check falls.
    for padding in [0, 50, 100, 150] {
        let start = format!("local a {} {grow}", "a = 1 ".repeat(padding));
        let extra_checks = count_checks(format!("{start} {compare}")) - count_checks(start);
        assert!(extra_checks >= 10, "{extra_checks} checks after {padding} instructions");
    }
}

#[test]
fn conversions_check_deadline() {
    for body in [
        "return redis.call('MANY')[1]",
        "local all = {1} for i = 1, 12 do all = {all, all} end return all",
    ] {
        assert!(
            run_with_budget(&counting_budget(LIMITS, 1000), body) == Err(ScriptError::Timeout),
            "{body}"
        );
    }
    let arguments = vec!["a".into(); 2000];
    let outcome = run(&script("return 1", &arguments), &counting_budget(LIMITS, 1000), |_, _| None);
    assert_eq!(outcome, Err(ScriptError::Timeout));
}
