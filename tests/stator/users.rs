//! Users, limits and the audit log, end to end.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;
use stator_wire::secret::{ClientKey, Secret};

use crate::harness::{
    Cluster, Node, Redis, Request, SECRET, assert_success, read, run, stderr, wait_until,
};

/// Creates a file with the password shared by all test users.
fn password_file(dir: &Path) -> PathBuf {
    let file = dir.join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    file
}

/// Runs a command as a user.
fn run_as(node: &Node, user: &str, arguments: &[&str]) -> Output {
    let mut command = node.cli_command(arguments);
    command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
    run(command)
}

/// Runs a command with a token.
fn with_token(node: &Node, token: &str, arguments: &[&str]) -> Output {
    let mut command = node.cli_command(arguments);
    command.env("STATOR_TOKEN", token);
    run(command)
}

#[test]
fn user_changes_reach_nodes_that_were_down() {
    let mut cluster = Cluster::three();
    let file = password_file(cluster.dir.path());
    let file = file.to_str().expect("plain").to_owned();
    let first = &cluster.nodes[0];
    assert_success(&first.cli(&["put", "carts", "alice", "milk"]));

    let add = |name, grant| ["user", "add", name, "--grant", grant, "--password-file", &file];
    let output = first.cli(&add("ann", "read:carts"));
    assert!(stderr(&output).contains("nobody could administer"), "{}", stderr(&output));
    assert_success(&first.cli(&[&add("root", "all:*")[..], &["--grant", "cluster"]].concat()));
    for node in &cluster.nodes {
        wait_until("anonymous requests are refused", || {
            let output = node.cli(&["get", "carts", "alice"]);
            stderr(&output).contains("not-signed-in").then_some(())
        });
        assert_eq!(assert_success(&run_as(node, "root", &["get", "carts", "alice"])), "milk");
    }

    cluster.nodes[2].kill();
    let token = assert_success(&run_as(
        &cluster.nodes[0],
        "root",
        &["user", "add", "bob", "--token", "--grant", "read:*"],
    ));
    let token = token.trim();
    cluster.nodes[2].start(&[]);
    let get = ["get", "carts", "alice"];
    wait_until("the node learns of the new user", || {
        with_token(&cluster.nodes[2], token, &get).status.success().then_some(())
    });

    let mut connection = Redis::connect(&cluster.nodes[1].resp);
    let hello = connection.call(&["HELLO", "2", "SETNAME", "auth", "AUTH", "bob", token]);
    assert!(hello.contains("proto"), "{hello}");
    assert_eq!(connection.call(&["AUTH", "bob", token]), "+OK");
    assert_eq!(connection.command("GET none"), "nil");
    cluster.nodes[2].kill();
    assert_success(&run_as(&cluster.nodes[0], "root", &["user", "remove", "bob"]));
    wait_until("an open connection ends, too", || {
        connection.send(&["GET", "none"]);
        connection.reply().starts_with("-NOAUTH the user bob was removed").then_some(())
    });
    cluster.nodes[2].start(&[]);
    wait_until("the node learns of the removal", || {
        stderr(&with_token(&cluster.nodes[2], token, &get)).contains("wrong-password").then_some(())
    });

    let output = run_as(&cluster.nodes[0], "root", &["user", "remove", "root"]);
    assert!(stderr(&output).contains("nobody could administer"), "{}", stderr(&output));
    assert_success(&run_as(&cluster.nodes[1], "root", &["user", "remove", "--all"]));
    wait_until("anonymous requests succeed", || {
        cluster.nodes[0].cli(&get).status.success().then_some(())
    });
}

#[test]
fn bucket_permissions_suffice_for_bucket_commands() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, SECRET).expect("writable");
    std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");
    let config = dir.path().join("stator.toml");
    std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
    let (_dir, node) = Node::standalone(&["--config", config.to_str().expect("plain")]);
    let file = password_file(dir.path());
    let add = ["user", "add", "app", "--grant", "all:things", "--grant", "all:strong.locks"];
    assert_success(
        &node.cli(&[&add[..], &["--password-file", file.to_str().expect("plain")]].concat()),
    );

    let export_dir = dir.path().join("out");
    let export_dir = export_dir.to_str().expect("plain");
    for arguments in [
        &["put", "things", "one", "1"][..],
        &["get", "things", "one"],
        &["keys", "things"],
        &["export", "things", export_dir],
        &["import", "things", export_dir, "--overwrite"],
        &["bucket", "set", "things", "ttl=1h"],
        &["add", "strong.locks", "holders"],
        &["lock", "strong.locks", "door", "--", "true"],
        &["delete", "things", "one"],
    ] {
        assert_success(&run_as(&node, "app", arguments));
    }
    assert!(!run_as(&node, "app", &["put", "others", "one", "1"]).status.success());

    let secret = Secret::new(SECRET.as_bytes());
    let native = |arguments: &[&str]| {
        let mut command = node.cli_command(arguments);
        command.env("STATOR_CLIENT_KEY", ClientKey::derive(&secret).expose());
        run(command)
    };
    assert_success(&native(&["put", "others", "one", "1"]));
    assert_success(&native(&["status"]));
    assert!(!native(&["bucket", "set", "others", "ttl=1h"]).status.success());
}

