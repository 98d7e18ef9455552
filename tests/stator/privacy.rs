//! Secrets, sessions and other users' keys stay private.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use crate::harness::{
    Cluster, Node, Redis, Request, Response, assert_success, encode, run, stderr, wait_until,
};

/// Adds the first user, with all permissions, and returns its token.
fn add_root(node: &Node) -> String {
    let add = ["user", "add", "root", "--token", "--grant", "all:*", "--grant", "cluster"];
    assert_success(&node.cli(&add)).trim().to_owned()
}

fn send_form(node: &Node, request: Request) -> Response {
    let request = request.header("Content-Type", "application/x-www-form-urlencoded");
    node.send(&request.header("Origin", &format!("http://{}", node.http)))
}

/// Signs in to the console with a token and returns the session cookie.
fn sign_in(node: &Node, token: &str) -> Option<String> {
    let form = format!("user=&password={}", encode(token.as_bytes()));
    let response = send_form(node, Request::new("POST", "/console/sign-in").body(form));
    let cookie = response.header("set-cookie")?;
    Some(cookie.split(';').next()?.to_owned())
}

fn can_open_console(node: &Node, cookie: &str) -> bool {
    let response = node.send(&Request::get("/console/buckets").header("Cookie", cookie));
    assert!([200, 303, 401].contains(&response.status), "{response:?}");
    response.status == 200
}

fn with_token(target: &str, token: &str) -> Request {
    Request::get(target).header("Authorization", &format!("Bearer {token}"))
}

#[test]
fn sign_out_is_cluster_wide_and_survives_restart() {
    let mut cluster = Cluster::with_founder_flags(2, &["--init", "--partitions", "8"]);
    let token = add_root(&cluster.nodes[0]);
    for node in &cluster.nodes {
        wait_until("it has users", || (!can_open_console(node, "none=")).then_some(()));
    }
    let old_session = sign_in(&cluster.nodes[0], &token).expect("a session");
    assert!(can_open_console(&cluster.nodes[1], &old_session));

    let sign_out = Request::new("POST", "/console/sign-out").header("Cookie", &old_session);
    assert_eq!(send_form(&cluster.nodes[0], sign_out).status, 303);
    assert!(!can_open_console(&cluster.nodes[0], &old_session));
    wait_until("the other node ends it", || {
        (!can_open_console(&cluster.nodes[1], &old_session)).then_some(())
    });

    let new_session = sign_in(&cluster.nodes[0], &token).expect("a session");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    cluster.nodes.iter().for_each(Node::wait_ready);
    for node in &cluster.nodes {
        assert!(!can_open_console(node, &old_session), "{} has forgotten the sign-out", node.name);
        assert!(can_open_console(node, &new_session), "{} has ended another session", node.name);
    }
}

#[test]
fn session_cannot_be_used_as_token() {
    let (_dir, node) = Node::standalone(&[]);
    let token = add_root(&node);
    let cookie = sign_in(&node, &token).expect("a session");
    assert!(can_open_console(&node, &cookie));
    let (_, session) = cookie.split_once('=').expect("a cookie");

    assert_eq!(sign_in(&node, session), None);
    assert_eq!(node.send(&with_token("/v1/buckets", &token)).status, 200);
    assert_eq!(node.send(&with_token("/v1/buckets", session)).status, 401);
    let reply = Redis::connect(&node.resp).call(&["AUTH", session]);
    assert!(reply.starts_with("-WRONGPASS"), "{reply}");
}

#[test]
fn audit_log_omits_tokens_and_limits_line_length() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = dir.path().join("audit");
    let (_dir, node) =
        Node::standalone(&["--audit-log", log.to_str().expect("plain"), "--audit-writes"]);
    let token = add_root(&node);

    let token_as_user = format!("Basic {}", STANDARD.encode(format!("{token}:")));
    let request = Request::get("/v1/buckets").header("Authorization", &token_as_user);
    assert_eq!(node.send(&request).status, 401);
    for name in [&token, &"n".repeat(10_000)] {
        let reply = Redis::connect(&node.resp).call(&["AUTH", name, "x"]);
        assert!(reply.starts_with("-WRONGPASS"), "{reply}");
    }
    let mut client = Redis::connect(&node.resp);
    assert_eq!(client.call(&["AUTH", &token]), "+OK");
    assert_eq!(client.call(&["SET", &"k".repeat(50_000), "v"]), "+OK");

    let text = wait_until("all events are logged", || {
        let text = std::fs::read_to_string(&log).ok()?;
        (text.contains("kkkk") && text.ends_with('\n')).then_some(text)
    });
    assert_eq!(text.matches("sign-in-failed").count(), 3);
    assert!(!text.contains(&token), "the log has the token");
    let max_len = text.lines().map(str::len).max();
    assert!(max_len < Some(5000), "a line has {max_len:?} bytes");
}

