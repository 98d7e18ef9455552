//! The requests in the permission table. Those that would change the cluster are deliberately invalid, in a
//! way that is detected only after the permission check.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Fixture, Token, Verdict};
use crate::harness::{Redis, Request};

type SendFn = Box<dyn Fn(&Fixture, Token<'_>, &str) -> Verdict>;

/// One kind of request to test.
pub(super) struct Case {
    /// The request's name in the manual.
    pub(super) label: String,
    /// Sends the request, using the given key if it addresses an object.
    pub(super) send: SendFn,
}

fn case(label: &str, send: impl Fn(&Fixture, Token<'_>, &str) -> Verdict + 'static) -> Case {
    Case { label: label.to_owned(), send: Box::new(send) }
}

/// Sends a request over HTTP. A redirect to the sign-in page also counts as a denial.
fn send_http(fixture: &Fixture, token: Token<'_>, request: Request) -> Verdict {
    let origin = format!("http://{}", fixture.node.http);
    let request = request.header("Origin", &origin);
    let request = match token {
        Some(token) => request.header("Authorization", &format!("Bearer {token}")),
        None => request,
    };
    let response = fixture.node.send(&request);
    let text = String::from_utf8_lossy(&response.body).into_owned();
    let redirects_to_sign_in = response
        .header("location")
        .is_some_and(|location| location.starts_with("/console/sign-in"));
    if redirects_to_sign_in {
        return Verdict::Denied("sign in".to_owned());
    }
    // Each line of a batch response has its own status.
    let is_line_denied = ["401", "403"]
        .iter()
        .any(|status| text.contains(&format!("{{\"index\":0,\"status\":{status}")));
    if !matches!(response.status, 401 | 403) && !is_line_denied {
        return Verdict::Allowed;
    }
    let detail = serde_json::from_str::<serde_json::Value>(&text).ok();
    let detail = detail.and_then(|problem| Some(problem["detail"].as_str()?.to_owned()));
    Verdict::Denied(detail.unwrap_or(text))
}

/// Builds the case for an HTTP route, with a query string and a body.
fn route(
    method: &'static str,
    path: &'static str,
    (query, body): (&'static str, &'static str),
) -> Case {
    case(&format!("{method} {path}"), move |fixture, token, key| {
        let target =
            path.replace("{bucket}", "carts").replace("{key}", key).replace("{name}", "nobody");
        let target = target.replace("{partition}", "0");
        let body = body.replace("KEY", key);
        send_http(fixture, token, Request::new(method, format!("{target}{query}")).body(body))
    })
}

pub(super) fn http_cases() -> Vec<Case> {
    let empty = ("", "");
    let object = "/v1/kv/{bucket}/{key}";
    let mut cases = vec![
        route("GET", object, empty),
        route("PUT", object, ("", "2")),
        route("DELETE", object, empty),
        route("POST", object, ("?add=one", "")),
        route("GET", "/v1/kv/{bucket}", empty),
        route("DELETE", "/v1/kv/{bucket}", ("?prefix=none", "")),
        route("GET", "/v1/locate/{bucket}/{key}", empty),
        route("GET", "/v1/replica/{bucket}/{key}", empty),
        route("GET", "/v1/buckets", empty),
        route("GET", "/v1/buckets/{bucket}", empty),
        route("PUT", "/v1/buckets/{bucket}", ("", "{\"ttl\": null}")),
        route("DELETE", "/v1/buckets/{bucket}", empty),
        route("GET", "/v1/changes/{bucket}", ("?since=now&follow=false", "")),
        route("GET", "/v1/stored", empty),
        route("GET", "/v1/stored/{bucket}", empty),
    ];
    for (label, operation) in [
        ("get", "[{\"op\":\"get\",\"bucket\":\"carts\",\"key\":\"KEY\"}]"),
        ("put", "[{\"op\":\"put\",\"bucket\":\"carts\",\"key\":\"KEY\",\"text\":\"2\"}]"),
        ("delete", "[{\"op\":\"delete\",\"bucket\":\"carts\",\"key\":\"KEY\"}]"),
    ] {
        let batch = route("POST", "/v1/batch", ("", operation));
        cases.push(Case { label: format!("POST /v1/batch ({label})"), ..batch });
    }
    cases.push(case("POST /v1/batch", |fixture, token, _| {
        send_http(fixture, token, Request::new("POST", "/v1/batch").body(""))
    }));
    for path in [
        "/v1/members",
        "/v1/cluster",
        "/v1/cluster/plan",
        "/v1/cluster/staleness",
        "/v1/cluster/top",
        "/v1/node",
        "/v1/node/history",
        "/v1/node/stored",
        "/metrics",
        "/v1/users",
        "/v1/users/{name}",
        "/v1/backup",
        "/openapi.json",
        "/console",
        "/livez",
        "/readyz",
    ] {
        cases.push(route("GET", path, empty));
    }
    for path in ["stage", "commit", "cancel", "discard", "recover", "rescue", "make-strong"] {
        let target = format!("/v1/cluster/{path}");
        cases.push(case(&format!("POST {target}"), move |fixture, token, _| {
            send_http(fixture, token, Request::new("POST", format!("{target}?no=1")).body("{}"))
        }));
    }
    let invalid = ("?no=1", "{}");
    cases.push(route("PUT", "/v1/backup", invalid));
    cases.push(route("POST", "/v1/backup/complete", invalid));
    cases.push(route("POST", "/v1/backup/restore", invalid));
    cases.push(route("POST", "/v1/node/leftovers", invalid));
    cases.push(route("POST", "/v1/node/acknowledge-loss", invalid));
    cases.push(route("POST", "/v1/node/pause-collection", invalid));
    cases.push(route("GET", "/v1/backup/{partition}", empty));
    cases.push(route("DELETE", "/v1/users", invalid));
    for method in ["POST", "PATCH", "DELETE"] {
        cases.push(route(method, "/v1/users/{name}", invalid));
    }
    cases
}

/// Redis commands with sample arguments. Commands that need a strong database are in `STRONG_COMMANDS`.
const COMMANDS: &[(&str, &[&str])] = &[
    (
        "GET KEY",
        &[
            "STRLEN KEY",
            "GETRANGE KEY 0 1",
            "SUBSTR KEY 0 1",
            "MGET KEY",
            "EXISTS KEY",
            "TYPE KEY",
            "TTL KEY",
            "PTTL KEY",
            "EXPIRETIME KEY",
            "PEXPIRETIME KEY",
        ],
    ),
    ("SET KEY 1", &["SETEX KEY 9 1", "PSETEX KEY 9999 1", "MSET KEY 1"]),
    (
        "GETEX KEY",
        &[
            "EXPIRE KEY 999",
            "PEXPIRE KEY 99999",
            "EXPIREAT KEY 99999999999",
            "PEXPIREAT KEY 99999999999999",
            "PERSIST KEY",
        ],
    ),
    (
        "HGET KEY f",
        &[
            "HMGET KEY f",
            "HGETALL KEY",
            "HLEN KEY",
            "HKEYS KEY",
            "HVALS KEY",
            "HEXISTS KEY f",
            "HSTRLEN KEY f",
            "HRANDFIELD KEY",
        ],
    ),
    (
        "SMEMBERS KEY",
        &[
            "SISMEMBER KEY m",
            "SMISMEMBER KEY m",
            "SCARD KEY",
            "SRANDMEMBER KEY",
            "SINTER KEY",
            "SINTERCARD 1 KEY",
            "SUNION KEY",
            "SDIFF KEY",
            "PFCOUNT KEY",
        ],
    ),
    ("HSET KEY f 1", &["HMSET KEY f 1", "HINCRBY KEY f 1", "HINCRBYFLOAT KEY f 1", "HDEL KEY f"]),
    ("SADD KEY m", &["SREM KEY m", "SMOVE KEY KEY m", "PFADD KEY m", "PFMERGE KEY KEY"]),
    ("SINTERSTORE KEY KEY", &["SUNIONSTORE KEY KEY", "SDIFFSTORE KEY KEY"]),
    (
        "ZCARD KEY",
        &[
            "ZCOUNT KEY 0 1",
            "ZSCORE KEY m",
            "ZMSCORE KEY m",
            "ZRANK KEY m",
            "ZREVRANK KEY m",
            "ZRANGE KEY 0 1",
            "ZREVRANGE KEY 0 1",
            "ZRANGEBYSCORE KEY 0 1",
            "ZREVRANGEBYSCORE KEY 0 1",
            "SORT KEY",
        ],
    ),
    (
        "ZADD KEY 1 m",
        &[
            "ZINCRBY KEY 1 m",
            "ZREM KEY m",
            "ZREMRANGEBYRANK KEY 0 1",
            "ZREMRANGEBYSCORE KEY 0 1",
            "ZINTERSTORE KEY 1 KEY",
            "ZUNIONSTORE KEY 1 KEY",
        ],
    ),
    ("DEL KEY", &["UNLINK KEY", "GETDEL KEY"]),
    ("RENAME KEY KEY", &[]),
    ("SCAN 0", &["KEYS none", "DBSIZE", "SSCAN KEY 0", "HSCAN KEY 0", "ZSCAN KEY 0"]),
    (
        "SUBSCRIBE __keyevent@0__:set",
        &["PSUBSCRIBE __keyspace@0__:*", "UNSUBSCRIBE", "PUNSUBSCRIBE"],
    ),
    ("PUBLISH KEY hello", &["PUBSUB NUMSUB KEY"]),
    ("FLUSHDB NEVER", &["FLUSHALL NEVER"]),
    (
        "STATOR.GET carts KEY",
        &[
            "STATOR.PUT carts KEY NOTHING 1",
            "STATOR.DEL carts KEY NOTHING",
            "STATOR.LOCATE carts KEY",
        ],
    ),
    ("AUTH too many words", &["HELLO", "QUIT", "RESET"]),
    (
        "PING",
        &[
            "ECHO hello",
            "SELECT 1",
            "CLIENT ID",
            "COMMAND COUNT",
            "CONFIG GET save",
            "TIME",
            "INFO",
            "ROLE",
            "SENTINEL MASTERS",
            "ACL WHOAMI",
            "ACL LIST",
            "ACL USERS",
        ],
    ),
    ("MULTI", &["EXEC", "DISCARD", "UNWATCH"]),
];
const STRONG_COMMANDS: &[&str] = &[
    "WATCH KEY",
    "SETNX KEY 1",
    "HSETNX KEY f 1",
    "SPOP KEY",
    "ZPOPMIN KEY",
    "ZPOPMAX KEY",
    "GETSET KEY 1",
    "APPEND KEY 1",
    "SETRANGE KEY 0 1",
    "INCR KEY",
    "INCRBY KEY 1",
    "INCRBYFLOAT KEY 1",
    "DECR KEY",
    "DECRBY KEY 1",
    "SET KEY 1 NX",
    "EVAL return(1) 1 KEY",
    "EVALSHA abc 1 KEY",
    "SCRIPT LOAD return(1)",
    "SCRIPT FLUSH",
    "SCRIPT EXISTS abc",
];

fn command(line: &'static str, database: &'static str) -> Case {
    let args: Vec<&str> = line.split(' ').collect();
    let is_subcommand = ["ACL", "CLIENT", "CONFIG", "COMMAND", "SCRIPT"].contains(&args[0]);
    let label = match args.last() {
        Some(&"NX") => "SET NX".to_owned(),
        _ if is_subcommand => args[..2].join(" "),
        _ => args[0].to_owned(),
    };
    case(&label, move |fixture, token, key| {
        let mut client = Redis::connect(&fixture.node.resp);
        let mut execute = |line: &str| {
            let substitute = |word| match word {
                "KEY" => key,
                "NOTHING" => "",
                word => word,
            };
            let args: Vec<&str> = line.split(' ').map(substitute).collect();
            client.send(&args);
            client.reply()
        };
        if let Some(token) = token {
            assert_eq!(execute(&format!("AUTH {token}")), "+OK");
            assert_eq!(execute(&format!("SELECT {database}")), "+OK");
        }
        let reply = execute(line);
        let is_denied = ["-NOAUTH", "-NOPERM"].iter().any(|prefix| reply.starts_with(prefix));
        if is_denied { Verdict::Denied(reply) } else { Verdict::Allowed }
    })
}

pub(super) fn redis_cases() -> Vec<Case> {
    let regular = COMMANDS.iter().flat_map(|(first, rest)| [first].into_iter().chain(*rest));
    let regular = regular.map(|line| command(line, "0"));
    regular.chain(STRONG_COMMANDS.iter().map(|line| command(line, "16"))).collect()
}

fn form(label: &str, path: &'static str, body: &'static str) -> Case {
    case(label, move |fixture, token, key| {
        let request = Request::new("POST", path)
            .header("Content-Type", "application/x-www-form-urlencoded")
            .body(body.replace("KEY", key));
        send_http(fixture, token, request)
    })
}

/// Builds the case for an event stream. The stream never ends, so only the status line is read.
fn events(label: &str, path: &'static str) -> Case {
    case(label, move |fixture, token, key| {
        let mut socket = TcpStream::connect(&fixture.node.http).expect("the node listens");
        let token =
            token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
        let (path, host) = (path.replace("KEY", key), &fixture.node.http);
        write!(socket, "GET {path} HTTP/1.1\r\nHost: {host}\r\n{token}\r\n")
            .expect("the node reads");
        let mut line = [0; 12];
        socket.read_exact(&mut line).expect("an answer");
        match &line[9..] {
            b"401" | b"403" => Verdict::Denied("sign in, or ask for the permission".to_owned()),
            _ => Verdict::Allowed,
        }
    })
}

pub(super) fn console_cases() -> Vec<Case> {
    let page = |label: &str, path: &'static str| {
        case(label, move |fixture, token, key| {
            send_http(fixture, token, Request::get(path.replace("KEY", key)))
        })
    };
    vec![
        page("Overview", "/console"),
        page("Ring", "/console/ring"),
        page("Nodes", "/console/nodes"),
        page("Ring changes", "/console/changes"),
        page("Traffic", "/console/traffic"),
        page("Buckets", "/console/buckets"),
        page("Buckets: keys", "/console/buckets?bucket=carts"),
        page("Key", "/console/key?bucket=carts&key=KEY"),
        page("Key: edit", "/console/key?bucket=carts&key=KEY&edit=1"),
        events("Overview: live", "/console/events/"),
        events("Buckets: live", "/console/events/buckets"),
        events("Key: live", "/console/events/key?bucket=carts&key=KEY"),
        form("Key: save", "/console/key", "bucket=carts&key=KEY&action=put&value=2"),
        form("Key: delete", "/console/key", "bucket=carts&key=KEY&action=delete"),
        form("Ring changes: stage", "/console/changes", "action=stage&kind=none"),
        form("Ring changes: commit", "/console/changes", "action=commit"),
        form("Ring changes: discard", "/console/changes", "action=discard"),
        page("Sign in", "/console/sign-in"),
    ]
}
