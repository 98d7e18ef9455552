//! Secrets, sessions and other users' keys stay private.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use crate::harness::{Answer, Cluster, Node, Redis, Request, encode, run, succeeds, until};

/// Adds the first user, who may do everything, and returns its token.
fn add_root(node: &Node) -> String {
    let add = ["user", "add", "root", "--token", "--grant", "all:*", "--grant", "cluster"];
    succeeds(&node.cli(&add)).trim().to_owned()
}

fn send_form(node: &Node, request: Request) -> Answer {
    let request = request.header("Content-Type", "application/x-www-form-urlencoded");
    node.send(&request.header("Origin", &format!("http://{}", node.http)))
}

/// The session that the console gives for a token.
fn sign_in(node: &Node, token: &str) -> Option<String> {
    let form = format!("user=&password={}", encode(token.as_bytes()));
    let answer = send_form(node, Request::new("POST", "/console/sign-in").body(form));
    let cookie = answer.header("set-cookie")?;
    Some(cookie.split(';').next()?.to_owned())
}

fn opens_console(node: &Node, cookie: &str) -> bool {
    let answer = node.send(&Request::get("/console/buckets").header("Cookie", cookie));
    assert!([200, 303, 401].contains(&answer.status), "{answer:?}");
    answer.status == 200
}

fn with_token(target: &str, token: &str) -> Request {
    Request::get(target).header("Authorization", &format!("Bearer {token}"))
}

#[test]
fn signing_out_ends_a_session_on_every_node_and_for_good() {
    let mut cluster = Cluster::founded_with(2, &["--init", "--partitions", "8"]);
    let token = add_root(&cluster.nodes[0]);
    for node in &cluster.nodes {
        until("it has users", || (!opens_console(node, "none=")).then_some(()));
    }
    let ended = sign_in(&cluster.nodes[0], &token).expect("a session");
    assert!(opens_console(&cluster.nodes[1], &ended));

    let sign_out = Request::new("POST", "/console/sign-out").header("Cookie", &ended);
    assert_eq!(send_form(&cluster.nodes[0], sign_out).status, 303);
    assert!(!opens_console(&cluster.nodes[0], &ended));
    until("the other node ends it", || (!opens_console(&cluster.nodes[1], &ended)).then_some(()));

    let next = sign_in(&cluster.nodes[0], &token).expect("a session");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    cluster.nodes.iter().for_each(Node::wait_ready);
    for node in &cluster.nodes {
        assert!(!opens_console(node, &ended), "{} has forgotten the sign-out", node.name);
        assert!(opens_console(node, &next), "{} has ended another session", node.name);
    }
}

#[test]
fn a_session_is_no_token_and_buys_no_other_session() {
    let (_dir, node) = Node::alone(&[]);
    let token = add_root(&node);
    let cookie = sign_in(&node, &token).expect("a session");
    assert!(opens_console(&node, &cookie));
    let (_, session) = cookie.split_once('=').expect("a cookie");

    assert_eq!(sign_in(&node, session), None);
    assert_eq!(node.send(&with_token("/v1/buckets", &token)).status, 200);
    assert_eq!(node.send(&with_token("/v1/buckets", session)).status, 401);
    let reply = Redis::connect(&node.resp).ask(&["AUTH", session]);
    assert!(reply.starts_with("-WRONGPASS"), "{reply}");
}

#[test]
fn the_audit_log_has_no_token_and_no_long_line() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = dir.path().join("audit");
    let (_dir, node) =
        Node::alone(&["--audit-log", log.to_str().expect("plain"), "--audit-writes"]);
    let token = add_root(&node);

    let as_name = format!("Basic {}", STANDARD.encode(format!("{token}:")));
    let request = Request::get("/v1/buckets").header("Authorization", &as_name);
    assert_eq!(node.send(&request).status, 401);
    for name in [&token, &"n".repeat(10_000)] {
        let reply = Redis::connect(&node.resp).ask(&["AUTH", name, "x"]);
        assert!(reply.starts_with("-WRONGPASS"), "{reply}");
    }
    let mut client = Redis::connect(&node.resp);
    assert_eq!(client.ask(&["AUTH", &token]), "+OK");
    assert_eq!(client.ask(&["SET", &"k".repeat(50_000), "v"]), "+OK");

    let text = until("all of it is noted", || {
        let text = std::fs::read_to_string(&log).ok()?;
        (text.contains("kkkk") && text.ends_with('\n')).then_some(text)
    });
    assert_eq!(text.matches("sign-in-failed").count(), 3);
    assert!(!text.contains(&token), "the log has the token");
    let longest = text.lines().map(str::len).max();
    assert!(longest < Some(5000), "a line has {longest:?} bytes");
}

#[test]
fn a_page_with_a_prefix_of_many_slashes_is_small() {
    let (_dir, node) = Node::alone(&[]);
    let target = format!("/console/buckets?bucket=carts&prefix={}", "/".repeat(4000));
    let page = node.send(&Request::get(target));
    assert_eq!(page.status, 200);
    assert!(page.body.len() < 256 << 10, "{} bytes", page.body.len());
}

/// The position in the link of a page that leads on.
fn cursor(page: &str) -> Option<&str> {
    page.split_once("after=")?.1.split(['"', '&']).next()
}

#[test]
fn searching_on_names_no_foreign_key_and_misses_no_own() {
    /// Longer than a search reads.
    const STALL: Duration = Duration::from_millis(2500);
    let mut cluster = Cluster::to_be(2, &["--request-timeout", "10s"]);
    cluster.form(&["--init", "--partitions", "8", "--replicas", "1"]);
    let [node, other] = &cluster.nodes[..] else { panic!("two nodes") };
    // Each partition takes several pages, so that the search stops at a key.
    let foreign = (0..5000).map(|number| format!("theirs/{number}"));
    let own: Vec<String> = (0..20).map(|number| format!("mine/own-{number:02}")).collect();
    let keys: Vec<String> = foreign.chain(own.clone()).collect();
    let mut client = Redis::connect(&node.resp);
    for keys in keys.chunks(500) {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
        assert_eq!(client.ask(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()), "+OK");
    }
    let mut add = node.client(&["user", "add", "team", "--token", "--grant", "list:redis.0/mine/"]);
    add.env("STATOR_TOKEN", add_root(node));
    let token = succeeds(&run(add));
    let search = |more: &str| {
        let target = format!("/console/buckets?bucket=redis.0&text=own{more}");
        String::from_utf8(node.send(&with_token(&target, token.trim())).body).expect("text")
    };

    let mut page = until("a search runs out of time", || {
        other.stand_still();
        let page = std::thread::scope(|scope| {
            let page = scope.spawn(|| search(""));
            std::thread::sleep(STALL);
            other.go_on();
            page.join().expect("it is answered")
        });
        page.contains("Continue search").then_some(page)
    });
    let mut pages = page.clone();
    while let Some(after) = cursor(&page) {
        let position = URL_SAFE_NO_PAD.decode(after).expect("base64");
        let position = String::from_utf8_lossy(&position);
        assert!(!position.contains("theirs"), "the link has {position:?}");
        page = search(&format!("&after={after}"));
        pages.push_str(&page);
    }
    assert!(!pages.contains("theirs"));
    for key in own {
        assert!(pages.contains(&key), "{key} was not found");
    }
}
