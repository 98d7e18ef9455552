use super::*;

#[test]
fn other_spelling_is_no_loss() {
    for (stored, rewritten) in [
        (r#" {"b": [2, 1], "a": true} "#, r#"{"a":true,"b":[1,2],"new":7}"#),
        ("[100, -0.50, 12e-1, 1E+2]", "[100.0,-0.5,1.2,100]"),
        (r#"{"a":null,"b":[],"c":{},"d":0.0,"e":"","f":false}"#, "{}"),
        (r#""2030-01-31T12:00:00.000Z""#, r#""2030-01-31T12:00:00Z""#),
    ] {
        assert_eq!(check(stored.as_bytes(), rewritten.as_bytes()), Ok(()), "{stored}");
    }
}

#[test]
fn dropped_field_digit_or_element_is_named() {
    for (stored, rewritten, path) in [
        (r#"{"a":[{"b":1,"c":"x"}]}"#, r#"{"a":[{"b":1}]}"#, "/a/c"),
        (r#"{"a":0.12345678901234567890123}"#, r#"{"a":0.12345678901234568}"#, "/a"),
        (r#"{"a":["tea","tea"]}"#, r#"{"a":["tea"]}"#, "/a"),
        ("1e-400", "0.0", "/"),
        ("-1", "1", "/"),
        ("10", "1", "/"),
    ] {
        let expected = format!("{path} would be dropped or changed");
        assert_eq!(check(stored.as_bytes(), rewritten.as_bytes()), Err(expected));
    }
}

#[test]
fn deep_nesting_is_refused() {
    let stored = "[".repeat(10_000) + &"]".repeat(10_000);
    assert!(check(stored.as_bytes(), b"[]").is_err());
}
