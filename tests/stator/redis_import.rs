//! Keys are taken over from Redis: from the file that it saved, and while it runs.

mod partial;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::harness::{Node, Request, json, path, stderr, succeeds};

/// Saved by Valkey 9.1. It has five strings and seven collections in database 0, and two keys in database 3.
const FILE: &str = "crates/backup/src/rdb/tests/valkey-9.1.rdb";

fn file() -> String {
    path(FILE).to_str().expect("plain").to_owned()
}

#[test]
fn keys_of_a_file_keep_their_type_and_expiry_and_lists_are_counted() {
    let (_dir, node) = Node::alone(&[]);
    let import = node.cli(&["import", "redis.0", &file(), "--json"]);
    let told = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{told}");
    let totals = json(&import);
    assert_eq!(totals["objects"], 9, "{totals}");
    let left_out = serde_json::json!({"list": 2, "stream": 1});
    assert_eq!(totals["left_out"], left_out);
    assert!(told.contains("3 keys left out") && told.contains("--as-json"), "{told}");
    assert!(told.contains("database 3 has 2 keys more"), "{told}");
    assert_eq!(succeeds(&node.cli(&["get", "redis.0", "greeting"])), "hello");
    let session = node.send(&Request::get("/v1/kv/redis.0/session"));
    assert_eq!(session.header("stator-expires").as_deref(), Some("2100-01-01T00:00:00.000Z"));

    let as_json = ["import", "redis.0", &file(), "--as-json", "--json"];
    let totals = json(&node.cli(&as_json));
    assert_eq!((&totals["objects"], &totals["skipped"]), (&3.into(), &9.into()), "{totals}");
    let hash = node.send(&Request::get("/v1/kv/redis.0/hash"));
    assert_eq!(hash.header("content-type").as_deref(), Some("application/vnd.stator+json"));
    assert_eq!(hash.json()["name"], "mia");
    let list = node.send(&Request::get("/v1/kv/redis.0/list"));
    assert_eq!(list.header("content-type").as_deref(), Some("application/json"));

    // Some fields of one of its two keys expire.
    let other = node.cli(&["import", "redis.3", &file(), "--db", "3", "--as-json"]);
    assert!(stderr(&other).contains("failed: fields: this hash can't"), "{}", stderr(&other));
    assert_eq!(succeeds(&node.cli(&["get", "redis.3", "other"])), "three");
}

#[test]
fn an_import_fails_although_nobody_reads_its_output() {
    let (_dir, node) = Node::alone(&[]);
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut import = node.client(&["import", "redis.0", &file()]);
    let ended = import.stdout(writer).output().expect("the binary was built");
    assert_eq!(ended.status.code(), Some(1), "its lists are left out: {}", stderr(&ended));
}

#[test]
fn what_comes_before_the_damage_in_a_file_is_stored() {
    let (dir, node) = Node::alone(&[]);
    let whole = std::fs::read(file()).expect("it is there");
    let damaged = dir.path().join("dump.rdb");
    std::fs::write(&damaged, &whole[..whole.len() - 20]).expect("writable");
    let import = node.cli(&["import", "b", damaged.to_str().expect("plain")]);
    let told = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{told}");
    assert!(told.contains("in the middle of a value"), "{told}");
    assert_eq!(succeeds(&node.cli(&["get", "b", "greeting"])), "hello");
}

/// A Redis with these strings and a list, which closes each connection after some commands. The next connection may
/// send twice as many.
fn redis(strings: BTreeMap<String, String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        let mut commands = 100;
        for stream in listener.incoming() {
            serve(stream.expect("a connection"), &strings, commands);
            commands *= 2;
        }
    });
    address
}

