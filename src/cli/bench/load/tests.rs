use super::*;

#[test]
fn exponent_must_be_in_range() {
    assert_eq!(parse_exponent("0.99"), Ok(0.99));
    for text in ["-1", "nan", "11", "x"] {
        assert!(parse_exponent(text).is_err(), "{text}");
    }
}
