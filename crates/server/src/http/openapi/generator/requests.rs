//! The schemas of request bodies that are parsed member by member, and so have no type to derive one from.
//!
//! A test checks the bodies that a real node accepts against them.

use serde_json::{Value, json};
use utoipa::openapi::{RefOr, Schema};

pub(super) fn schemas() -> impl Iterator<Item = (String, RefOr<Schema>)> {
    let all = [
        ("BackupChanges", backup_changes()),
        ("BucketChanges", bucket_changes()),
        ("CommitRequest", commit()),
        ("RecoverRequest", object(&["force"], json!({ "force": { "type": "boolean" } }))),
        ("RescueRequest", rescue()),
        ("RingChange", ring_change()),
        ("StageRequest", stage()),
        ("Tally", tally()),
        ("TypedUpdate", typed_update()),
    ];
    all.into_iter().map(|(name, schema)| {
        (name.to_owned(), serde_json::from_value(schema).expect("a valid schema"))
    })
}

fn object(required: &[&str], properties: Value) -> Value {
    json!({ "type": "object", "required": required, "properties": properties })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn described(kind: impl Into<Value>, description: &str) -> Value {
    json!({ "type": kind.into(), "description": description })
}

fn strings(description: &str) -> Value {
    json!({ "type": "array", "items": { "type": "string" }, "description": description })
}

fn typed_update() -> Value {
    let values = [
        described("number", "A counter."),
        described("boolean", "A flag."),
        described("string", "A register."),
        strings("A set."),
        described("object", "A map, or another type as a get returns it."),
    ];
    let properties = json!({
        "add": described("number", "Adds to a counter."),
        "tally": reference("Tally"),
        "insert": strings("Members to insert into a set."),
        "remove": strings("Members to remove from a set."),
        "fields": described(
            "object",
            "Fields of a map. An object is an update of the field, null removes it, and any other value sets it.",
        ),
        "scores": described(
            "object",
            "Members of a sorted set. A number sets the score, `{\"add\": N}` adds to it, and null removes the member.",
        ),
        "set": { "oneOf": values, "description": "Replaces the value and its expiry." },
        "min": described("integer", "Lowers a minimum."),
        "max": described("integer", "Raises a maximum."),
        "observe": strings("Items for a distinct counter."),
    });
    let mut update = object(&[], properties);
    update["description"] = "Exactly one operation, or `insert` together with `remove`.".into();
    update
}

fn tally() -> Value {
    let properties = json!({
        "writer": described("string", "A name that no other writer of this counter uses."),
        "sequence": described("integer", "Rises with each new total."),
        "total": described("number", "The sum of all increments of this writer."),
        "since": described("integer", "When the writer began, in milliseconds since 1970."),
    });
    object(&["writer", "sequence", "total", "since"], properties)
}

fn bucket_changes() -> Value {
    let amount = |description| described(["integer", "string", "null"].as_slice(), description);
    let word = |description| described(["string", "null"].as_slice(), description);
    let mut properties = json!({
        "n": described("integer", "The number of replicas."),
        "quorum": word("`sloppy` or `strict`."),
        "conflicts": word("`siblings` or `lww`."),
        "ttl": amount("The default time to live: seconds, or a text such as `1h`."),
        "max_siblings": amount("The most siblings that an object may have."),
        "requests_per_second": amount("The most requests that each node accepts in a second."),
        "max_object_bytes": amount("The largest value: bytes, or a text such as `1MiB`."),
        "max_bytes": amount("The size above which no more values are accepted."),
    });
    for name in ["r", "w", "dw", "pr", "pw", "node_confirms"] {
        properties[name] = amount("A number of replicas, `one`, `quorum` or `all`.");
    }
    object(&[], properties)
}

fn ring_change() -> Value {
    let kinds =
        ["join", "leave", "remove-dead", "replace", "weight", "zone", "replicas", "rebalance"];
    let properties = json!({
        "kind": { "type": "string", "enum": kinds },
        "node": described("string", "The node's name or id, for all kinds except `replicas` and `rebalance`."),
        "replicas": described("integer", "For `replicas`: the new number, from 1 to 16."),
        "with": described("string", "For `replace`: the new node."),
        "weight": described("integer", "For `weight` and `join`."),
        "zone": described("string", "For `zone` and `join`."),
        "give_up": strings("For `remove-dead`: the nodes whose data may be lost."),
    });
    object(&["kind"], properties)
}

fn stage() -> Value {
    let changes = json!({ "changes": { "type": "array", "items": reference("RingChange") } });
    json!({ "oneOf": [reference("RingChange"), object(&["changes"], changes)] })
}

fn commit() -> Value {
    let properties = json!({
        "version": described("integer", "The plan's version."),
        "digest": described("string", "The plan's digest."),
        "give_up": strings("The nodes whose data may be lost."),
    });
    object(&["version"], properties)
}

fn rescue() -> Value {
    let properties = json!({
        "name": strings("The two parts of the row's stored name, in base64."),
        "state": described("string", "The encoded state, in base64."),
        "round": described("integer", "The collection round of the row's partition on that node."),
        "with_doubtful": described("boolean", "Merges the row even if it may have been deleted."),
    });
    object(&["name", "state", "round"], properties)
}

fn backup_changes() -> Value {
    let properties = json!({
        "users": described("string", "The users and the limits of buckets, as a node encodes them."),
        "versions_above": described("integer", "Strong keys get versions above this one."),
    });
    object(&[], properties)
}
