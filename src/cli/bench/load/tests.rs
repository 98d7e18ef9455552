use super::*;

#[test]
fn an_exponent_is_a_number_that_means_something() {
    assert_eq!(exponent("0.99"), Ok(0.99));
    for text in ["-1", "nan", "11", "x"] {
        assert!(exponent(text).is_err(), "{text}");
    }
}
