use serde_json::json;
use stator_core::bucket::FixedProperties;
use stator_core::lifecycle::Lifecycles;
use stator_core::object::BucketName;
use stator_status::bucket::{Document, LevelDocument};

use super::*;

/// Applies the changes in `document` to a new bucket with three replicas, and returns its properties.
fn apply_changes(document: &Value) -> Result<Document, Problem> {
    let changes = PropertyChanges::parse(document.as_object().expect("an object"))?;
    let name = BucketName::new("b".into()).expect("a name");
    let defaults = BucketProperties::defaults(&name, 3);
    let fixed = FixedProperties {
        n: changes.n.unwrap_or(defaults.fixed.n),
        conflicts: changes.conflicts.unwrap_or(defaults.fixed.conflicts),
    };
    let mutable = changes.apply(&defaults, None)?;
    let limits = changes.apply_limits(Limits::default());
    Ok(stator_status::bucket::document(
        &name,
        &BucketProperties { fixed, mutable },
        limits,
        &Lifecycles::default(),
        true,
    ))
}

#[test]
fn accepts_human_readable_values() {
    for ttl in [json!("1h"), json!("3600"), json!(3600), json!("60 min")] {
        assert_eq!(apply_changes(&json!({ "ttl": ttl })).expect("a time").ttl, Some(3600), "{ttl}");
    }
    let input = json!({ "conflicts": "LWW", "quorum": "Strict", "n": "2", "w": "ALL", "r": "1" });
    let properties = apply_changes(&input).expect("valid properties");
    assert_eq!((properties.conflicts, properties.quorum, properties.n), ("lww", "strict", 2));
    assert!(matches!(properties.w, Some(LevelDocument::Word(word)) if word == "all"));
    for ttl in [json!("soon"), json!("500ms"), json!(0), json!("0"), json!(-1), json!(1.5)] {
        let problem = apply_changes(&json!({ "ttl": ttl })).expect_err("no time to live");
        assert!(problem.detail().contains("whole seconds"), "{}", problem.detail());
    }
}

#[test]
fn limits_have_units_and_can_be_lifted() {
    let document =
        json!({ "max_bytes": "10 GiB", "max_object_bytes": 4096, "requests_per_second": "50" });
    let properties = apply_changes(&document).expect("valid limits");
    assert_eq!((properties.max_bytes, properties.max_object_bytes), (Some(10 << 30), Some(4096)));
    assert_eq!(properties.requests_per_second, Some(50));
    let current = Limits { requests: Some(50), object_bytes: Some(1), stored_bytes: Some(2) };
    let lifted = json!({ "max_bytes": null });
    let changes =
        PropertyChanges::parse(lifted.as_object().expect("an object")).expect("valid change");
    assert_eq!(changes.apply_limits(current), Limits { stored_bytes: None, ..current });
    assert_eq!(PropertyChanges::default().apply_limits(current), current);
    for max_bytes in [json!(0), json!("much"), json!(-1), json!(1.5)] {
        let problem = apply_changes(&json!({ "max_bytes": max_bytes })).expect_err("no size");
        assert!(problem.detail().contains("max_bytes=none"), "{}", problem.detail());
    }
}

#[test]
fn misspelt_property_gets_suggestion() {
    let problem = apply_changes(&json!({ "max_sibling": 5 })).expect_err("unknown");
    assert!(problem.detail().contains("did you mean max_siblings?"), "{}", problem.detail());
}
