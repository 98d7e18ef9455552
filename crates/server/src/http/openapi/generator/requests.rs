//! Explicit schemas for request bodies that are parsed field by field and have no type to derive from.
//!
//! A test validates the bodies that a real node accepts against these schemas.

use serde_json::{Value, json};
use utoipa::openapi::{RefOr, Schema};

pub(super) fn schemas() -> impl Iterator<Item = (String, RefOr<Schema>)> {
    let schemas = [
        ("BackupChanges", backup_changes()),
        ("BucketChanges", bucket_changes()),
        ("CommitRequest", commit()),
        ("RecoverRequest", recover()),
        ("RescueRequest", rescue()),
        ("RingChange", ring_change()),
        ("StageRequest", stage()),
        ("Tally", tally()),
        ("TypedUpdate", typed_update()),
    ];
    schemas.into_iter().map(|(name, schema)| {
        (name.to_owned(), serde_json::from_value(schema).expect("a valid schema"))
    })
}

fn object(required: &[&str], properties: Value) -> Value {
    json!({ "type": "object", "required": required, "properties": properties })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn property(kind: impl Into<Value>, description: &str) -> Value {
    json!({ "type": kind.into(), "description": description })
}

fn strings(description: &str) -> Value {
    json!({ "type": "array", "items": { "type": "string" }, "description": description })
}

fn typed_update() -> Value {
    let values = [
        property("number", "A counter."),
        property("boolean", "A flag."),
        property("string", "A register."),
        strings("A set."),
        property("object", "A map, or another type as a get returns it."),
    ];
    let properties = json!({
        "add": property("number", "Adds to a counter."),
        "tally": reference("Tally"),
        "insert": strings("Members to insert into a set."),
        "remove": strings("Members to remove from a set."),
        "fields": property(
            "object",
            "Fields of a map. An object is an update of the field, null removes it, and any other value sets it.",
        ),
        "scores": property(
            "object",
            "Members of a sorted set. A number sets the score, `{\"add\": N}` adds to it, and null removes the member.",
        ),
        "set": { "oneOf": values, "description": "Replaces the value and its expiry." },
        "min": property("integer", "Lowers a minimum."),
        "max": property("integer", "Raises a maximum."),
        "observe": strings("Items for a distinct counter."),
    });
    let mut update = object(&[], properties);
    update["description"] = "Exactly one operation, or `insert` together with `remove`.".into();
    update
}

fn tally() -> Value {
    let properties = json!({
        "writer": property("string", "A name that no other writer of this counter uses."),
        "sequence": property("integer", "Rises with each new total."),
        "total": property("number", "The sum of all increments of this writer."),
        "since": property("integer", "When the writer began, in milliseconds since 1970."),
    });
    object(&["writer", "sequence", "total", "since"], properties)
}

fn bucket_changes() -> Value {
    let amount = |description| property(["integer", "string", "null"].as_slice(), description);
    let keyword = |description| property(["string", "null"].as_slice(), description);
    let mut properties = json!({
        "n": property("integer", "The number of replicas."),
        "quorum": keyword("`sloppy` or `strict`."),
        "conflicts": keyword("`siblings` or `lww`."),
        "ttl": amount("The default time to live: seconds, or a text such as `1h`."),
        "max_siblings": amount("The most siblings that an object may have."),
        "requests_per_second": amount("The most requests that each node accepts in a second."),
        "max_object_bytes": amount("The largest value: bytes, or a text such as `1MiB`."),
        "max_bytes": amount("The size above which no more values are accepted."),
    });
    for name in ["r", "w", "dw", "pr", "pw", "node_confirms"] {
        properties[name] = amount("A number of replicas, `one`, `quorum` or `all`.");
    }
    properties["region_confirms"] = amount("A number of regions, `one`, `quorum` or `all`.");
    object(&[], properties)
}

fn ring_change() -> Value {
    let kinds = [
        "join",
        "leave",
        "remove-dead",
        "replace",
        "weight",
        "zone",
        "replicas",
        "rebalance",
        "rename-region",
    ];
    let properties = json!({
        "kind": { "type": "string", "enum": kinds },
        "node": property("string", "The node's name or id, for all kinds except `replicas`, `rebalance` and `rename-region`."),
        "replicas": property("integer", "For `replicas`: the new number, from 1 to 16."),
        "with": property("string", "For `replace`: the new node."),
        "weight": property("integer", "For `weight` and `join`."),
        "zone": property("string", "For `zone` and `join`."),
        "region": property("string", "For `rename-region`: the new name."),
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
        "version": property("integer", "The plan's version."),
        "ignore_space": { "type": "boolean" },
            "digest": property("string", "The plan's digest."),
        "give_up": strings("The nodes whose data may be lost."),
    });
    object(&["version"], properties)
}

fn recover() -> Value {
    let give_up = strings("The nodes whose data may be lost.");
    object(&["force"], json!({ "force": { "type": "boolean" }, "give_up": give_up }))
}

fn rescue() -> Value {
    let properties = json!({
        "name": strings("The two parts of the row's stored name, in base64."),
        "state": property("string", "The encoded state, in base64."),
        "round": property("integer", "The collection round of the row's partition on that node."),
        "with_doubtful": property("boolean", "Merges the row even if it may have been deleted."),
        "source": property("string", "That node's relation to the cluster: `member`, `diverged` or `foreign`."),
        "removals": property("integer", "How many other members that node's ring had removed, if all ran 0.3.0 or later."),
        "fence": property("integer", "A strong key's highest fencing token."),
        "cluster_round": property("integer", "For a strong key, the highest collection round of its present owners."),
        "head_expires_at": property("integer", "For a member, when its set or map expires, in Unix milliseconds."),
        "is_empty": property("boolean", "Whether this is the head of a set or map of which that node has no member."),
        "is_replaced": property("boolean", "For a removed member, whether its set or map was deleted and given other members."),
        "has_ignored_removal": property("boolean", "For the head of a set or map, whether the cluster still has a member that the node had removed."),
        "is_orphaned": property("boolean", "Whether the cluster may have had no copy of the row, which makes it doubtful."),
        "check_delete": property("boolean", "Merges nothing, and only checks whether the outcome would be `delete-ignored`."),
    });
    object(&["name", "state", "round"], properties)
}

fn backup_changes() -> Value {
    let properties = json!({
        "users": property("string", "The users and the limits of buckets, as a node encodes them."),
        "versions_above": property("integer", "Strong keys get versions above this one."),
    });
    object(&[], properties)
}
