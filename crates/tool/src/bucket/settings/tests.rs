use serde_json::json;

use super::*;

/// A bucket document with these overrides.
fn bucket(overrides: Value) -> BucketDocument {
    let mut document = json!({
        "bucket": "b", "made": true, "n": 3, "r": 2, "w": 2, "dw": 2, "pr": 0, "pw": 0,
        "node_confirms": 2, "quorum": "sloppy", "conflicts": "siblings", "ttl": null,
        "max_siblings": 100
    });
    let overrides = overrides.as_object().expect("an object").clone();
    document.as_object_mut().expect("an object").extend(overrides);
    document.as_object().expect("an object").clone()
}

/// If `dw` weren't saved too, a bucket with `w=3` would be restored with `dw=3`.
#[test]
fn quorums_are_kept_together() {
    let defaults = bucket(json!({ "made": false }));
    let overrides = overrides(&bucket(json!({ "w": 3 })), &defaults);
    assert_eq!(overrides.len(), QUORUM_FIELDS.len());
    assert_eq!((&overrides["w"], &overrides["dw"]), (&json!(3), &json!(2)));
}

#[test]
fn strong_bucket_drops_quorum_and_sibling_settings() {
    let legacy = bucket(json!({ "n": 1, "quorum": "strict", "max_siblings": 5, "ttl": 60 }));
    let mut overrides = overrides(&legacy, &bucket(json!({ "conflicts": "lww" })));
    let original = overrides.clone();
    drop_inapplicable(b"carts", &mut overrides);
    assert_eq!(overrides, original);
    drop_inapplicable(b"strong.carts", &mut overrides);
    assert_eq!(Value::Object(overrides), json!({ "ttl": 60 }));
}

#[test]
fn scaled_quorums_still_overlap() {
    for (n, new_n) in (1..=9).flat_map(|n| (1..=9).map(move |new_n| (n, new_n))) {
        for r in 1..=n {
            let mut settings = bucket(json!({ "n": n, "r": r, "w": n + 1 - r }));
            scale_quorums(&mut settings, new_n);
            let [n, r, w] = ["n", "r", "w"].map(|name| settings[name].as_u64().expect("a count"));
            assert!(n == new_n && r + w > n && r.max(w) <= n, "{settings:?}");
        }
    }
}

#[test]
fn copy_keeps_quorums_that_still_fit() {
    let settings = |value: Value| value.as_object().cloned().expect("an object");
    let source = settings(json!({"n": 2, "r": 1, "w": "all", "dw": 2, "pw": 2}));
    for (changes, expected) in [
        (json!({"n": 3}), json!({"n": 3, "r": 1, "w": "all", "pw": 2})),
        (json!({"w": 1}), json!({"n": 2, "r": 1, "w": 1, "pw": 1})),
    ] {
        assert_eq!(inherit(source.clone(), &settings(changes)), settings(expected));
    }
}
