//! Importing from Redis, from an RDB file or a running server.

mod partial;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::harness::{Node, Request, assert_success, json, path, stderr};

/// A dump saved by Valkey 9.1, with five strings and seven collections in database 0, and two keys in
/// database 3.
const RDB_FILE: &str = "crates/backup/src/rdb/tests/valkey-9.1.rdb";

fn rdb_path() -> String {
    path(RDB_FILE).to_str().expect("plain").to_owned()
}

#[test]
fn rdb_import_keeps_types_and_expiry_and_reports_lists() {
    let (_dir, node) = Node::standalone(&[]);
    let import = node.cli(&["import", "redis.0", &rdb_path(), "--json"]);
    let errors = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{errors}");
    let totals = json(&import);
    assert_eq!(totals["objects"], 9, "{totals}");
    let unsupported = serde_json::json!({"list": 2, "stream": 1});
    assert_eq!(totals["left_out"], unsupported);
    assert!(errors.contains("3 keys left out") && errors.contains("--as-json"), "{errors}");
    assert!(errors.contains("database 3 has 2 keys more"), "{errors}");
    assert_eq!(assert_success(&node.cli(&["get", "redis.0", "greeting"])), "hello");
    let session = node.send(&Request::get("/v1/kv/redis.0/session"));
    assert_eq!(session.header("stator-expires").as_deref(), Some("2100-01-01T00:00:00.000Z"));

    let as_json = ["import", "redis.0", &rdb_path(), "--db", "0", "--as-json", "--json"];
    let totals = json(&node.cli(&as_json));
    assert_eq!((&totals["objects"], &totals["skipped"]), (&3.into(), &9.into()), "{totals}");
    let hash = node.send(&Request::get("/v1/kv/redis.0/hash"));
    assert_eq!(hash.header("content-type").as_deref(), Some("application/vnd.stator+json"));
    assert_eq!(hash.json()["name"], "mia");
    let list = node.send(&Request::get("/v1/kv/redis.0/list"));
    assert_eq!(list.header("content-type").as_deref(), Some("application/json"));

    // One of the two keys in database 3 is a hash with expiring fields.
    let output = node.cli(&["import", "redis.3", &rdb_path(), "--db", "3", "--as-json"]);
    assert!(stderr(&output).contains("failed: fields: this hash can't"), "{}", stderr(&output));
    assert_eq!(assert_success(&node.cli(&["get", "redis.3", "other"])), "three");
}

#[test]
fn import_reports_failure_with_closed_stdout() {
    let (_dir, node) = Node::standalone(&[]);
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut import = node.cli_command(&["import", "redis.0", &rdb_path()]);
    let output = import.stdout(writer).output().expect("the binary was built");
    assert_eq!(output.status.code(), Some(1), "its lists are left out: {}", stderr(&output));
}

#[test]
fn truncated_rdb_is_imported_up_to_damage() {
    let (dir, node) = Node::standalone(&[]);
    let bytes = std::fs::read(rdb_path()).expect("it is there");
    let damaged = dir.path().join("dump.rdb");
    std::fs::write(&damaged, &bytes[..bytes.len() - 20]).expect("writable");
    let import = node.cli(&["import", "b", damaged.to_str().expect("plain")]);
    let errors = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{errors}");
    assert!(errors.contains("in the middle of a value"), "{errors}");
    assert_eq!(assert_success(&node.cli(&["get", "b", "greeting"])), "hello");
}

/// Starts a mock Redis server that holds `strings` and one list. It closes the first connection after 100
/// commands and doubles the limit for each new connection.
fn spawn_redis(strings: BTreeMap<String, String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        let mut max_commands = 100;
        for stream in listener.incoming() {
            serve(stream.expect("a connection"), &strings, max_commands);
            max_commands *= 2;
        }
    });
    address
}

