use super::*;

#[test]
fn parses_numbers_strings_and_none() {
    assert_eq!(parse_value("r", "3"), Value::from(3));
    assert_eq!(parse_value("r", "Quorum"), Value::from("quorum"));
    assert_eq!(parse_value("ttl", "none"), Value::Null);
    assert_eq!(parse_value("r", "-1"), Value::from("-1"));
}

#[test]
fn ttl_accepts_duration_syntax() {
    assert_eq!(parse_value("ttl", "1h"), Value::from(3600));
    assert_eq!(parse_value("ttl", "90"), Value::from(90));
    // Invalid values are passed through, so that the server reports the error.
    assert_eq!(parse_value("ttl", "500ms"), Value::from("500ms"));
    assert_eq!(parse_value("ttl", "soon"), Value::from("soon"));
}

#[test]
fn rejects_property_as_bucket_name() {
    let error = check_bucket_name("r=2").expect_err("the bucket is missing").to_string();
    assert!(error.contains("r=2 is a property"), "{error}");
    for bucket in ["r", "carts", "a=b"] {
        assert!(check_bucket_name(bucket).is_ok(), "{bucket}");
    }
}

#[test]
fn strong_bucket_shows_effective_properties() {
    let properties = |bucket: &str| {
        let document =
            serde_json::json!({"bucket": bucket, "r": 2, "conflicts": "lww", "quorum": "sloppy"});
        let document: BucketDocument = serde_json::from_value(document).expect("an object");
        ["r", "conflicts", "quorum"].map(|name| property(&document, name))
    };
    assert_eq!(properties("strong.locks"), ["majority", "none", "majority"]);
    assert_eq!(properties("carts"), ["2", "lww", "sloppy"]);
}
