//! The forms that change data write only what the user has changed, and ask before they delete.

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::{Value, json};

use super::Console;
use super::browser::Browser;
use crate::harness::{Node, Redis, Request, Response, assert_success, wait_until};

const PUT: &str = "button[value=put]";
const DELETE: &str = "button[value=delete]";
const CONFIRM: &str = "#question button";
const JSON: &str = "application/json";

/// The scenarios share a browser and a node, but no keys. A failure doesn't stop the others.
#[test]
fn forms_change_only_what_was_edited_and_seen() {
    let Some(browser) = Browser::start() else { return };
    let (_dir, node) = Node::standalone(&["--partitions", "8"]);
    let console = Console { browser, host: node.http.clone() };
    let mut fixture = Fixture { console, redis: Redis::connect(&node.resp), node };
    let scenarios: [fn(&mut Fixture); _] = [
        new_content_type_keeps_bytes,
        replacing_binary_value_asks_first,
        collection_edit_keeps_other_changes,
        edit_of_changed_field_is_refused,
        edit_keeps_expiry_and_missing_content_type,
        merge_keeps_metadata_expiry_and_numbers,
        merge_of_json_objects_must_be_json,
        keeping_sibling_asks_first,
        prefix_delete_shows_prefix_and_count,
        drop_shows_size,
        large_set_is_edited_in_part_and_deleted_after_question,
        form_names_its_key,
        unseen_write_is_not_replaced,
        questions_work_without_javascript,
    ];
    let has_failed = |scenario: &fn(&mut Fixture)| {
        catch_unwind(AssertUnwindSafe(|| scenario(&mut fixture))).is_err()
    };
    let failures = scenarios.into_iter().filter(has_failed).count();
    assert_eq!(failures, 0, "scenarios have failed, see above");
}

struct Fixture {
    console: Console,
    redis: Redis,
    node: Node,
}

impl Fixture {
    fn browser(&mut self) -> &mut Browser {
        &mut self.console.browser
    }

    /// Stores a value without a context. `name` is the bucket and the key, with a slash between them.
    fn put(&self, name: &str, value: impl Into<Vec<u8>>, headers: &[(&str, &str)]) {
        let request = Request::put(format!("/v1/kv/{name}"), value);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        assert_eq!(self.node.send(&request).status, 204);
    }

    fn get(&self, name: &str) -> Response {
        self.node.send(&Request::get(format!("/v1/kv/{name}")))
    }

    fn edit(&mut self, name: &str) {
        let (bucket, key) = name.split_once('/').expect("a bucket and a key");
        self.console.open(&format!("/key?bucket={bucket}&key={key}&edit=yes"));
    }

    /// Replaces part of the text field's content, and presses Put.
    fn replace_and_put(&mut self, from: &str, to: &str) {
        let text = self.browser().value("#value");
        assert!(text.contains(from), "{text}");
        self.browser().fill("#value", &text.replacen(from, to, 1));
        self.browser().click(PUT);
    }

    #[track_caller]
    fn assert_shows(&mut self, selector: &str, expected: &str) {
        let text = self.browser().text(selector);
        assert!(text.contains(expected), "{expected} is not in: {text}");
    }
}

fn new_content_type_keeps_bytes(fixture: &mut Fixture) {
    let large_json = json!(vec!["0123456789"; 10_000]).to_string();
    for (index, bytes) in
        [&b"\x00\xff\x89PNG"[..], b"a\r\nb\r\n", large_json.as_bytes()].iter().enumerate()
    {
        let name = format!("files/{index}");
        fixture.put(&name, *bytes, &[("Content-Type", "text/wrong"), ("Stator-Meta-Owner", "ann")]);
        fixture.edit(&name);
        fixture.browser().fill("#content_type", "text/right");
        fixture.browser().click(PUT);
        fixture.assert_shows("main", "Acknowledged");
        let stored = fixture.get(&name);
        assert!(stored.body == *bytes, "{name} has {} bytes", stored.body.len());
        assert_eq!(stored.header("content-type").as_deref(), Some("text/right"));
        assert_eq!(stored.header("stator-meta-owner").as_deref(), Some("ann"));
    }
}