fn serve(stream: TcpStream, strings: &BTreeMap<String, String>, max_commands: usize) {
    let mut stream = BufReader::new(stream);
    for _ in 0..max_commands {
        let Some(args) = read_command(&mut stream) else { return };
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let reply = match args[..] {
            ["AUTH", "mia", "secret"] | ["SELECT", "2"] => "+OK\r\n".to_owned(),
            ["HELLO" | "CLUSTER", _] | ["INFO"] => "-ERR unknown command\r\n".to_owned(),
            // Two overlapping pages, since a real `SCAN` may return duplicates.
            ["SCAN", cursor, "COUNT", _] => {
                let (next, offset) =
                    if cursor == "0" { ("7", 0) } else { ("0", strings.len() / 3) };
                let keys = strings.keys().skip(offset).take(strings.len() * 2 / 3 + 1);
                let keys: Vec<&str> = keys.map(String::as_str).chain(["list"]).collect();
                let encoded_keys: String = keys.iter().map(|key| bulk(key)).collect();
                format!("*2\r\n{}*{}\r\n{encoded_keys}", bulk(next), keys.len())
            }
            ["TYPE", "list"] => "+list\r\n".to_owned(),
            ["TYPE", _] => "+string\r\n".to_owned(),
            ["GET", "list"] => "-WRONGTYPE not a string\r\n".to_owned(),
            ["GET", key] => bulk(&strings[key]),
            ["PTTL", "key 1"] => ":3600000\r\n".to_owned(),
            ["PTTL", _] => ":-1\r\n".to_owned(),
            _ => panic!("an import does not need {args:?}"),
        };
        if stream.get_mut().write_all(reply.as_bytes()).is_err() {
            return;
        }
    }
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// Reads the next command, or returns `None` if the client has disconnected.
fn read_command(stream: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    let mut read_length = |prefix: char| {
        let mut line = String::new();
        stream.read_line(&mut line).ok()?;
        line.trim_end().strip_prefix(prefix)?.parse::<usize>().ok()
    };
    let count = read_length('*')?;
    let mut args = Vec::new();
    for _ in 0..count {
        let mut line = String::new();
        stream.read_line(&mut line).ok()?;
        let length: usize = line.trim_end().strip_prefix('$')?.parse().ok()?;
        let mut arg = vec![0; length + 2];
        stream.read_exact(&mut arg).ok()?;
        arg.truncate(length);
        args.push(String::from_utf8(arg).ok()?);
    }
    Some(args)
}

#[test]
fn live_import_resumes_after_disconnect() {
    let (_dir, node) = Node::standalone(&[]);
    let strings: BTreeMap<_, _> =
        (0..100).map(|number| (format!("key {number}"), format!("value {number}"))).collect();
    let url = format!("redis://mia@{}/2", spawn_redis(strings.clone()));
    let import = || {
        let mut command = node.cli_command(&["import", "b", &url, "--json"]);
        command.env("REDISCLI_AUTH", "secret");
        crate::harness::run(command)
    };

    let first = import();
    let errors = stderr(&first);
    assert_eq!(first.status.code(), Some(1), "{errors}");
    assert!(
        errors.contains("was lost") && errors.contains("run the same import again"),
        "{errors}"
    );
    assert!(!errors.contains("secret"), "{errors}");
    let stored_count = json(&first)["objects"].as_u64().expect("a number");
    assert!((1..100).contains(&stored_count), "{stored_count}");

    let last = std::iter::repeat_with(import)
        .take(5)
        .find(|output| !stderr(output).contains("was lost"))
        .expect("the server allows more commands each time");
    // Only the list is missing.
    assert!(stderr(&last).contains("list"), "{}", stderr(&last));
    assert_eq!(last.status.code(), Some(1));
    for (key, value) in &strings {
        let response = node.send(&Request::get(format!("/v1/kv/b/{}", key.replace(' ', "%20"))));
        assert_eq!(response.body, value.as_bytes());
        assert_eq!(response.header("stator-expires").is_some(), key == "key 1", "{key}");
    }
}

#[test]
fn non_redis_address_is_reported() {
    let (_dir, node) = Node::standalone(&[]);
    // Use the node's own HTTP port.
    let import = node.cli(&["import", "b", &format!("redis://{}", node.http)]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("does not speak the Redis protocol"), "{}", stderr(&import));
}
