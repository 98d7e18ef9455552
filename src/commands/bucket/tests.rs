use super::*;

#[test]
fn numbers_are_numbers_and_words_are_words() {
    assert_eq!(value("r", "3"), Value::from(3));
    assert_eq!(value("r", "Quorum"), Value::from("quorum"));
    assert_eq!(value("ttl", "none"), Value::Null);
    assert_eq!(value("r", "-1"), Value::from("-1"));
}

#[test]
fn a_time_to_live_is_written_as_that_of_one_object() {
    assert_eq!(value("ttl", "1h"), Value::from(3600));
    assert_eq!(value("ttl", "90"), Value::from(90));
    // The server explains what is wrong with these.
    assert_eq!(value("ttl", "500ms"), Value::from("500ms"));
    assert_eq!(value("ttl", "soon"), Value::from("soon"));
}

#[test]
fn a_property_is_not_taken_for_the_bucket() {
    let refused = is_a_name("r=2").expect_err("the bucket is missing").to_string();
    assert!(refused.contains("r=2 is a property"), "{refused}");
    for bucket in ["r", "carts", "a=b"] {
        assert!(is_a_name(bucket).is_ok(), "{bucket}");
    }
}

#[test]
fn a_strong_bucket_is_shown_with_its_real_guarantees() {
    let shown = |bucket: &str| {
        let document =
            serde_json::json!({"bucket": bucket, "r": 2, "conflicts": "lww", "quorum": "sloppy"});
        let document: BucketDocument = serde_json::from_value(document).expect("an object");
        ["r", "conflicts", "quorum"].map(|name| property(&document, name))
    };
    assert_eq!(shown("strong.locks"), ["majority", "none", "majority"]);
    assert_eq!(shown("carts"), ["2", "lww", "sloppy"]);
}