fn serve(stream: TcpStream, strings: &BTreeMap<String, String>, commands: usize) {
    let mut stream = BufReader::new(stream);
    for _ in 0..commands {
        let Some(words) = command(&mut stream) else { return };
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let reply = match words[..] {
            ["AUTH", "mia", "secret"] | ["SELECT", "2"] => "+OK\r\n".to_owned(),
            ["HELLO" | "CLUSTER" | "INFO", _] => "-ERR unknown command\r\n".to_owned(),
            // Two steps. Some keys are in both, as a server may have them.
            ["SCAN", cursor, "COUNT", _] => {
                let (next, from) = if cursor == "0" { ("7", 0) } else { ("0", strings.len() / 3) };
                let keys = strings.keys().skip(from).take(strings.len() * 2 / 3 + 1);
                let keys: Vec<&str> = keys.map(String::as_str).chain(["list"]).collect();
                let listed: String = keys.iter().map(|key| bulk(key)).collect();
                format!("*2\r\n{}*{}\r\n{listed}", bulk(next), keys.len())
            }
            ["TYPE", "list"] => "+list\r\n".to_owned(),
            ["TYPE", _] => "+string\r\n".to_owned(),
            ["GET", "list"] => "-WRONGTYPE not a string\r\n".to_owned(),
            ["GET", key] => bulk(&strings[key]),
            ["PTTL", "key 1"] => ":3600000\r\n".to_owned(),
            ["PTTL", _] => ":-1\r\n".to_owned(),
            _ => panic!("an import does not need {words:?}"),
        };
        if stream.get_mut().write_all(reply.as_bytes()).is_err() {
            return;
        }
    }
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// The next command; none if the client has gone.
fn command(stream: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    let mut number = |start: char| {
        let mut line = String::new();
        stream.read_line(&mut line).ok()?;
        line.trim_end().strip_prefix(start)?.parse::<usize>().ok()
    };
    let count = number('*')?;
    let mut words = Vec::new();
    for _ in 0..count {
        let mut line = String::new();
        stream.read_line(&mut line).ok()?;
        let length: usize = line.trim_end().strip_prefix('$')?.parse().ok()?;
        let mut word = vec![0; length + 2];
        stream.read_exact(&mut word).ok()?;
        word.truncate(length);
        words.push(String::from_utf8(word).ok()?);
    }
    Some(words)
}

#[test]
fn an_import_from_a_running_redis_goes_on_where_the_connection_broke() {
    let (_dir, node) = Node::alone(&[]);
    let strings: BTreeMap<_, _> =
        (0..100).map(|number| (format!("key {number}"), format!("value {number}"))).collect();
    let url = format!("redis://mia:secret@{}/2", redis(strings.clone()));
    let import = ["import", "b", &url, "--json"];

    let first = node.cli(&import);
    let told = stderr(&first);
    assert_eq!(first.status.code(), Some(1), "{told}");
    assert!(told.contains("was lost") && told.contains("run the same import again"), "{told}");
    assert!(!told.contains("secret"), "{told}");
    let stored = json(&first)["objects"].as_u64().expect("a number");
    assert!((1..100).contains(&stored), "{stored}");

    let last = std::iter::repeat_with(|| node.cli(&import))
        .take(5)
        .find(|output| !stderr(output).contains("was lost"))
        .expect("the server allows more commands each time");
    // All that is missing is the list.
    assert!(stderr(&last).contains("list"), "{}", stderr(&last));
    assert_eq!(last.status.code(), Some(1));
    for (key, value) in &strings {
        let found = node.send(&Request::get(format!("/v1/kv/b/{}", key.replace(' ', "%20"))));
        assert_eq!(found.body, value.as_bytes());
        assert_eq!(found.header("stator-expires").is_some(), key == "key 1", "{key}");
    }
}

#[test]
fn an_address_without_a_redis_is_named() {
    let (_dir, node) = Node::alone(&[]);
    // The node's own port for HTTP.
    let import = node.cli(&["import", "b", &format!("redis://{}", node.http)]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("does not speak the Redis protocol"), "{}", stderr(&import));
}
