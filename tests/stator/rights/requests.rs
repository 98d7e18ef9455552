//! The requests of the table. Those that would change the cluster are invalid in a way that a node notices only after
//! it has checked the client's rights.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Reply, Token, World};
use crate::harness::{Redis, Request};

type Send = Box<dyn Fn(&World, Token<'_>, &str) -> Reply>;

/// A kind of request.
pub(super) struct Asked {
    /// As it appears in the manual.
    pub(super) what: String,
    /// Sends it for an object with this key, if it is about one.
    pub(super) send: Send,
}

fn asked(what: &str, send: impl Fn(&World, Token<'_>, &str) -> Reply + 'static) -> Asked {
    Asked { what: what.to_owned(), send: Box::new(send) }
}

/// Sends a request over HTTP. A page that leads to the place where people sign in is a refusal, too.
fn over_http(world: &World, token: Token<'_>, request: Request) -> Reply {
    let origin = format!("http://{}", world.node.http);
    let request = request.header("Origin", &origin);
    let request = match token {
        Some(token) => request.header("Authorization", &format!("Bearer {token}")),
        None => request,
    };
    let answer = world.node.send(&request);
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    let signs_in =
        answer.header("location").is_some_and(|place| place.starts_with("/console/sign-in"));
    if signs_in {
        return Reply::Denied("sign in".to_owned());
    }
    // The lines of a batch have problems of their own.
    let is_line = ["401", "403"]
        .iter()
        .any(|status| text.contains(&format!("{{\"index\":0,\"status\":{status}")));
    if !matches!(answer.status, 401 | 403) && !is_line {
        return Reply::Allowed;
    }
    let detail = serde_json::from_str::<serde_json::Value>(&text).ok();
    let detail = detail.and_then(|problem| Some(problem["detail"].as_str()?.to_owned()));
    Reply::Denied(detail.unwrap_or(text))
}

/// A route, with the rest of its target and a body.
fn route(
    method: &'static str,
    path: &'static str,
    (query, body): (&'static str, &'static str),
) -> Asked {
    asked(&format!("{method} {path}"), move |world, token, key| {
        let target =
            path.replace("{bucket}", "carts").replace("{key}", key).replace("{name}", "nobody");
        let target = target.replace("{partition}", "0");
        let body = body.replace("KEY", key);
        over_http(world, token, Request::new(method, format!("{target}{query}")).body(body))
    })
}

pub(super) fn http() -> Vec<Asked> {
    let plain = ("", "");
    let object = "/v1/kv/{bucket}/{key}";
    let mut all = vec![
        route("GET", object, plain),
        route("PUT", object, ("", "2")),
        route("DELETE", object, plain),
        route("POST", object, ("?add=one", "")),
        route("GET", "/v1/kv/{bucket}", plain),
        route("DELETE", "/v1/kv/{bucket}", ("?prefix=none", "")),
        route("GET", "/v1/locate/{bucket}/{key}", plain),
        route("GET", "/v1/replica/{bucket}/{key}", plain),
        route("GET", "/v1/buckets", plain),
        route("GET", "/v1/buckets/{bucket}", plain),
        route("PUT", "/v1/buckets/{bucket}", ("", "{\"ttl\": null}")),
        route("DELETE", "/v1/buckets/{bucket}", plain),
        route("GET", "/v1/changes/{bucket}", ("?since=now&follow=false", "")),
        route("GET", "/v1/stored", plain),
        route("GET", "/v1/stored/{bucket}", plain),
    ];
    for (what, operation) in [
        ("get", "[{\"op\":\"get\",\"bucket\":\"carts\",\"key\":\"KEY\"}]"),
        ("put", "[{\"op\":\"put\",\"bucket\":\"carts\",\"key\":\"KEY\",\"text\":\"2\"}]"),
        ("delete", "[{\"op\":\"delete\",\"bucket\":\"carts\",\"key\":\"KEY\"}]"),
    ] {
        let asked = route("POST", "/v1/batch", ("", operation));
        all.push(Asked { what: format!("POST /v1/batch ({what})"), ..asked });
    }
    all.push(asked("POST /v1/batch", |world, token, _| {
        over_http(world, token, Request::new("POST", "/v1/batch").body(""))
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
        all.push(route("GET", path, plain));
    }
    for path in ["stage", "commit", "discard", "recover", "rescue", "make-strong"] {
        let target = format!("/v1/cluster/{path}");
        all.push(asked(&format!("POST {target}"), move |world, token, _| {
            over_http(world, token, Request::new("POST", format!("{target}?no=1")).body("{}"))
        }));
    }
    let invalid = ("?no=1", "{}");
    all.push(route("PUT", "/v1/backup", invalid));
    all.push(route("POST", "/v1/backup/complete", invalid));
    all.push(route("GET", "/v1/backup/{partition}", plain));
    all.push(route("DELETE", "/v1/users", invalid));
    for method in ["POST", "PATCH", "DELETE"] {
        all.push(route(method, "/v1/users/{name}", invalid));
    }
    all
}

/// Commands with examples of their arguments. Those that depend on the value are sent to a strong database.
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
const STRONG: &[&str] = &[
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

fn command(line: &'static str, database: &'static str) -> Asked {
    let words: Vec<&str> = line.split(' ').collect();
    let is_subcommand = ["ACL", "CLIENT", "CONFIG", "COMMAND", "SCRIPT"].contains(&words[0]);
    let what = match words.last() {
        Some(&"NX") => "SET NX".to_owned(),
        _ if is_subcommand => words[..2].join(" "),
        _ => words[0].to_owned(),
    };
    asked(&what, move |world, token, key| {
        let mut client = Redis::connect(&world.node.resp);
        let mut say = |line: &str| {
            let said = |word| match word {
                "KEY" => key,
                "NOTHING" => "",
                word => word,
            };
            let words: Vec<&str> = line.split(' ').map(said).collect();
            client.send(&words);
            client.reply()
        };
        if let Some(token) = token {
            assert_eq!(say(&format!("AUTH {token}")), "+OK");
            assert_eq!(say(&format!("SELECT {database}")), "+OK");
        }
        let reply = say(line);
        let is_denied = ["-NOAUTH", "-NOPERM"].iter().any(|prefix| reply.starts_with(prefix));
        if is_denied { Reply::Denied(reply) } else { Reply::Allowed }
    })
}

pub(super) fn redis() -> Vec<Asked> {
    let usual = COMMANDS.iter().flat_map(|(first, more)| [first].into_iter().chain(*more));
    let usual = usual.map(|line| command(line, "0"));
    usual.chain(STRONG.iter().map(|line| command(line, "16"))).collect()
}

fn form(what: &str, place: &'static str, body: &'static str) -> Asked {
    asked(what, move |world, token, key| {
        let request = Request::new("POST", place)
            .header("Content-Type", "application/x-www-form-urlencoded")
            .body(body.replace("KEY", key));
        over_http(world, token, request)
    })
}

/// A stream of changes, which has no end: only the first line of its answer is read.
fn events(what: &str, place: &'static str) -> Asked {
    asked(what, move |world, token, key| {
        let mut socket = TcpStream::connect(&world.node.http).expect("the node listens");
        let token =
            token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
        let (place, host) = (place.replace("KEY", key), &world.node.http);
        write!(socket, "GET {place} HTTP/1.1\r\nHost: {host}\r\n{token}\r\n")
            .expect("the node reads");
        let mut line = [0; 12];
        socket.read_exact(&mut line).expect("an answer");
        match &line[9..] {
            b"401" | b"403" => Reply::Denied("sign in, or ask for the right".to_owned()),
            _ => Reply::Allowed,
        }
    })
}

pub(super) fn console() -> Vec<Asked> {
    let page = |what: &str, place: &'static str| {
        asked(what, move |world, token, key| {
            over_http(world, token, Request::get(place.replace("KEY", key)))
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
