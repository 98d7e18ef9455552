//! Which right each request requires: measured on a real node with users that have one right, or all but one. The table
//! in `docs/reference/permissions.md` is what this finds (`UPDATE_RIGHTS=1` writes it).

mod native;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use stator_wire::secret::Secret;

use self::native::native;
use self::requests::{Asked, console, http, redis};
use crate::harness::{Node, Request, path, read};

const RIGHTS: [&str; 8] =
    ["read", "write", "delete", "list", "admin", "monitor", "backup", "cluster"];
const SECRET: &str = "correct horse battery staple";
const BEGIN: &str = "<!-- rights -->\n";
const END: &str = "<!-- /rights -->\n";

/// A node with users, and an object that exists.
pub(super) struct World {
    pub(super) node: Node,
    tokens: BTreeMap<String, String>,
    _dir: tempfile::TempDir,
}

/// Who sends a request: nobody, or a user's token.
pub(super) type Token<'a> = Option<&'a str>;

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The client may do it, though it may have failed for another reason.
    Allowed,
    Denied(String),
}

/// What exists, and what doesn't: a refusal must not tell them apart.
const KEYS: [&str; 2] = ["k-there", "k-never"];

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = dir.path().join("stator.toml");
        let secret = dir.path().join("secret");
        std::fs::write(&secret, SECRET).expect("writable");
        std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");
        std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
        let config = config.to_str().expect("plain").to_owned();
        let mut node = Node::new(dir.path(), "n1").with(&["--config", &config]);
        node.start(&[]);
        node.wait_ready();
        for bucket in ["carts", "redis.0", "strong.carts", "strong.redis.0"] {
            let stored = node.send(&Request::put(format!("/v1/kv/{bucket}/k-there"), "1"));
            assert!(stored.status < 300, "{stored:?}");
        }
        let mut world = Self { node, tokens: BTreeMap::new(), _dir: dir };
        world.add("nothing", &[]);
        for right in RIGHTS {
            world.add(right, &[right]);
            let lacks = |other: &str| {
                let includes = matches!(
                    (other, right),
                    ("cluster", "backup" | "monitor") | ("backup", "monitor")
                );
                other == right || includes
            };
            let others: Vec<&str> = RIGHTS.into_iter().filter(|other| !lacks(other)).collect();
            world.add(&format!("no-{right}"), &others);
        }
        world
    }

    fn add(&mut self, name: &str, rights: &[&str]) {
        let grant = |right: &&str| match *right {
            "monitor" | "backup" | "cluster" => (*right).to_owned(),
            right => format!("{right}:*"),
        };
        let grants: Vec<String> = rights.iter().map(grant).collect();
        let admin = Secret::new(SECRET.as_bytes().to_vec()).admin_token();
        let add = Request::new("POST", format!("/v1/users/{name}"))
            .header("Authorization", &format!("Bearer {admin}"))
            .body(json!({ "grant": grants, "token": true }).to_string());
        let added = self.node.send(&add);
        assert_eq!(added.status, 201, "{}", String::from_utf8_lossy(&added.body));
        let token = added.json()["token"].as_str().expect("a token").to_owned();
        self.tokens.insert(name.to_owned(), token);
    }

    fn token(&self, name: &str) -> &str {
        &self.tokens[name]
    }

    /// Whether a client may send a request. The answer must not depend on what exists.
    fn may(&self, asked: &Asked, token: Token<'_>) -> bool {
        let [there, never] = KEYS.map(|key| match (asked.send)(self, token, key) {
            Reply::Denied(text) => Reply::Denied(text.replace(key, "KEY")),
            Reply::Allowed => Reply::Allowed,
        });
        assert_eq!(there, never, "{}", asked.what);
        if let Reply::Denied(text) = &there {
            let names_the_way =
                ["right", "sign in", "uthenticat"].iter().any(|word| text.contains(word));
            assert!(names_the_way, "{}: {text}", asked.what);
        }
        there == Reply::Allowed
    }

    /// The cells of a row: for nobody, and for each right whether it is enough, or required beside others.
    fn cells(&self, asked: &Asked) -> Vec<&'static str> {
        let (everybody, any) =
            (self.may(asked, None), self.may(asked, Some(self.token("nothing"))));
        let enough = RIGHTS.map(|right| self.may(asked, Some(self.token(right))));
        assert!(!any || !enough.contains(&false), "{}: a right takes something away", asked.what);
        let is_required = |right| !self.may(asked, Some(self.token(&format!("no-{right}"))));
        let cell = |(right, is_enough)| match is_enough {
            true => "✓",
            false if !enough.contains(&true) && is_required(right) => "+",
            false => "",
        };
        let everybody = if everybody { "✓" } else { "" };
        [everybody].into_iter().chain(RIGHTS.into_iter().zip(enough).map(cell)).collect()
    }
}

