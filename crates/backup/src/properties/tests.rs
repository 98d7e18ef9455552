use serde_json::json;

use super::*;

/// A bucket as a node describes it, with these properties of its own.
fn bucket(own: Value) -> BucketDocument {
    let mut document = json!({
        "bucket": "b", "made": true, "n": 3, "r": 2, "w": 2, "dw": 2, "pr": 0, "pw": 0,
        "node_confirms": 2, "quorum": "sloppy", "conflicts": "siblings", "ttl": null,
        "max_siblings": 100
    });
    let own = own.as_object().expect("an object").clone();
    document.as_object_mut().expect("an object").extend(own);
    document.as_object().expect("an object").clone()
}

#[test]
fn only_what_was_chosen_is_kept_and_read_again() {
    let defaults = bucket(json!({ "made": false }));
    let folder = tempfile::tempdir().expect("a temporary folder");
    assert!(read(folder.path()).expect("none is fine").is_none());
    assert_eq!(text(&defaults, &defaults), "");
    let as_usual = text(&bucket(json!({ "bucket": "c" })), &defaults);
    assert_eq!(as_usual, "{\n  \"bucket\": \"c\"\n}\n");

    let sessions = bucket(json!({ "conflicts": "lww", "ttl": 1800 }));
    std::fs::write(folder.path().join(PROPERTIES), text(&sessions, &defaults)).expect("writable");
    let read = read(folder.path()).expect("valid").expect("there");
    assert_eq!(Value::Object(read), json!({ "bucket": "b", "conflicts": "lww", "ttl": 1800 }));
}

/// Without `dw`, a bucket with `w=3` would get `dw=3`.
#[test]
fn quorums_are_kept_together() {
    let defaults = bucket(json!({ "made": false }));
    let chosen = chosen(&bucket(json!({ "w": 3 })), &defaults);
    assert_eq!(chosen.len(), QUORUMS.len());
    assert_eq!((&chosen["w"], &chosen["dw"]), (&json!(3), &json!(2)));
}

#[test]
fn a_refusal_says_that_the_secret_is_missing() {
    let problem = stator_client::Problem {
        status: 401,
        slug: "unauthorized".to_owned(),
        title: String::new(),
        detail: "administration requires a token".to_owned(),
        outcome: stator_client::Outcome::Refused,
        retry_after: None,
    };
    let refused = refused(ClientError::Problem(Box::new(problem)), Path::new("backup"));
    let told = format!("{refused:?}");
    assert!(told.contains("STATOR_SECRET_FILE") && told.contains("backup/.stator-bucket.json"));
}

#[test]
fn a_strong_bucket_is_restored_without_quorums_and_siblings() {
    let legacy = bucket(json!({ "n": 1, "quorum": "strict", "max_siblings": 5, "ttl": 60 }));
    let mut chosen = chosen(&legacy, &bucket(json!({ "conflicts": "lww" })));
    let all = chosen.clone();
    drop_inapplicable(b"carts", &mut chosen);
    assert_eq!(chosen, all);
    drop_inapplicable(b"strong.carts", &mut chosen);
    assert_eq!(Value::Object(chosen), json!({ "ttl": 60 }));
}