#[test]
fn documented_team_user_cannot_raise_its_quota() {
    let (_dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "invoices", "max_bytes=1MiB"]));
    let add = ["user", "add", "root", "--token", "--grant", "all:*", "--grant", "cluster"];
    let root = assert_success(&node.cli(&add));
    let manual = read("docs/security.md");
    let recipes: Vec<&str> =
        manual.lines().filter_map(|line| Some(line.split_once("user add billing ")?.1)).collect();
    assert!(!recipes.is_empty());
    for recipe in recipes {
        let options = recipe.split_whitespace().take_while(|word| ![">", "#"].contains(word));
        let add: Vec<&str> = ["user", "add", "billing"].into_iter().chain(options).collect();
        let token = assert_success(&with_token(&node, root.trim(), &add));
        let team = |arguments: &[&str]| with_token(&node, token.trim(), arguments);
        assert_success(&team(&["put", "invoices", "7", "paid"]));
        assert_success(&team(&["keys", "invoices"]));
        assert_success(&team(&["delete", "invoices", "7"]));
        let refusal = stderr(&team(&["bucket", "set", "invoices", "max_bytes=1TB"]));
        assert!(refusal.contains("admin:invoices"), "{recipe}: {refusal}");
        assert_success(&with_token(&node, root.trim(), &["user", "remove", "billing"]));
    }
}

#[test]
fn size_and_rate_limits_are_enforced() {
    let (_dir, node) = Node::standalone(&[]);
    let limits = ["max_object_bytes=1KiB", "max_bytes=4KiB"];
    assert_success(&node.cli(&[&["bucket", "set", "small"], &limits[..]].concat()));
    let put = |bucket: &str, key: usize, size: usize| {
        node.send(&Request::put(format!("/v1/kv/{bucket}/{key}"), vec![b'x'; size]))
    };
    let response = put("small", 0, 1025);
    assert_eq!((response.status, response.problem().0.as_str()), (413, "object-too-large"));
    let mut stored_count = 0;
    let response = wait_until("the bucket is full", || {
        let response = put("small", stored_count, 1000);
        stored_count += usize::from(response.status < 300);
        (response.status >= 300).then_some(response)
    });
    assert!(stored_count >= 4, "{stored_count} objects of 1000 bytes were stored");
    assert_eq!((response.status, response.problem().0.as_str()), (429, "bucket-full"));
    assert!(response.header("retry-after").is_some());
    for key in 0..stored_count {
        assert_eq!(node.send(&Request::new("DELETE", format!("/v1/kv/small/{key}"))).status, 204);
    }
    wait_until("there is room again", || (put("small", 0, 1000).status < 300).then_some(()));

    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=5"]));
    let mut client = Redis::connect(&node.resp);
    let is_refused = |_| {
        client.send(&["SET", "k", "v"]);
        client.reply().starts_with("-TRYAGAIN the bucket redis.0 is limited")
    };
    assert!((0..1000).any(is_refused), "a thousand in a row are more than five in a second");
    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=none"]));
    assert_eq!(client.command("SET k v"), "+OK");
}

#[test]
fn audit_log_records_changes_and_denials() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (log, file) = (dir.path().join("audit"), password_file(dir.path()));
    let (log, file) = (log.to_str().expect("plain"), file.to_str().expect("plain"));
    let (_dir, node) = Node::standalone(&["--audit-log", log, "--audit-writes"]);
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
    assert_success(&node.cli(&add));
    assert_success(&run_as(&node, "root", &["put", "carts", "alice", "milk"]));
    assert!(!run_as(&node, "root", &["get", "carts", "alice"]).status.success());
    let mut wrong_password = node.cli_command(&["get", "carts", "alice"]);
    wrong_password.env("STATOR_USER", "root").env("STATOR_PASSWORD", "milk and money");
    assert!(!run(wrong_password).status.success());
    assert!(!run_as(&node, "nobody", &["get", "carts", "alice"]).status.success());
    for path in ["/livez", "/readyz"] {
        let probe = Request::get(path).header("Authorization", "Bearer none");
        assert_eq!(node.send(&probe).status, 200, "probes need no user, even with an old token");
    }
    let lines = wait_until("all events are logged", || {
        let text = std::fs::read_to_string(log).ok()?;
        let lines: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
        let is_last = |line: &Value| line["event"] == "sign-in-failed" && line["user"] != "root";
        lines.iter().any(is_last).then_some(lines)
    });
    let has_event = |event: &str, user: &str, field: &str, needle: &str| {
        lines.iter().any(|line| {
            let text = line[field].as_str().unwrap_or_default();
            line["event"] == event && line["user"] == user && text.contains(needle)
        })
    };
    assert!(has_event("changed", "anonymous", "what", "add user root"), "{lines:#?}");
    assert!(has_event("write", "root", "object", "carts/alice"), "{lines:#?}");
    assert!(has_event("denied", "root", "why", "read:carts"), "{lines:#?}");
    assert!(has_event("sign-in-failed", "root", "from", "127.0.0.1"), "{lines:#?}");
    assert!(has_event("sign-in-failed", "", "from", "127.0.0.1"), "an unknown name: {lines:#?}");
    assert!(
        !std::fs::read_to_string(log).expect("it is there").contains("milk"),
        "no value, no password"
    );
}