#[test]
fn page_stays_small_for_prefix_with_many_slashes() {
    let (_dir, node) = Node::standalone(&[]);
    let target = format!("/console/buckets?bucket=carts&prefix={}", "/".repeat(4000));
    let page = node.send(&Request::get(target));
    assert_eq!(page.status, 200);
    assert!(page.body.len() < 256 << 10, "{} bytes", page.body.len());
}

/// Extracts the cursor from the link to the next page.
fn cursor(page: &str) -> Option<&str> {
    page.split_once("after=")?.1.split(['"', '&']).next()
}

#[test]
fn continued_search_is_complete_and_leaks_no_keys() {
    /// Longer than a search's time limit.
    const STALL_DURATION: Duration = Duration::from_millis(2500);
    let mut cluster = Cluster::unstarted(2, &["--request-timeout", "10s"]);
    cluster.form(&["--init", "--partitions", "8", "--replicas", "1"]);
    let [node, other] = &cluster.nodes[..] else { panic!("two nodes") };
    // Each partition spans several pages, so that the search stops mid-partition, with a key as its cursor.
    let foreign_keys = (0..5000).map(|number| format!("theirs/{number}"));
    let own_keys: Vec<String> = (0..20).map(|number| format!("mine/own-{number:02}")).collect();
    let keys: Vec<String> = foreign_keys.chain(own_keys.clone()).collect();
    let mut client = Redis::connect(&node.resp);
    for keys in keys.chunks(500) {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
        assert_eq!(client.call(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()), "+OK");
    }
    let mut add =
        node.cli_command(&["user", "add", "team", "--token", "--grant", "list:redis.0/mine/"]);
    add.env("STATOR_TOKEN", add_root(node));
    let token = assert_success(&run(add));
    let search = |extra_query: &str| {
        let target = format!("/console/buckets?bucket=redis.0&text=own{extra_query}");
        String::from_utf8(node.send(&with_token(&target, token.trim())).body).expect("text")
    };

    let mut page = wait_until("a search runs out of time", || {
        other.freeze();
        let page = std::thread::scope(|scope| {
            let page = scope.spawn(|| search(""));
            std::thread::sleep(STALL_DURATION);
            other.resume();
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
    for key in own_keys {
        assert!(pages.contains(&key), "{key} was not found");
    }
}

#[test]
fn logs_show_the_token_that_locate_shows_and_not_the_key() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(dir.path(), "n1");
    node.start_in_shell("export STATOR_LOG=trace", &[]);
    node.wait_ready();
    assert_success(&node.cli(&["put", "sessions", "id-of-a-login", "ann"]));
    assert_success(&node.cli(&["get", "sessions", "id-of-a-login"]));
    let location = assert_success(&node.cli(&["locate", "sessions", "id-of-a-login"]));
    node.stop();
    let log = node.read_log();
    assert!(!log.contains("id-of-a-login"), "{log}");
    let (_, rest) = log.split_once("sessions/#").expect("the requests are logged");
    let token: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
    assert!(token.len() > 8 && location.contains(&token), "{token} is not in {location}");
}

#[test]
fn password_in_a_url_is_refused_and_not_repeated() {
    for (line, variable) in [
        ("get a b --endpoint http://me:hunter2@127.0.0.1:1", "STATOR_PASSWORD"),
        ("cluster status --endpoint 127.0.0.1:1,http://hunter2@127.0.0.1:1", "STATOR_TOKEN"),
        ("import redis.0 redis://:hunter2@127.0.0.1:1", "REDISCLI_AUTH"),
    ] {
        let output = Cluster::shared().nodes[0].cli(&line.split(' ').collect::<Vec<_>>());
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(2), "{message}");
        assert!(message.contains(variable) && !message.contains("hunter2"), "{message}");
    }
}
