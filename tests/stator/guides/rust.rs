//! Compiles and runs the Rust samples of the manual and of the client's README.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stator_client::types::ScoreQuery;
use stator_client::{Bucket, Decided, KeysQuery, Merge, RingClient, RingOptions};

use super::markdown::Page;
use crate::harness::{Node, read};

#[derive(Clone, Default, Serialize, Deserialize)]
struct WishList {
    items: BTreeSet<String>,
}

impl Merge for WishList {
    fn merge(siblings: Vec<Self>) -> Self {
        Self { items: siblings.into_iter().flat_map(|list| list.items).collect() }
    }
}

async fn samples(endpoint: &str) -> Result<(), Box<dyn Error>> {
    let client = RingClient::new(RingOptions::new(endpoint.parse()?));

    let wishes: Bucket<WishList> = client.bucket("wishes");
    let add_apples = |list: &mut WishList| {
        list.items.insert("apples".to_owned());
    };
    let (list, _) = wishes.update("alice", add_apples).await?;
    assert!(list.items.contains("apples"));

    let puts = ["bob", "carol"].map(|key| (key, list.clone(), None));
    for result in wishes.put_many(&puts).await? {
        result?;
    }
    let found = wishes.get_many(&["bob", "dave"]).await?;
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

    let keys = client.keys(b"wishes", KeysQuery::default());
    let mut keys = keys.with_start("alice").with_end("carol").descending();
    assert_eq!(keys.next().await?.map(|entry| entry.key), Some("bob".into()));

    assert_eq!(client.counter("likes", "post-7").get().await?, 1);
    Ok(())
}

async fn manual_samples(endpoint: &str) -> Result<(), Box<dyn Error>> {
    use std::collections::BTreeMap;
    use std::time::SystemTime;

    use stator_client::types::Update;

    let client = RingClient::new(RingOptions::new(endpoint.parse()?));

    client.map("carts", "ann").update("apple", Update::add(2.into())).await?;
    let carts: Bucket<BTreeMap<String, i64>> = client.bucket("carts");
    let (versions, context) = carts.siblings("ann").await?; // a map has only one
    assert_eq!(versions[0]["apple"], 2);
    carts.delete("ann", context.as_ref()).await?;

    let logins: Bucket<String> = client.bucket("logins");
    logins.put("4f2a", &"ann".to_owned(), None).await?;
    assert!(logins.expire("4f2a", Some(SystemTime::now() + Duration::from_mins(30))).await?);

    if let Some(lock) = client.strong("strong.jobs").lock("report", Duration::from_mins(5)).await? {
        println!("the fencing token is {}", lock.token());
        lock.release().await?;
    }
    assert!(client.map("carts", "ann").fields().await?.is_empty());
    Ok(())
}

#[test]
fn samples_run() {
    let (_dir, node) = Node::standalone(&[]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint = format!("http://{}", node.http);
    runtime.block_on(samples(&endpoint)).expect("every call succeeds");
    runtime.block_on(manual_samples(&endpoint)).expect("every call succeeds");
}

#[test]
fn pages_match_samples() {
    for (page, min_count) in [("crates/client/README.md", 20), ("docs/clients.md", 10)] {
        let documented = Page::parse(&read(page)).lines_in("rust");
        assert!(documented.len() >= min_count, "only {} lines are in {page}", documented.len());
        let mut source = include_str!("rust.rs").lines().map(str::trim);
        for line in documented {
            assert!(
                source.any(|source_line| source_line == line),
                "this line of {page} is missing or out of order in this file: {line}"
            );
        }
    }
}

#[test]
fn documented_dependencies_match_workspace() {
    let manifest = |text: &str| text.parse::<toml::Table>().expect("TOML");
    let documented =
        manifest(&Page::parse(&read("crates/client/README.md")).lines_in("toml").join("\n"));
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
