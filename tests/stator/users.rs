//! Users, limits and the audit log, as operators and programs meet them.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;
use stator_wire::secret::{ClientKey, Secret};

use crate::harness::{Cluster, Node, Redis, Request, read, run, stderr, succeeds, until};

/// A file with the password that all users of this test have.
fn password_file(dir: &Path) -> PathBuf {
    let file = dir.join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    file
}

/// Runs a command as a user.
fn by(node: &Node, user: &str, arguments: &[&str]) -> Output {
    let mut command = node.client(arguments);
    command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
    run(command)
}

/// Runs a command with a token.
fn with_token(node: &Node, token: &str, arguments: &[&str]) -> Output {
    let mut command = node.client(arguments);
    command.env("STATOR_TOKEN", token);
    run(command)
}

#[test]
fn users_are_known_everywhere_also_to_nodes_that_were_away() {
    let mut cluster = Cluster::three();
    let file = password_file(cluster.dir.path());
    let file = file.to_str().expect("plain").to_owned();
    let first = &cluster.nodes[0];
    succeeds(&first.cli(&["put", "carts", "alice", "milk"]));

    let add = |name, grant| ["user", "add", name, "--grant", grant, "--password-file", &file];
    let locked = first.cli(&add("ann", "read:carts"));
    assert!(stderr(&locked).contains("nobody could administer"), "{}", stderr(&locked));
    succeeds(&first.cli(&[&add("root", "all:*")[..], &["--grant", "cluster"]].concat()));
    for node in &cluster.nodes {
        until("nobody else gets in", || {
            let refused = node.cli(&["get", "carts", "alice"]);
            stderr(&refused).contains("not-signed-in").then_some(())
        });
        assert_eq!(succeeds(&by(node, "root", &["get", "carts", "alice"])), "milk");
    }

    cluster.nodes[2].kill();
    let token = succeeds(&by(
        &cluster.nodes[0],
        "root",
        &["user", "add", "bob", "--token", "--grant", "read:*"],
    ));
    let token = token.trim();
    cluster.nodes[2].start(&[]);
    let get = ["get", "carts", "alice"];
    until("the node hears of the new user", || {
        with_token(&cluster.nodes[2], token, &get).status.success().then_some(())
    });

    let mut open = Redis::connect(&cluster.nodes[1].resp);
    assert_eq!(open.ask(&["AUTH", "bob", token]), "+OK");
    assert_eq!(open.say("GET none"), "nil");
    cluster.nodes[2].kill();
    succeeds(&by(&cluster.nodes[0], "root", &["user", "remove", "bob"]));
    until("an open connection ends, too", || {
        open.send(&["GET", "none"]);
        open.reply().starts_with("-NOAUTH the user bob was removed").then_some(())
    });
    cluster.nodes[2].start(&[]);
    until("the node hears of the removal", || {
        stderr(&with_token(&cluster.nodes[2], token, &get)).contains("wrong-password").then_some(())
    });

    let last = by(&cluster.nodes[0], "root", &["user", "remove", "root"]);
    assert!(stderr(&last).contains("nobody could administer"), "{}", stderr(&last));
    succeeds(&by(&cluster.nodes[1], "root", &["user", "remove", "--all"]));
    until("everybody gets in", || cluster.nodes[0].cli(&get).status.success().then_some(()));
}

#[test]
fn rights_on_one_bucket_are_enough_to_work_with_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "correct horse battery staple").expect("writable");
    std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");
    let config = dir.path().join("stator.toml");
    std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
    let (_dir, node) = Node::alone(&["--config", config.to_str().expect("plain")]);
    let file = password_file(dir.path());
    let add = ["user", "add", "app", "--grant", "all:things", "--grant", "all:strong.locks"];
    succeeds(&node.cli(&[&add[..], &["--password-file", file.to_str().expect("plain")]].concat()));

    let folder = dir.path().join("out");
    let folder = folder.to_str().expect("plain");
    for arguments in [
        &["put", "things", "one", "1"][..],
        &["get", "things", "one"],
        &["keys", "things"],
        &["export", "things", folder],
        &["import", "things", folder],
        &["bucket", "set", "things", "ttl=1h"],
        &["add", "strong.locks", "holders"],
        &["lock", "strong.locks", "door", "--", "true"],
        &["delete", "things", "one"],
    ] {
        succeeds(&by(&node, "app", arguments));
    }
    assert!(!by(&node, "app", &["put", "others", "one", "1"]).status.success());

    let secret = Secret::new(*b"correct horse battery staple");
    let native = |arguments: &[&str]| {
        let mut command = node.client(arguments);
        command.env("STATOR_CLIENT_KEY", ClientKey::derive(&secret).expose());
        run(command)
    };
    succeeds(&native(&["put", "others", "one", "1"]));
    succeeds(&native(&["status"]));
    assert!(!native(&["bucket", "set", "others", "ttl=1h"]).status.success());
}