/// The rows of one API. Requests with the same cells share a row.
fn table(world: &World, title: &str, all: &[Asked]) -> String {
    let mut rows: Vec<(Vec<&str>, Vec<&str>)> = Vec::new();
    for asked in all {
        let cells = world.cells(asked);
        match rows.iter_mut().find(|(known, _)| *known == cells) {
            Some((_, names)) => names.push(&asked.what),
            None => rows.push((cells, vec![&asked.what])),
        }
    }
    let mut text = format!("\n| {title} | nobody | {} |\n", RIGHTS.join(" | "));
    writeln!(text, "|{}", " --- |".repeat(RIGHTS.len() + 2)).expect("memory can be written to");
    for (cells, names) in rows {
        let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
        writeln!(text, "| {} | {} |", names.join(" "), cells.join(" | "))
            .expect("memory can be written to");
    }
    text
}

#[test]
fn each_request_requires_the_rights_in_the_manual() {
    let world = World::new();
    let (http, redis) = (http(), redis());
    every_route_is_asked(&world, &http);
    every_command_is_asked(&world, &redis);
    let measured = [
        table(&world, "HTTP", &http),
        table(&world, "Redis", &redis),
        table(&world, "native", &native()),
        table(&world, "console", &console()),
    ]
    .concat();
    let manual = read("docs/reference/permissions.md");
    let (before, rest) = manual.split_once(BEGIN).expect("the manual has a place for the table");
    let (written, after) = rest.split_once(END).expect("the table has an end");
    if std::env::var_os("UPDATE_RIGHTS").is_some() {
        let whole = [before, BEGIN, &measured, "\n", END, after].concat();
        std::fs::write(path("docs/reference/permissions.md"), whole).expect("writable");
        return;
    }
    assert_eq!(
        written.trim(),
        measured.trim(),
        "run this test with UPDATE_RIGHTS=1, and look at the difference"
    );
}

fn every_route_is_asked(world: &World, all: &[Asked]) {
    let asked: BTreeSet<&str> = all.iter().map(|asked| &*asked.what).collect();
    let request = Request::get("/openapi.json")
        .header("Authorization", &format!("Bearer {}", world.token("nothing")));
    let described = world.node.send(&request).json();
    for (path, item) in described["paths"].as_object().expect("paths") {
        for method in
            item.as_object().expect("operations").keys().filter(|method| *method != "head")
        {
            let what = format!("{} {path}", method.to_uppercase());
            assert!(asked.contains(&*what), "{what} is not in this table");
        }
    }
}

fn every_command_is_asked(world: &World, all: &[Asked]) {
    let asked: BTreeSet<&str> =
        all.iter().filter_map(|asked| asked.what.split(' ').next()).collect();
    let mut client = crate::harness::Redis::connect(&world.node.resp);
    client.ask(&["AUTH", world.token("nothing")]);
    let commands = client.say("COMMAND LIST");
    for command in commands.trim_matches(['[', ']']).split(", ") {
        let command = command.to_uppercase();
        assert!(asked.contains(&*command), "{command} is not in this table");
    }
}

/// A replica doesn't examine so many deleted members, so the listing reads the set.
#[test]
fn a_listing_decides_disputed_keys_without_the_right_to_read() {
    let world = World::new();
    let members: Vec<String> = (0..300).map(|member| member.to_string()).collect();
    let mut client = crate::harness::Redis::connect(&world.node.resp);
    client.ask(&["AUTH", world.token("no-admin")]);
    for command in ["SADD", "SREM"] {
        assert!(client.say(&format!("{command} emptied {}", members.join(" "))).ends_with("300"));
    }
    client.ask(&["AUTH", world.token("list")]);
    assert_eq!(client.say("KEYS *"), "[k-there]");
    let listing = Request::new("GET", "/v1/kv/redis.0?prefix=e")
        .header("Authorization", &format!("Bearer {}", world.token("list")));
    let response = world.node.send(&listing);
    assert!(response.status == 200 && !response.body.contains(&b'{'), "{response:?}");
}