fn replacing_binary_value_asks_first(fixture: &mut Fixture) {
    fixture.put("files/logo", vec![0xff; 2048], &[]);
    fixture.edit("files/logo");
    fixture.console.check_layout("binary");
    fixture.browser().fill("#value", "\none\ntwo");
    fixture.browser().click(PUT);
    assert_eq!(fixture.get("files/logo").body.len(), 2048);
    fixture.assert_shows("#question", "2.0 KiB");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.get("files/logo").body, b"\none\ntwo");
}

fn collection_edit_keeps_other_changes(fixture: &mut Fixture) {
    for (database, bucket) in [(16, "strong.redis.0"), (0, "redis.0")] {
        let mut scenario = |setup: &[&str], meanwhile: &[&str], [from, to]: [&str; 2]| -> Value {
            let key = setup[0].split(' ').nth(1).expect("a key");
            let run = |redis: &mut Redis, lines: &[&str]| {
                for line in lines {
                    assert!(!redis.command(line).starts_with('-'), "{line}");
                }
            };
            run(&mut fixture.redis, &[&format!("SELECT {database}")]);
            run(&mut fixture.redis, setup);
            fixture.edit(&format!("{bucket}/{key}"));
            run(&mut fixture.redis, meanwhile);
            fixture.replace_and_put(from, to);
            fixture.assert_shows("main", "Acknowledged");
            fixture.get(&format!("{bucket}/{key}")).json()
        };
        let hash = scenario(
            &["HSET user city Oslo email old", "HINCRBY user visits 5", "EXPIRE user 5000"],
            &["HSET user email new", "HINCRBY user visits 2"],
            ["Oslo", "Rome"],
        );
        assert_eq!(hash, json!({ "city": "Rome", "email": "new", "visits": 7 }));
        let scores = scenario(&["ZADD top 1 ann 2 bob"], &["ZINCRBY top 10 bob"], [":1", ":5"]);
        assert_eq!(scores, json!({ "$scores": { "ann": 5, "bob": 12 } }));
        let set =
            scenario(&["SADD tags a b c"], &["SREM tags b", "SADD tags d"], ["\"a\"", "\"e\""]);
        assert_eq!(set, json!(["c", "d", "e"]));
        assert!(fixture.get(&format!("{bucket}/user")).header("stator-expires").is_some());
    }
}

fn edit_of_changed_field_is_refused(fixture: &mut Fixture) {
    fixture.redis.command("HSET profile city Oslo");
    fixture.edit("redis.0/profile");
    fixture.redis.command("HSET profile city Paris");
    fixture.replace_and_put("Oslo", "Rome");
    assert_eq!(fixture.redis.command("HGET profile city"), "Paris");
    fixture.console.assert_refused("in: city");
    fixture.replace_and_put("Paris", "Rome");
    assert_eq!(fixture.redis.command("HGET profile city"), "Rome");
}

fn edit_keeps_expiry_and_missing_content_type(fixture: &mut Fixture) {
    assert_success(&fixture.node.cli(&["bucket", "set", "sessions", "ttl=1h"]));
    fixture.put("sessions/permanent", "old", &[("Stator-Expires", "never")]);
    fixture.edit("sessions/permanent");
    fixture.replace_and_put("old", "new");
    let stored = fixture.get("sessions/permanent");
    assert_eq!((&stored.body[..], stored.header("stator-expires")), (&b"new"[..], None));
    assert_eq!(stored.header("content-type").as_deref(), Some("application/octet-stream"));

    // A renewal after the page was opened stays too.
    fixture.put("sessions/renewed", "old", &[]);
    fixture.edit("sessions/renewed");
    let renewal = Request::new("POST", "/v1/kv/sessions/renewed?renew=2100-01-01T00:00:00Z");
    assert_eq!(fixture.node.send(&renewal).status, 204);
    fixture.replace_and_put("old", "new");
    let stored = fixture.get("sessions/renewed");
    assert_eq!(stored.body, b"new");
    assert!(stored.header("stator-expires").is_some_and(|at| at.starts_with("2100")));

    let counter = Request::new("POST", "/v1/kv/sessions/count?add=5");
    assert_eq!(fixture.node.send(&counter.header("Stator-Expires", "never")).status, 200);
    fixture.edit("sessions/count");
    fixture.replace_and_put("5", "8");
    let stored = fixture.get("sessions/count");
    assert_eq!((stored.json(), stored.header("stator-expires")), (json!(8), None));

    fixture.edit("sessions/new");
    fixture.replace_and_put("", "first");
    assert!(fixture.get("sessions/new").header("stator-expires").is_some(), "the bucket's ttl");
}