#[test]
fn the_manuals_recipe_for_a_team_does_not_let_it_raise_its_quota() {
    let (_dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["bucket", "set", "invoices", "max_bytes=1MiB"]));
    let add = ["user", "add", "root", "--token", "--grant", "all:*", "--grant", "cluster"];
    let root = succeeds(&node.cli(&add));
    let manual = read("docs/security.md");
    let recipes: Vec<&str> =
        manual.lines().filter_map(|line| Some(line.split_once("user add billing ")?.1)).collect();
    assert!(!recipes.is_empty());
    for recipe in recipes {
        let options = recipe.split_whitespace().take_while(|word| ![">", "#"].contains(word));
        let add: Vec<&str> = ["user", "add", "billing"].into_iter().chain(options).collect();
        let token = succeeds(&with_token(&node, root.trim(), &add));
        let team = |arguments: &[&str]| with_token(&node, token.trim(), arguments);
        succeeds(&team(&["put", "invoices", "7", "paid"]));
        succeeds(&team(&["keys", "invoices"]));
        succeeds(&team(&["delete", "invoices", "7"]));
        let refusal = stderr(&team(&["bucket", "set", "invoices", "max_bytes=1TB"]));
        assert!(refusal.contains("admin:invoices"), "{recipe}: {refusal}");
        succeeds(&with_token(&node, root.trim(), &["user", "remove", "billing"]));
    }
}

#[test]
fn limits_hold_for_users_and_buckets() {
    let (_dir, node) = Node::alone(&[]);
    let limits = ["max_object_bytes=1KiB", "max_bytes=4KiB"];
    succeeds(&node.cli(&[&["bucket", "set", "small"], &limits[..]].concat()));
    let put = |bucket: &str, key: usize, size: usize| {
        node.send(&Request::put(format!("/v1/kv/{bucket}/{key}"), vec![b'x'; size]))
    };
    let large = put("small", 0, 1025);
    assert_eq!((large.status, large.problem().0.as_str()), (413, "object-too-large"));
    let mut stored = 0;
    let full = until("the bucket is full", || {
        let answer = put("small", stored, 1000);
        stored += usize::from(answer.status < 300);
        (answer.status >= 300).then_some(answer)
    });
    assert!(stored >= 4, "{stored} objects of 1000 bytes were stored");
    assert_eq!((full.status, full.problem().0.as_str()), (429, "bucket-full"));
    assert!(full.header("retry-after").is_some());
    for key in 0..stored {
        assert_eq!(node.send(&Request::new("DELETE", format!("/v1/kv/small/{key}"))).status, 204);
    }
    until("there is room again", || (put("small", 0, 1000).status < 300).then_some(()));

    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=5"]));
    let mut client = Redis::connect(&node.resp);
    let is_refused = |_| {
        client.send(&["SET", "k", "v"]);
        client.reply().starts_with("-TRYAGAIN the bucket redis.0 is limited")
    };
    assert!((0..1000).any(is_refused), "a thousand in a row are more than five in a second");
    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=none"]));
    assert_eq!(client.say("SET k v"), "+OK");
}

#[test]
fn the_audit_log_has_who_changed_what_and_who_was_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (log, file) = (dir.path().join("audit"), password_file(dir.path()));
    let (log, file) = (log.to_str().expect("plain"), file.to_str().expect("plain"));
    let (_dir, node) = Node::alone(&["--audit-log", log, "--audit-writes"]);
    let add = [
        "user",
        "add",
        "root",
        "--grant",
        "cluster",
        "--grant",
        "write:carts",
        "--password-file",
        file,
    ];
    succeeds(&node.cli(&add));
    succeeds(&by(&node, "root", &["put", "carts", "alice", "milk"]));
    assert!(!by(&node, "root", &["get", "carts", "alice"]).status.success());
    let mut mistyped = node.client(&["get", "carts", "alice"]);
    mistyped.env("STATOR_USER", "root").env("STATOR_PASSWORD", "milk and money");
    assert!(!run(mistyped).status.success());
    assert!(!by(&node, "nobody", &["get", "carts", "alice"]).status.success());
    for path in ["/livez", "/readyz"] {
        let probe = Request::get(path).header("Authorization", "Bearer none");
        assert_eq!(node.send(&probe).status, 200, "probes need no user, even with an old token");
    }
    let lines = until("all of it is noted", || {
        let text = std::fs::read_to_string(log).ok()?;
        let lines: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
        let is_last = |line: &Value| line["event"] == "sign-in-failed" && line["user"] != "root";
        lines.iter().any(is_last).then_some(lines)
    });
    let has = |event: &str, user: &str, member: &str, part: &str| {
        lines.iter().any(|line| {
            let text = line[member].as_str().unwrap_or_default();
            line["event"] == event && line["user"] == user && text.contains(part)
        })
    };
    assert!(has("changed", "anonymous", "what", "add user root"), "{lines:#?}");
    assert!(has("write", "root", "object", "carts/alice"), "{lines:#?}");
    assert!(has("denied", "root", "why", "read:carts"), "{lines:#?}");
    assert!(has("sign-in-failed", "root", "from", "127.0.0.1"), "{lines:#?}");
    assert!(has("sign-in-failed", "", "from", "127.0.0.1"), "an unknown name: {lines:#?}");
    assert!(
        !std::fs::read_to_string(log).expect("it is there").contains("milk"),
        "no value, no password"
    );
}
