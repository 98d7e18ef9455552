use serde_json::{Value, json};
use stator_tool::bucket::Bucket;

use super::*;

/// A bucket document with these overrides.
fn bucket(overrides: Value) -> Bucket {
    let mut document = json!({
        "bucket": "b", "made": true, "n": 3, "r": 2, "w": 2, "dw": 2, "pr": 0, "pw": 0,
        "node_confirms": 2, "quorum": "sloppy", "conflicts": "siblings", "ttl": null,
        "max_siblings": 100
    });
    let overrides = overrides.as_object().expect("an object").clone();
    document.as_object_mut().expect("an object").extend(overrides);
    document.as_object().expect("an object").clone().into()
}

#[test]
fn only_overrides_are_saved_and_read_back() {
    let defaults = bucket(json!({ "made": false }));
    let dir = tempfile::tempdir().expect("a temporary folder");
    assert!(read(dir.path()).expect("none is fine").is_none());
    assert_eq!(defaults.encode(&defaults), "");
    let encoded = bucket(json!({ "bucket": "c" })).encode(&defaults);
    assert_eq!(encoded, "{\n  \"bucket\": \"c\"\n}\n");

    let sessions = bucket(json!({ "conflicts": "lww", "ttl": 1800 }));
    std::fs::write(dir.path().join(PROPERTIES_FILE), sessions.encode(&defaults)).expect("writable");
    let loaded = read(dir.path()).expect("valid").expect("there");
    assert_eq!(loaded.name.as_deref(), Some("b"));
    assert_eq!(Value::Object(loaded.settings), json!({ "conflicts": "lww", "ttl": 1800 }));
}
