//! Commands that clients send to set up a connection.

use stator_node::Readiness;

use super::client::Api;
use super::in_memory::memory_node;
use crate::fake::Fake;

#[tokio::test]
async fn hello_negotiates_protocol_and_describes_server() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let reply = conn.call("HELLO").await;
    assert!(reply.starts_with("[server, redis, version, 7.2.0, proto, :2, id, :1, "), "{reply}");
    let reply = conn.call("HELLO 3 AUTH default any SETNAME me").await;
    assert!(
        reply.starts_with('{') && reply.contains("proto: :3") && reply.contains("role: master")
    );
    conn.assert_replies(&[("GET k", "null"), ("CLIENT GETNAME", "me"), ("CLIENT ID", ":1")]).await;
    for (line, expected) in [
        ("HELLO 4", "-NOPROTO unsupported protocol version"),
        ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
        ("HELLO 2 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'"),
        ("HELLO 2 AUTH eve pw", "-WRONGPASS invalid username-password pair or user is disabled."),
    ] {
        assert_eq!(conn.call(line).await, expected, "{line}");
        assert_eq!(conn.call("GET k").await, "null", "a failed HELLO changes nothing");
    }
    assert!(conn.call("HELLO 2").await.starts_with('['));
    assert_eq!(conn.call("GET k").await, "nil");
    assert_eq!(api.connect().await.call("CLIENT ID").await, ":2");
}

#[tokio::test]
async fn client_select_reset_and_quit() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("PING", "+PONG"),
        ("PING hi", "hi"),
        ("PING a b", "-ERR wrong number of arguments for 'ping' command"),
        ("ECHO hi", "hi"),
        ("CLIENT GETNAME", "nil"),
        ("CLIENT SETNAME me", "+OK"),
        ("CLIENT GETNAME", "me"),
        ("CLIENT SETINFO LIB-NAME test", "+OK"),
        ("CLIENT SETINFO LIB-COLOR red", "-ERR Unrecognized option 'LIB-COLOR'"),
        ("CLIENT KILL x", "-ERR unknown subcommand 'KILL'. Try CLIENT HELP. Stator doesn't support it: a node keeps no list of its clients; INFO counts them"),
        ("CLIENT ID now", "-ERR wrong number of arguments for 'client|id' command"),
        ("SELECT 32", "-ERR DB index is out of range"),
        ("SELECT -1", "-ERR DB index is out of range"),
        ("SELECT x", "-ERR value is not an integer or out of range"),
        ("SELECT 3", "+OK"),
        ("SET k v", "+OK"),
        ("RESET", "+RESET"),
        ("GET k", "nil"),
        ("CLIENT GETNAME", "nil"),
    ])
    .await;
    let name = ["CLIENT", "SETNAME", "a b"];
    let expected = "-ERR Client names cannot contain spaces, newlines or special characters.";
    assert_eq!(conn.call_args(&name).await, expected);
    for (command, subcommand) in [("CLIENT", "SETNAME"), ("CONFIG", "GET"), ("COMMAND", "DOCS")] {
        let help = conn.call(&format!("{command} HELP")).await;
        assert!(help.starts_with('[') && help.contains(subcommand), "{help}");
    }
    conn.send(b"QUIT\r\nPING\r\n").await;
    assert_eq!(conn.read_to_end().await, ["+OK"]);
}

#[tokio::test]
async fn auth_without_configured_password() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let reply = conn.call("AUTH secret").await;
    assert!(reply.starts_with("-ERR AUTH <password> called without any password configured"));
    conn.assert_replies(&[("AUTH default any", "+OK"), ("AUTH a b c", "-ERR syntax error")]).await;
    assert!(conn.call("AUTH eve secret").await.starts_with("-WRONGPASS "));
}

#[tokio::test]
async fn command_info_uses_redis_format() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let count: usize = conn.call("COMMAND COUNT").await[1..].parse().expect("a number");
    assert_eq!(conn.call("COMMAND LIST").await.matches(", ").count() + 1, count);
    let reply = conn.call("COMMAND INFO get mset watchful").await;
    let get = "[get, :2, [+readonly], :1, :1, :1, [], [], [], []]";
    let mset = "[mset, :-3, [+write], :1, :-1, :2, [], [], [], []]";
    assert_eq!(reply, format!("[{get}, {mset}, nil]"));
    assert!(conn.call("COMMAND").await.contains(get));
    let reply = conn.call("COMMAND DOCS GET nothing").await;
    assert!(reply.starts_with("[get, [summary, ") && reply.ends_with("group, string]]"), "{reply}");
    let reply = conn.call("COMMAND LOOK").await;
    assert_eq!(reply, "-ERR unknown subcommand 'LOOK'. Try COMMAND HELP.");
}

#[tokio::test]
async fn config_get_matches_patterns() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("CONFIG GET databases", "[databases, 32]"),
        ("CONFIG GET save", "[save, ]"),
        ("CONFIG GET APPENDONLY maxc*", "[appendonly, yes, maxclients, 10000]"),
        ("CONFIG GET maxm*", "[maxmemory, 0, maxmemory-policy, noeviction]"),
        ("CONFIG GET nothing", "[]"),
        ("CONFIG GET", "-ERR wrong number of arguments for 'config|get' command"),
        ("CONFIG SET save x", "-ERR unknown subcommand 'SET'. Try CONFIG HELP. Stator doesn't support it: settings are read when a node starts"),
    ])
    .await;
}

#[tokio::test]
async fn info_filters_by_section() {
    let fake = Fake::new();
    fake.set_readiness(Readiness::NotReady("no ring\nyet".to_owned()));
    let api = Api::open(fake).await;
    let mut conn = api.connect().await;
    let info = conn.call("INFO").await;
    for part in ["# Server\\r\\nredis_version:7.2.0\\r\\n", "role:master", "node:n1", "members:1"] {
        assert!(info.contains(part), "{part} is not in {info}");
    }
    assert!(info.contains("not_ready_because:no ring yet\\r\\n"), "{info}");
    assert!(info.contains("\\nloading:1\\r"), "{info}");
    let _second = api.connect().await;
    while !conn.call("INFO clients").await.contains("connected_clients:2\\r\\n") {}
    for field in ["arch_bits:64", "maxmemory_policy:noeviction", "cluster_enabled:0"] {
        assert!(info.contains(field), "clients look for {field}");
    }
    let section = conn.call("INFO replication").await;
    assert_eq!(section, "# Replication\\r\\nrole:master\\r\\nconnected_slaves:0\\r\\n");
    assert_eq!(conn.call("INFO nothing").await, "");
}
