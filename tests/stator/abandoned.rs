//! A real process that is frozen while clients send writes.

use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::time::Duration;

use crate::harness::{Node, Redis, until};

#[test]
fn a_thawed_node_refuses_the_writes_in_its_sockets() {
    let (_dir, node) = Node::alone(&["--request-timeout", "1s"]);
    let mut open = Redis::connect(&node.resp);
    until("the key is stored", || (open.say("SET k kept") == "+OK").then_some(()));

    node.stand_still();
    let mut unaccepted = Redis::connect(&node.resp);
    for redis in [&mut open, &mut unaccepted] {
        redis.send(&["SET", "k", "abandoned"]);
    }
    let mut http = TcpStream::connect(&node.http).expect("the kernel accepts");
    let request = b"DELETE /v1/kv/redis.0/k HTTP/1.0\r\nHost: localhost\r\n\r\n";
    http.write_all(request).expect("the kernel has room");
    // This is the fault itself, and a stall only makes it longer.
    std::thread::sleep(Duration::from_millis(1100));
    node.go_on();

    for reply in [open.reply(), unaccepted.reply()] {
        assert!(reply.starts_with("-REFUSED "), "{reply}");
    }
    let response = read_to_string(http).expect("the node answers");
    assert!(response.contains("/expired"), "{response}");
    assert_eq!(open.say("GET k"), "kept");
    until("the connection writes again", || (open.say("SET k new") == "+OK").then_some(()));
}
