//! If a source holds only part of the data, the import either reads the rest or reports that it is
//! incomplete.

use std::io::{BufReader, Write};
use std::net::TcpListener;

use super::{bulk, read_command};
use crate::harness::{Node, assert_success, stderr};

const COMMAND: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nnew\r\n";

/// Builds an RDB file, without a checksum, that sets the key `a` to `old`.
fn rdb(before_key: &[u8]) -> Vec<u8> {
    [b"REDIS0011", before_key, b"\0\x01a\x03old\xFF", &[0; 8]].concat()
}

#[test]
fn partial_append_only_file_is_rejected() {
    let (dir, node) = Node::standalone(&[]);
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
        let output = import(name);
        assert_eq!(output.status.code(), Some(2), "{name}");
        assert!(stderr(&output).contains("append-only file"), "{name}: {}", stderr(&output));
    }
    assert_eq!(node.cli(&["get", "b", "a"]).status.code(), Some(4), "no old value was stored");

    let output = node.cli_with_stdin(&["import", "b", "-"], &preamble);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("only in part"), "{}", stderr(&output));

    // With an empty incremental file, the base file is complete.
    std::fs::write(dir.path().join("dir/incr.aof"), "").expect("writable");
    assert_success(&import("dir/base.rdb"));
}

#[test]
fn cluster_shard_file_is_reported() {
    let (_dir, node) = Node::standalone(&[]);
    let import = node.cli_with_stdin(&["import", "redis.0", "-"], &rdb(b"\xF4\x01\x01\x00"));
    assert!(stderr(&import).contains("one shard of a Redis Cluster"), "{}", stderr(&import));
}

#[test]
fn key_expiring_after_year_9999_is_imported_once() {
    let (_dir, node) = Node::standalone(&[]);
    let file = rdb(&[&[0xFC][..], &i64::MAX.to_le_bytes()].concat());
    for expected in ["1 object,", "1 skipped"] {
        assert!(
            assert_success(&node.cli_with_stdin(&["import", "b", "-"], &file)).contains(expected),
            "{expected}"
        );
    }
    assert_eq!(assert_success(&node.cli(&["get", "b", "a"])), "old");
}

/// How a client can discover the second master.
#[derive(Clone, Copy)]
enum Topology {
    ClusterSlots,
    /// Only through `MOVED` replies, as for a read-only user.
    Redirections,
    /// No master serves the other slots.
    SingleMaster,
}

/// Starts two masters with the keys `first` and `second`. Returns the address of the first.
fn spawn_cluster(topology: Topology) -> String {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let ports = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").port());
    for (listener, key) in listeners.into_iter().zip(["first", "second"]) {
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.expect("a connection"));
                std::thread::spawn(move || {
                    while let Some(args) = read_command(&mut stream) {
                        let reply = reply(&args, key, topology, ports);
                        let _ = stream.get_mut().write_all(reply.as_bytes());
                    }
                });
            }
        });
    }
    format!("redis://127.0.0.1:{}", ports[0])
}

fn reply(args: &[String], key: &str, topology: Topology, ports: [u16; 2]) -> String {
    let range = |first, last, port| {
        format!("*3\r\n:{first}\r\n:{last}\r\n*2\r\n{}:{port}\r\n", bulk("127.0.0.1"))
    };
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match (&args[..], topology) {
        (["HELLO", "2"], _) => format!("*2\r\n{}{}", bulk("mode"), bulk("cluster")),
        (["CLUSTER", "SLOTS"], Topology::ClusterSlots) => {
            format!("*2\r\n{}{}", range(0, 8000, ports[0]), range(8001, 16_383, ports[1]))
        }
        (["CLUSTER", "SLOTS"], Topology::SingleMaster) => {
            format!("*1\r\n{}", range(0, 8000, ports[0]))
        }
        (["SCAN", ..], _) => format!("*2\r\n{}*1\r\n{}", bulk("0"), bulk(key)),
        (["TYPE", requested_key], _) if *requested_key == key => "+string\r\n".to_owned(),
        (["TYPE", requested_key], _) if requested_key.ends_with('7') => {
            format!("-MOVED 1 127.0.0.1:{}\r\n", ports[1])
        }
        (["TYPE", _], _) => "+none\r\n".to_owned(),
        (["GET", _], _) => bulk("value"),
        (["PTTL", _], _) => ":-1\r\n".to_owned(),
        // Deny all other commands, including `SELECT`.
        _ => "-NOPERM this user may only read\r\n".to_owned(),
    }
}

#[test]
fn cluster_import_reads_all_masters_or_reports_gap() {
    let (_dir, node) = Node::standalone(&[]);
    for (bucket, topology) in [("a", Topology::ClusterSlots), ("b", Topology::Redirections)] {
        assert_success(&node.cli(&["import", bucket, &spawn_cluster(topology)]));
        for key in ["first", "second"] {
            assert_eq!(assert_success(&node.cli(&["get", bucket, key])), "value");
        }
    }
    let import = node.cli(&["import", "c", &spawn_cluster(Topology::SingleMaster)]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("no master serves slots 8001-16383"), "{}", stderr(&import));
}
