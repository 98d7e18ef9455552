use serde_json::json;
use stator_core::bucket::FixedProperties;

use super::*;

/// The properties of a new bucket with three replicas after these changes.
fn changed(document: &Value) -> Result<Document, Problem> {
    let changes = Changes::parse(document.as_object().expect("an object"))?;
    let name = BucketName::new("b".into()).expect("a name");
    let defaults = BucketProperties::defaults(&name, 3);
    let fixed = FixedProperties {
        n: changes.n.unwrap_or(defaults.fixed.n),
        conflicts: changes.conflicts.unwrap_or(defaults.fixed.conflicts),
    };
    let mutable = changes.applied(&defaults, None)?;
    let limits = changes.limited(Limits::default()).unwrap_or_default();
    Ok(super::document(
        &name,
        &BucketProperties { fixed, mutable },
        (limits, &Lifecycles::default()),
        true,
    ))
}

#[test]
fn values_may_be_written_as_people_write_them() {
    for ttl in [json!("1h"), json!("3600"), json!(3600), json!("60 min")] {
        assert_eq!(changed(&json!({ "ttl": ttl })).expect("a time").ttl, Some(3600), "{ttl}");
    }
    let given = json!({ "conflicts": "LWW", "quorum": "Strict", "n": "2", "w": "ALL", "r": "1" });
    let told = changed(&given).expect("all can be meant");
    assert_eq!((told.conflicts, told.quorum, told.n), ("lww", "strict", 2));
    assert!(matches!(told.w, Some(LevelDocument::Word(word)) if word == "all"));
    for ttl in [json!("soon"), json!("500ms"), json!(0), json!("0"), json!(-1), json!(1.5)] {
        let problem = changed(&json!({ "ttl": ttl })).expect_err("no time to live");
        assert!(problem.detail().contains("whole seconds"), "{}", problem.detail());
    }
}

#[test]
fn limits_have_units_and_can_be_lifted() {
    let document =
        json!({ "max_bytes": "10 GiB", "max_object_bytes": 4096, "requests_per_second": "50" });
    let told = changed(&document).expect("all can be meant");
    assert_eq!((told.max_bytes, told.max_object_bytes), (Some(10 << 30), Some(4096)));
    assert_eq!(told.requests_per_second, Some(50));
    let current = Limits { requests: Some(50), object_bytes: Some(1), stored_bytes: Some(2) };
    let lifted = json!({ "max_bytes": null });
    let changes = Changes::parse(lifted.as_object().expect("an object")).expect("it can be meant");
    assert_eq!(changes.limited(current), Some(Limits { stored_bytes: None, ..current }));
    assert_eq!(Changes::default().limited(current), None);
    for most in [json!(0), json!("much"), json!(-1), json!(1.5)] {
        let problem = changed(&json!({ "max_bytes": most })).expect_err("no size");
        assert!(problem.detail().contains("max_bytes=none"), "{}", problem.detail());
    }
}

#[test]
fn a_misspelt_property_is_answered_with_the_one_that_was_meant() {
    let problem = changed(&json!({ "max_sibling": 5 })).expect_err("unknown");
    assert!(problem.detail().contains("did you mean max_siblings?"), "{}", problem.detail());
}
