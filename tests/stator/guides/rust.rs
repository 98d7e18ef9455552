//! Compiles and runs the samples in `docs/rust.md`.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stator_client::types::ScoreQuery;
use stator_client::{Bucket, Decided, KeysQuery, Merge, RingClient, RingOptions};

use super::markdown::Page;
use crate::harness::{Node, read};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Cart {
    items: BTreeSet<String>,
}

impl Merge for Cart {
    fn merge(siblings: Vec<Self>) -> Self {
        Self { items: siblings.into_iter().flat_map(|cart| cart.items).collect() }
    }
}

async fn samples(endpoint: &str) -> Result<(), Box<dyn Error>> {
    let client = RingClient::new(RingOptions::new(endpoint.parse()?));

    let carts: Bucket<Cart> = client.bucket("carts");
    let add_apples = |cart: &mut Cart| {
        cart.items.insert("apples".to_owned());
    };
    let (cart, _) = carts.update_keeping_expiry("alice", add_apples).await?;
    assert!(cart.items.contains("apples"));

    let puts = ["bob", "carol"].map(|key| (key, cart.clone(), None));
    for result in carts.put_many(&puts).await? {
        result?;
    }
    let found = carts.get_many(&["bob", "dave"]).await?;
    assert!(found[0].value.is_some() && found[1].value.is_none());

    let mut likes = client.counter("likes", "post-7").writer();
    likes.add(1).await?; // counts exactly once, whichever node fails
    client.set("followers", "bob").insert(["alice"]).await?;
    assert!(client.set("followers", "bob").contains("alice").await?);

    let board = client.sorted_set("boards", "week-7");
    board.add("ann", 50).await?;
    board.add("bob", 70).await?;
    let top = board.by_score(&ScoreQuery::top(10)).await?;
    assert_eq!(top.members[0], ("bob".into(), 70.0));
    assert_eq!(board.rank_from_top("ann").await?.map(|ann| ann.rank), Some(1));
    assert_eq!(board.count(60.0..).await?, 1);

    let jobs = client.strong("strong.jobs");
    if let Some(lock) = jobs.lock("report", Duration::from_secs(30)).await? {
        println!("this worker holds the lock, with fencing token {}", lock.token());
        lock.release().await?;
    }
    let version = jobs.get("leader").await?.map_or(0, |entry| entry.version);
    let decision = jobs.compare_and_set("leader", version, "worker 1").await?;
    assert!(matches!(decision, Decided::Done { .. }));

    let settings = [("conflicts".into(), "lww".into()), ("ttl".into(), 1800.into())];
    client.http().set_bucket(b"logins", &settings.into_iter().collect()).await?;

    let keys = client.keys(b"carts", KeysQuery::default());
    let mut keys = keys.with_start("alice").with_end("carol").descending();
    assert_eq!(keys.next().await?.map(|entry| entry.key), Some("bob".into()));

    assert_eq!(client.counter("likes", "post-7").get().await?, 1);
    Ok(())
}

#[test]
fn samples_run() {
    let (_dir, node) = Node::standalone(&[]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(samples(&format!("http://{}", node.http))).expect("every call succeeds");
}

#[test]
fn page_matches_samples() {
    let documented = Page::parse(&read("docs/rust.md")).lines_in("rust");
    assert!(documented.len() >= 20, "only {} lines were found", documented.len());
    let mut source = include_str!("rust.rs").lines().map(str::trim);
    for line in documented {
        assert!(
            source.any(|source_line| source_line == line),
            "this line is missing or out of order in this file: {line}"
        );
    }
}

#[test]
fn documented_dependencies_match_workspace() {
    let manifest = |text: &str| text.parse::<toml::Table>().expect("TOML");
    let documented = manifest(&Page::parse(&read("docs/rust.md")).lines_in("toml").join("\n"));
    let workspace = manifest(&read("Cargo.toml"));
    let dependencies = documented["dependencies"].as_table().expect("a table");
    assert_eq!(dependencies.keys().collect::<Vec<_>>(), ["serde", "stator-client", "tokio"]);
    for (name, documented) in dependencies {
        let actual = &workspace["workspace"]["dependencies"][name];
        let text = |entry: &toml::Value, key| Some(entry.get(key)?.as_str()?.to_owned());
        if let Some(path) = text(documented, "path") {
            assert_eq!(path.strip_prefix("../stator/"), text(actual, "path").as_deref());
        } else {
            let version = text(actual, "version").expect("a version");
            assert_eq!(text(documented, "version").as_deref(), version.split('.').next());
        }
    }
}