fn merge_keeps_metadata_expiry_and_numbers(fixture: &mut Fixture) {
    let expiry = "2100-01-01T00:00:00.000Z";
    let headers =
        [("Content-Type", JSON), ("Stator-Meta-Owner", "ann"), ("Stator-Expires", expiry)];
    fixture.put("lists/ann", "[12345678901234567890123]", &headers);
    fixture.put("lists/ann", "[19.90]", &headers);
    fixture.edit("lists/ann");
    fixture.browser().click(PUT);
    let stored = fixture.get("lists/ann");
    assert_eq!(String::from_utf8_lossy(&stored.body), "[12345678901234567890123,19.90]");
    for (name, value) in headers {
        assert_eq!(stored.header(&name.to_lowercase()).as_deref(), Some(value));
    }
}

fn merge_of_json_objects_must_be_json(fixture: &mut Fixture) {
    fixture.put("lists/bob", r#"{"a":1}"#, &[]);
    fixture.put("lists/bob", r#"{"b":2}"#, &[]);
    fixture.edit("lists/bob");
    fixture.browser().click(PUT);
    assert_eq!(fixture.get("lists/bob").status, 300);
    fixture.console.assert_refused("not JSON");
    fixture.replace_and_put("}\n{", ",");
    assert_eq!(fixture.get("lists/bob").json(), json!({ "a": 1, "b": 2 }));
}

fn keeping_sibling_asks_first(fixture: &mut Fixture) {
    fixture.put("lists/eve", &b"\xff\x00"[..], &[]);
    fixture.put("lists/eve", "second", &[]);
    fixture.edit("lists/eve");
    fixture.browser().click(PUT);
    fixture.console.assert_refused("the text is empty");
    fixture.browser().click("button[value=keep]");
    assert_eq!(fixture.get("lists/eve").status, 300);
    fixture.assert_shows("#question", "second");
    fixture.console.check_layout("keep");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.get("lists/eve").body, b"\xff\x00");
}

fn prefix_delete_shows_prefix_and_count(fixture: &mut Fixture) {
    for key in ["ann/tmp1", "ann/tmp2", "ann/a", "ann/b", "ann/c/d", "bob/tmp"] {
        fixture.put(&format!("docs/{key}"), "v", &[]);
    }
    fixture.console.open("/buckets?bucket=docs&prefix=ann/&text=tmp");
    fixture.assert_shows(DELETE, "that begin with ann/");
    fixture.console.check_layout("search");
    fixture.browser().click(DELETE);
    fixture.assert_shows("#question", "that begin with ann/: 5 keys");
    fixture.console.check_layout("delete-prefix");

    fixture.put("docs/ann/late", "v", &[]);
    fixture.browser().fill("#confirm", "ann/");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.get("docs/ann/a").status, 200, "one key was not counted");
    fixture.assert_shows("#question", "6 keys");
    fixture.browser().fill("#confirm", "ann/");
    fixture.browser().click(CONFIRM);
    fixture.assert_shows("main", "Keys deleted: 6.");
    assert_eq!(assert_success(&fixture.node.cli(&["keys", "docs"])), "bob/tmp\n");
}

