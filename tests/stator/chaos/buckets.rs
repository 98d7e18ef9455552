//! Creates the buckets of a layout over HTTP.

use std::time::Duration;

use serde_json::{Map, Value, json};
use stator_client::Client;
use stator_core::bucket::BucketFact;
use stator_core::object::{BucketName, ConflictRule};
use stator_core::quorum::{Level, QuorumMode};
use stator_sim::layout::Layout;
use tokio::time::{Instant, sleep};

use crate::harness::TEST_TIMEOUT;

/// Creates each bucket and waits for its settings to reach all nodes.
pub(super) async fn create(layout: &Layout, nodes: &[Client]) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for (name, fact) in layout.buckets.iter() {
        let settings = settings(name, fact);
        while let Err(error) = nodes[0].set_bucket(name.as_bytes(), &settings).await {
            assert!(Instant::now() < deadline, "the bucket {name} can't be made: {error}");
            sleep(Duration::from_millis(100)).await;
        }
        for node in nodes {
            while !has_settings(node, name, &settings).await {
                assert!(Instant::now() < deadline, "{} never learns of {name}", node.endpoint());
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn has_settings(node: &Client, name: &BucketName, settings: &Map<String, Value>) -> bool {
    let Ok(actual) = node.bucket(name.as_bytes()).await else { return false };
    settings.iter().all(|(property, value)| actual.get(property) == Some(value))
}

fn settings(name: &BucketName, fact: &BucketFact) -> Map<String, Value> {
    let quorum = fact.mutable.quorum;
    let conflicts = match fact.fixed.conflicts {
        ConflictRule::Siblings => "siblings",
        ConflictRule::LastWriteWins => "lww",
    };
    let mode = match quorum.mode.unwrap_or_default() {
        QuorumMode::Sloppy => "sloppy",
        QuorumMode::Strict => "strict",
    };
    let mut settings = Map::new();
    // These two properties are predefined for Redis databases.
    if !name.is_redis_database() {
        settings.insert("n".into(), json!(fact.fixed.n));
        settings.insert("conflicts".into(), json!(conflicts));
    }
    settings.insert("quorum".into(), json!(mode));
    settings.insert("max_siblings".into(), json!(fact.mutable.max_siblings));
    for (property, level) in [("r", quorum.r), ("w", quorum.w), ("dw", quorum.dw)] {
        let Some(level) = level else { continue };
        let value = match level {
            Level::Count(count) => json!(count),
            named_level => json!(named_level.to_string()),
        };
        settings.insert(property.into(), value);
    }
    settings
}
