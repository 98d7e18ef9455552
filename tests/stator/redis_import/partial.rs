//! A source that holds only a part of the data is read completely, or named as partial.

use std::io::{BufReader, Write};
use std::net::TcpListener;

use super::{bulk, command};
use crate::harness::{Node, stderr, succeeds};

const COMMAND: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nnew\r\n";

/// An RDB file without a checksum, in which the key `a` is `old`.
fn rdb(before_key: &[u8]) -> Vec<u8> {
    [b"REDIS0011", before_key, b"\0\x01a\x03old\xFF", &[0; 8]].concat()
}

#[test]
fn no_part_of_an_append_only_file_passes_for_the_whole() {
    let (dir, node) = Node::alone(&[]);
    let preamble = [&rdb(b"\xFA\x0Caof-preamble\xC0\x01")[..], COMMAND].concat();
    let manifest = b"file base.rdb seq 1 type b\nfile incr.aof seq 1 type i\n";
    let files = [
        ("appendonly.aof", &preamble[..]),
        ("dir/base.rdb", &rdb(b"\xFA\x08aof-base\xC0\x01")),
        ("dir/incr.aof", COMMAND),
        ("dir/appendonly.aof.manifest", manifest),
    ];
    std::fs::create_dir(dir.path().join("dir")).expect("writable");
    for (name, content) in files {
        std::fs::write(dir.path().join(name), content).expect("writable");
    }
    let import = |name| node.cli(&["import", "b", dir.path().join(name).to_str().expect("plain")]);
    for name in files.map(|(name, _)| name).into_iter().chain(["dir"]) {
        let refused = import(name);
        assert_eq!(refused.status.code(), Some(2), "{name}");
        assert!(stderr(&refused).contains("append-only file"), "{name}: {}", stderr(&refused));
    }
    assert_eq!(node.cli(&["get", "b", "a"]).status.code(), Some(4), "no old value was stored");

    let piped = node.cli_with(&["import", "b", "-"], &preamble);
    assert_eq!(piped.status.code(), Some(1));
    assert!(stderr(&piped).contains("only in part"), "{}", stderr(&piped));

    // Without later commands, the base is the whole.
    std::fs::write(dir.path().join("dir/incr.aof"), "").expect("writable");
    succeeds(&import("dir/base.rdb"));
}

#[test]
fn the_file_of_a_shard_is_named_as_one() {
    let (_dir, node) = Node::alone(&[]);
    let import = node.cli_with(&["import", "redis.0", "-"], &rdb(b"\xF4\x01\x01\x00"));
    assert!(stderr(&import).contains("one shard of a Redis Cluster"), "{}", stderr(&import));
}

#[test]
fn a_key_that_expires_after_the_year_9999_arrives_once() {
    let (_dir, node) = Node::alone(&[]);
    let file = rdb(&[&[0xFC][..], &i64::MAX.to_le_bytes()].concat());
    for told in ["1 object,", "1 skipped"] {
        assert!(succeeds(&node.cli_with(&["import", "b", "-"], &file)).contains(told), "{told}");
    }
    assert_eq!(succeeds(&node.cli(&["get", "b", "a"])), "old");
}

/// How a master reveals the other one.
#[derive(Clone, Copy)]
enum Topology {
    ClusterSlots,
    /// As to a user who may only read.
    Redirections,
    /// No master serves the other slots.
    Alone,
}

/// Starts two masters with the keys `first` and `second`. Returns the address of the first.
fn cluster(topology: Topology) -> String {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let ports = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").port());
    for (listener, key) in listeners.into_iter().zip(["first", "second"]) {
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.expect("a connection"));
                std::thread::spawn(move || {
                    while let Some(words) = command(&mut stream) {
                        let reply = reply(&words, key, topology, ports);
                        let _ = stream.get_mut().write_all(reply.as_bytes());
                    }
                });
            }
        });
    }
    format!("redis://127.0.0.1:{}", ports[0])
}

fn reply(words: &[String], key: &str, topology: Topology, ports: [u16; 2]) -> String {
    let range = |first, last, port| {
        format!("*3\r\n:{first}\r\n:{last}\r\n*2\r\n{}:{port}\r\n", bulk("127.0.0.1"))
    };
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match (&words[..], topology) {
        (["HELLO", "2"], _) => format!("*2\r\n{}{}", bulk("mode"), bulk("cluster")),
        (["CLUSTER", "SLOTS"], Topology::ClusterSlots) => {
            format!("*2\r\n{}{}", range(0, 8000, ports[0]), range(8001, 16_383, ports[1]))
        }
        (["CLUSTER", "SLOTS"], Topology::Alone) => format!("*1\r\n{}", range(0, 8000, ports[0])),
        (["SCAN", ..], _) => format!("*2\r\n{}*1\r\n{}", bulk("0"), bulk(key)),
        (["TYPE", asked], _) if *asked == key => "+string\r\n".to_owned(),
        (["TYPE", asked], _) if asked.ends_with('7') => {
            format!("-MOVED 1 127.0.0.1:{}\r\n", ports[1])
        }
        (["TYPE", _], _) => "+none\r\n".to_owned(),
        (["GET", _], _) => bulk("value"),
        (["PTTL", _], _) => ":-1\r\n".to_owned(),
        // Also SELECT.
        _ => "-NOPERM this user may only read\r\n".to_owned(),
    }
}

#[test]
fn a_redis_cluster_is_read_from_all_masters_or_named_as_partial() {
    let (_dir, node) = Node::alone(&[]);
    for (bucket, topology) in [("a", Topology::ClusterSlots), ("b", Topology::Redirections)] {
        succeeds(&node.cli(&["import", bucket, &cluster(topology)]));
        for key in ["first", "second"] {
            assert_eq!(succeeds(&node.cli(&["get", bucket, key])), "value");
        }
    }
    let import = node.cli(&["import", "c", &cluster(Topology::Alone)]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("no master serves slots 8001-16383"), "{}", stderr(&import));
}