fn drop_shows_size(fixture: &mut Fixture) {
    fixture.put("old/a", "v", &[]);
    fixture.put("old/b", "v", &[]);
    // On a busy machine, the count may run out of time and be an estimate.
    wait_until("all keys are counted", || {
        fixture.console.open("/buckets?bucket=old");
        fixture.browser().click("button[value=drop]");
        (!fixture.browser().text("#question").contains("about")).then_some(())
    });
    fixture.assert_shows("#question", "its keys: 2 keys");
    assert_eq!(fixture.get("old/a").status, 200);
    fixture.browser().fill("#confirm", "old");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.get("old/a").status, 404);
}

fn large_set_is_edited_in_part_and_deleted_after_question(fixture: &mut Fixture) {
    // More than the page reads in full.
    let members: Vec<String> = (0..1200).map(|number| format!("member-{number:0>60}")).collect();
    let command: Vec<&str> =
        ["SADD", "crowd"].into_iter().chain(members.iter().map(String::as_str)).collect();
    assert_eq!(fixture.redis.call(&command), ":1200");
    fixture.edit("redis.0/crowd");
    fixture.assert_shows("form.put", "Not all members are listed");
    fixture.replace_and_put("[", r#"["new","#);
    assert_eq!(fixture.redis.command("SCARD crowd"), ":1201");

    fixture.edit("redis.0/crowd");
    fixture.browser().click(DELETE);
    assert_eq!(fixture.redis.command("SADD crowd late"), ":1");
    fixture.assert_shows("#question", "with all 1\u{202f}201 members");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.redis.command("SCARD crowd"), ":1202");
    fixture.assert_shows("#question", "has changed meanwhile");

    assert_eq!(fixture.redis.command("SADD crowd later"), ":1");
    fixture.browser().eval("document.querySelector('[name=any]').click()");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.redis.command("SCARD crowd"), ":0");
}

fn form_names_its_key(fixture: &mut Fixture) {
    fixture.put("names/original", "v", &[]);
    fixture.edit("names/original");
    let is_disabled = "document.querySelector('#value').closest('[inert]') !== null";
    assert_eq!(fixture.browser().eval(is_disabled), false);
    fixture.browser().fill("#key", "copy");
    fixture.assert_shows("label[for=value]", "original in names");
    assert_eq!(fixture.browser().eval(is_disabled), true);
    fixture.assert_shows("main", "Press Show to open that key");
    fixture.console.check_layout("other-key");
    fixture.browser().fill("#key", "original");
    assert_eq!(fixture.browser().eval(is_disabled), false);
}

fn unseen_write_is_not_replaced(fixture: &mut Fixture) {
    assert_success(&fixture.node.cli(&["bucket", "set", "latest", "conflicts=lww"]));
    fixture.put("latest/old", "first", &[]);
    for name in ["latest/old", "latest/unwritten"] {
        fixture.edit(name);
        fixture.put(name, "theirs", &[]);
        fixture.browser().fill("#value", "mine");
        fixture.browser().click(PUT);
        assert_eq!(fixture.get(name).body, b"theirs");
        fixture.console.assert_refused("nothing was written");
        assert_eq!(fixture.browser().value("#entered"), "mine");
        fixture.console.check_layout("changed");
        fixture.replace_and_put("theirs", "both");
        assert_eq!(fixture.get(name).body, b"both");
    }
}

fn questions_work_without_javascript(fixture: &mut Fixture) {
    fixture.browser().set_scripts_disabled(true);
    fixture.put("plain/key", "old", &[]);
    fixture.edit("plain/key");
    fixture.replace_and_put("old", "new");
    fixture.edit("plain/key");
    fixture.browser().click(DELETE);
    assert_eq!(fixture.get("plain/key").body, b"new");
    fixture.console.check_layout("delete");
    fixture.browser().click(CONFIRM);
    assert_eq!(fixture.get("plain/key").status, 404);
    fixture.browser().set_scripts_disabled(false);
}
