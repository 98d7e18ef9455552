use super::*;

fn make_value(call: u64, len: usize) -> Value {
    match payload(CallId(call), len) {
        NewValue::Value(value) => value,
        other => unreachable!("a payload is a value, not {other:?}"),
    }
}

#[test]
fn payload_of_any_length_identifies_its_call() {
    for len in [0, 1, 7, 8, 9, 1000] {
        let value = make_value(77, len);
        assert_eq!(value.bytes.len(), len);
        assert_eq!(verify_payload(&value), Ok(CallId(77)));
    }
}

#[test]
fn truncated_and_mixed_values_are_detected() {
    let mut truncated = make_value(5, 100);
    truncated.bytes.truncate(99);
    assert!(verify_payload(&truncated).is_err());
    let mut mixed = make_value(5, 16);
    mixed.bytes = make_value(6, 16).bytes;
    assert!(verify_payload(&mixed).is_err());
    let mut swapped = make_value(5, 16);
    swapped.metadata = make_value(6, 17).metadata;
    assert!(verify_payload(&swapped).is_err());
}
