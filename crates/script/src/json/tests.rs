//! The expected output is taken from Redis 7.0.

use bytes::Bytes;
use mlua::{Function, Lua};
use proptest::prelude::*;
use stator_redis::Reply;

use super::encode::format_number;
use crate::tests::{self, LIMITS, TIMEOUT, eval, run_with_limits, timed_budget};
use crate::{ScriptError, run};

#[track_caller]
fn assert_raises(script: &str, message: &str) {
    let expected = ScriptError::Raised(format!("ERR user_script:1: {message}"));
    assert_eq!(run_with_limits(LIMITS, script), Err(expected), "{script}");
}

fn run_with_argument(script: &str, argument: impl Into<Bytes>) -> Result<Reply, ScriptError> {
    run(&tests::script(script, &[argument.into()]), &timed_budget(LIMITS, TIMEOUT), |_, _| None)
}

#[test]
fn encode_preserves_all_table_values() {
    for (value, expected) in [
        ("{}", "{}"),
        ("nil", "null"),
        ("{cjson.null, false}", "[null,false]"),
        ("{[1] = 'a', [3] = 'c'}", r#"["a",null,"c"]"#),
        ("{[10] = 1}", "[null,null,null,null,null,null,null,null,null,1]"),
        ("{1, 2, 3, 4, 5, [12] = 6}", "[1,2,3,4,5,null,null,null,null,null,null,6]"),
        ("{'a', 'b', owner = 'me'}", r#"{"1":"a","2":"b","owner":"me"}"#),
        ("{[0] = 1}", r#"{"0":1}"#),
        ("{[1.5] = 1}", r#"{"1.5":1}"#),
        ("{[2 ^ 31] = 1}", r#"{"2147483648":1}"#),
        (
            "{0.1, 1 / 3, 99999999999999, 1e14}",
            "[0.1,0.33333333333333,99999999999999,100000000000000]",
        ),
        ("{1e-4, 1e-5, 123456789012345, 1e19}", "[0.0001,1e-05,123456789012345,1e+19]"),
        (r#"'/"\\\0\8\9\10\11\12\13\127'"#, r#""\/\"\\\u0000\b\t\n\u000b\f\r\u007f""#),
    ] {
        assert_eq!(
            eval(&format!("return cjson.encode({value})")),
            Reply::text(expected),
            "{value}"
        );
    }
}

#[test]
fn encode_rejects_unrepresentable_values() {
    for (value, message) in [
        ("{[11] = 1}", "table: excessively sparse array"),
        ("{1, 2, 3, 4, 5, [13] = 6}", "table: excessively sparse array"),
        ("0 / 0", "number: must not be NaN or Inf"),
        ("{[1 / 0] = 1}", "number: must not be NaN or Inf"),
        ("{[true] = 1}", "boolean: table key must be a number or string"),
        ("type", "function: type not supported"),
    ] {
        assert_raises(
            &format!("return cjson.encode({value})"),
            &format!("Cannot serialise {message}"),
        );
    }
    assert_raises("cjson.encode()", "bad argument #1 to 'encode' (expected 1 argument)");
}

#[test]
fn decode_accepts_escapes_and_c_numbers() {
    for (json, expected) in [
        (r#""\ud83d\ude00\u00e9\u0000\/\n""#, "😀é\0/\n"),
        ("+1", "1"),
        ("01", "1"),
        ("1.", "1"),
        ("-.5", "-0.5"),
        (" 1E-2\n", "0.01"),
        ("0x1F", "31"),
        ("0x1.8p1", "3"),
        ("-Infinity", "-inf"),
        ("NaN", "nan"),
    ] {
        let decoded = run_with_argument("return tostring(cjson.decode(ARGV[1]))", json);
        assert_eq!(decoded, Ok(Reply::text(expected)), "{json}");
    }
    assert_eq!(eval("return cjson.decode('[null]')[1] == cjson.null"), Reply::Integer(1));
}

#[test]
fn decode_errors_include_token_and_position() {
    for (json, expected, token, position) in [
        ("", "value", "T_END", 1),
        ("[1,]", "value", "T_ARR_END", 4),
        ("[1 2]", "comma or array end", "T_NUMBER", 4),
        (r#"{"a" 1}"#, "colon", "T_NUMBER", 6),
        (r#"{"a":1,}"#, "object key string", "T_OBJ_END", 8),
        (r#"{"a":1]"#, "comma or object end", "T_ARR_END", 7),
        ("truex", "the end", "invalid token", 5),
        (r#""abc"#, "value", "unexpected end of string", 5),
        (r#""a\x""#, "value", "invalid escape code", 3),
        (r#""\ud83d""#, "value", "invalid unicode escape code", 2),
        ("-", "value", "invalid number", 1),
        (".5", "value", "invalid token", 1),
        ("1e", "the end", "invalid token", 2),
        ("0x", "the end", "invalid token", 2),
    ] {
        let message = format!("Expected {expected} but found {token} at character {position}");
        assert_raises(&format!("cjson.decode([=[{json}]=])"), &message);
    }
    assert_raises("cjson.decode(nil)", "bad argument #1 to 'decode' (string expected, got nil)");
}

#[test]
fn settings_cannot_raise_max_depth() {
    let raise_limits = "cjson.encode_max_depth(1e9) cjson.decode_max_depth(1e9)";
    for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
        let json = format!("{}1{}", open.repeat(1000), close.repeat(1000));
        let round_trip =
            run_with_argument("return cjson.encode(cjson.decode(ARGV[1]))", json.clone());
        assert_eq!(round_trip, Ok(Reply::text(json)));
    }
    assert_raises(
        &format!("{raise_limits} local cycle = {{}} cycle.next = cycle cjson.encode(cycle)"),
        "Cannot serialise, excessive nesting (1001)",
    );
    assert_raises(
        &format!("{raise_limits} cjson.decode(string.rep('[', 100000))"),
        "Found too many nested data structures (1001) at character 1001",
    );
}

#[test]
fn long_arrays_are_decoded() {
    let script = r#"return #cjson.decode('[' .. string.rep('"a",', 20000) .. '{}]')"#;
    assert_eq!(eval(script), Reply::Integer(20_001));
}

#[test]
fn settings_are_per_module() {
    for (setting, value, expected) in [
        ("cjson.encode_sparse_array(true)", "{[1000] = 1}", r#"{"1000":1}"#),
        ("cjson.encode_sparse_array('on', 1, 1)", "{[2] = 1}", r#"{"2":1}"#),
        ("cjson.encode_number_precision(3)", "{math.pi, 1234}", "[3.14,1.23e+03]"),
        ("cjson.new().encode_number_precision(3)", "1234", "1234"),
        ("cjson.encode_invalid_numbers(true)", "{-1 / 0, 0 / 0}", "[-inf,nan]"),
        ("cjson.encode_invalid_numbers('null')", "1 / 0", "null"),
        ("", "{cjson.encode_sparse_array()}", "[false,2,10]"),
    ] {
        let script = format!("{setting} return cjson.encode({value})");
        assert_eq!(eval(&script), Reply::text(expected), "{script}");
    }
    assert_raises(
        "cjson.decode_invalid_numbers(false) cjson.decode('01')",
        "Expected value but found invalid number at character 1",
    );
    assert_raises(
        "cjson.encode_number_precision(0)",
        "bad argument #1 to 'encode_number_precision' (expected integer between 1 and 14)",
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_round_trip(bytes: Vec<u8>) {
        let script = "return (next(cjson.decode(cjson.encode({[ARGV[1]] = 1}))))";
        prop_assert_eq!(run_with_argument(script, bytes.clone()), Ok(Reply::Bulk(bytes.into())));
    }

    #[test]
    fn serde_json_parses_encoded_strings(text: String) {
        let json = run_with_argument("return cjson.encode(ARGV[1])", text.clone());
        let Ok(Reply::Bulk(json)) = json else { panic!("{json:?}") };
        prop_assert_eq!(serde_json::from_slice::<String>(&json)?, text);
    }

    #[test]
    fn numbers_are_rounded_as_in_c(mantissa in -1e6..1e6, exponent in -30..30, digits in 1..=14_usize) {
        let number: f64 = f64::round(mantissa) * 10_f64.powi(exponent);
        let lua = Lua::new();
        let format: Function = lua.load("string.format").eval()?;
        prop_assert_eq!(format_number(number, digits), format.call::<String>((format!("%.{digits}g"), number))?);
    }

    #[test]
    fn decode_never_panics(json in r#"([\[\]{}:,"\\ +.0-9ex-]|\\u|d83d|0x|inf|null|\x00){0,12}"#) {
        let result = run_with_argument("local ok, error = pcall(cjson.decode, ARGV[1]) return ok or type(error) == 'string'", json);
        prop_assert_eq!(result, Ok(Reply::Integer(1)));
    }
}
