//! Determines which permission each request requires, by sending it to a real node as users that have exactly
//! one permission or all but one. The result must match the table in `docs/reference/permissions.md`
//! (`UPDATE_RIGHTS=1` regenerates it).

mod native;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use stator_wire::secret::Secret;

use self::native::native_cases;
use self::requests::{Case, console_cases, http_cases, redis_cases};
use crate::harness::{Node, Request, SECRET, path, read};

const PERMISSIONS: [&str; 8] =
    ["read", "write", "delete", "list", "admin", "monitor", "backup", "cluster"];
const TABLE_START: &str = "<!-- rights -->\n";
const TABLE_END: &str = "<!-- /rights -->\n";

/// A node with test users and one object in each bucket.
pub(super) struct Fixture {
    pub(super) node: Node,
    tokens: BTreeMap<String, String>,
    _dir: tempfile::TempDir,
}

/// A user's token, or `None` for an anonymous request.
pub(super) type Token<'a> = Option<&'a str>;

/// Whether a request passed the permission check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The request was authorized, though it may have failed for another reason.
    Allowed,
    Denied(String),
}

/// An existing and a missing key. A denial must not reveal which is which.
const KEYS: [&str; 2] = ["k-there", "k-never"];

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = dir.path().join("stator.toml");
        let secret = dir.path().join("secret");
        std::fs::write(&secret, SECRET).expect("writable");
        std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");
        std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
        let config = config.to_str().expect("plain").to_owned();
        let mut node = Node::new(dir.path(), "n1").with_flags(&["--config", &config]);
        node.start(&[]);
        node.wait_ready();
        for bucket in ["carts", "redis.0", "strong.carts", "strong.redis.0"] {
            let response = node.send(&Request::put(format!("/v1/kv/{bucket}/k-there"), "1"));
            assert!(response.status < 300, "{response:?}");
        }
        let mut fixture = Self { node, tokens: BTreeMap::new(), _dir: dir };
        fixture.add_user("nothing", &[]);
        for permission in PERMISSIONS {
            fixture.add_user(permission, &[permission]);
            let grants_permission = |other: &str| {
                let implies = matches!(
                    (other, permission),
                    ("cluster", "backup" | "monitor") | ("backup", "monitor")
                );
                other == permission || implies
            };
            let others: Vec<&str> =
                PERMISSIONS.into_iter().filter(|other| !grants_permission(other)).collect();
            fixture.add_user(&format!("no-{permission}"), &others);
        }
        fixture
    }

    fn add_user(&mut self, name: &str, permissions: &[&str]) {
        let grant = |permission: &&str| match *permission {
            "monitor" | "backup" | "cluster" => (*permission).to_owned(),
            permission => format!("{permission}:*"),
        };
        let grants: Vec<String> = permissions.iter().map(grant).collect();
        let admin = Secret::new(SECRET.as_bytes().to_vec()).admin_token();
        let add = Request::new("POST", format!("/v1/users/{name}"))
            .header("Authorization", &format!("Bearer {admin}"))
            .body(json!({ "grant": grants, "token": true }).to_string());
        let response = self.node.send(&add);
        assert_eq!(response.status, 201, "{}", String::from_utf8_lossy(&response.body));
        let token = response.json()["token"].as_str().expect("a token").to_owned();
        self.tokens.insert(name.to_owned(), token);
    }

    fn token(&self, name: &str) -> &str {
        &self.tokens[name]
    }

    /// Returns whether the request is allowed, and asserts that this doesn't depend on whether the key
    /// exists.
    fn is_allowed(&self, case: &Case, token: Token<'_>) -> bool {
        let [existing, missing] = KEYS.map(|key| match (case.send)(self, token, key) {
            Verdict::Denied(text) => Verdict::Denied(text.replace(key, "KEY")),
            Verdict::Allowed => Verdict::Allowed,
        });
        assert_eq!(existing, missing, "{}", case.label);
        if let Verdict::Denied(text) = &existing {
            let has_advice =
                ["permission", "sign in", "uthenticat"].iter().any(|word| text.contains(word));
            assert!(has_advice, "{}: {text}", case.label);
        }
        existing == Verdict::Allowed
    }

    /// Computes a table row: one cell for anonymous clients, then one per permission, with `✓` if it is
    /// sufficient and `+` if it is required along with others.
    fn cells(&self, case: &Case) -> Vec<&'static str> {
        let (anonymous, any_user) =
            (self.is_allowed(case, None), self.is_allowed(case, Some(self.token("nothing"))));
        let sufficient =
            PERMISSIONS.map(|permission| self.is_allowed(case, Some(self.token(permission))));
        assert!(
            !any_user || !sufficient.contains(&false),
            "{}: a permission reduces access",
            case.label
        );
        let is_required =
            |permission| !self.is_allowed(case, Some(self.token(&format!("no-{permission}"))));
        let cell = |(permission, is_sufficient)| match is_sufficient {
            true => "✓",
            false if !sufficient.contains(&true) && is_required(permission) => "+",
            false => "",
        };
        let anonymous = if anonymous { "✓" } else { "" };
        [anonymous].into_iter().chain(PERMISSIONS.into_iter().zip(sufficient).map(cell)).collect()
    }
}

/// Renders the table for one API. Requests with the same cells share a row.
fn table(fixture: &Fixture, title: &str, cases: &[Case]) -> String {
    let mut rows: Vec<(Vec<&str>, Vec<&str>)> = Vec::new();
    for case in cases {
        let cells = fixture.cells(case);
        match rows.iter_mut().find(|(row_cells, _)| *row_cells == cells) {
            Some((_, names)) => names.push(&case.label),
            None => rows.push((cells, vec![&case.label])),
        }
    }
    let mut text = format!("\n| {title} | nobody | {} |\n", PERMISSIONS.join(" | "));
    writeln!(text, "|{}", " --- |".repeat(PERMISSIONS.len() + 2))
        .expect("memory can be written to");
    for (cells, names) in rows {
        let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
        writeln!(text, "| {} | {} |", names.join(" "), cells.join(" | "))
            .expect("memory can be written to");
    }
    text
}

#[test]
fn required_permissions_match_manual() {
    let fixture = Fixture::new();
    let (http, redis) = (http_cases(), redis_cases());
    assert_covers_all_routes(&fixture, &http);
    assert_covers_all_commands(&fixture, &redis);
    let measured = [
        table(&fixture, "HTTP", &http),
        table(&fixture, "Redis", &redis),
        table(&fixture, "native", &native_cases()),
        table(&fixture, "console", &console_cases()),
    ]
    .concat();
    let manual = read("docs/reference/permissions.md");
    let (before, rest) =
        manual.split_once(TABLE_START).expect("the manual has a place for the table");
    let (documented, after) = rest.split_once(TABLE_END).expect("the table has an end");
    if std::env::var_os("UPDATE_RIGHTS").is_some() {
        let updated = [before, TABLE_START, &measured, "\n", TABLE_END, after].concat();
        std::fs::write(path("docs/reference/permissions.md"), updated).expect("writable");
        return;
    }
    assert_eq!(
        documented.trim(),
        measured.trim(),
        "run this test with UPDATE_RIGHTS=1 and review the diff"
    );
}

fn assert_covers_all_routes(fixture: &Fixture, cases: &[Case]) {
    let covered: BTreeSet<&str> = cases.iter().map(|covered| &*covered.label).collect();
    let request = Request::get("/openapi.json")
        .header("Authorization", &format!("Bearer {}", fixture.token("nothing")));
    let spec = fixture.node.send(&request).json();
    for (path, item) in spec["paths"].as_object().expect("paths") {
        for method in
            item.as_object().expect("operations").keys().filter(|method| *method != "head")
        {
            let route = format!("{} {path}", method.to_uppercase());
            assert!(covered.contains(&*route), "{route} is not in this table");
        }
    }
}

fn assert_covers_all_commands(fixture: &Fixture, cases: &[Case]) {
    let covered: BTreeSet<&str> =
        cases.iter().filter_map(|case| case.label.split(' ').next()).collect();
    let mut client = crate::harness::Redis::connect(&fixture.node.resp);
    client.call(&["AUTH", fixture.token("nothing")]);
    let commands = client.command("COMMAND LIST");
    for command in commands.trim_matches(['[', ']']).split(", ") {
        let command = command.to_uppercase();
        assert!(covered.contains(&*command), "{command} is not in this table");
    }
}

/// The set has more deleted members than a replica scans, so the listing has to read the set itself.
#[test]
fn listing_resolves_disputed_keys_without_read_permission() {
    let fixture = Fixture::new();
    let members: Vec<String> = (0..300).map(|member| member.to_string()).collect();
    let mut client = crate::harness::Redis::connect(&fixture.node.resp);
    client.call(&["AUTH", fixture.token("no-admin")]);
    for command in ["SADD", "SREM"] {
        assert!(
            client.command(&format!("{command} emptied {}", members.join(" "))).ends_with("300")
        );
    }
    client.call(&["AUTH", fixture.token("list")]);
    assert_eq!(client.command("KEYS *"), "[k-there]");
    let listing = Request::new("GET", "/v1/kv/redis.0?prefix=e")
        .header("Authorization", &format!("Bearer {}", fixture.token("list")));
    let response = fixture.node.send(&listing);
    assert!(response.status == 200 && !response.body.contains(&b'{'), "{response:?}");
}
