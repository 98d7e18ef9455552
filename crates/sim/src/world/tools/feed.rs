//! The change feed, as a tool reads it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use serde_json::json;
use stator_client::{ChangeEvent, Outcome, Since};
use stator_core::feed::{FeedError, FeedEvent, FeedSpec, FeedStart, Position, Reader};
use stator_core::object::BucketName;
use stator_core::time::Now;
use stator_db::{Error, Node};
use stator_tool::cluster::Reply;

use super::connection::{busy, problem};
use super::values;
use crate::world::tasks::{SimulatedNode, TIMEOUT};

const FEED_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FEED_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the events up to the first position that has caught up, and the error that has ended them.
pub(super) async fn read_feed(
    node: SimulatedNode,
    bucket: BucketName,
    since: Since,
) -> Vec<Reply<ChangeEvent>> {
    let mut events = Vec::new();
    let error = follow(&node, bucket, since, &mut events).await.err();
    events.into_iter().map(Ok).chain(error.map(Err)).collect()
}

async fn follow(
    node: &SimulatedNode,
    bucket: BucketName,
    since: Since,
    events: &mut Vec<ChangeEvent>,
) -> Reply<()> {
    let feed_error = |error: FeedError| {
        let is_gone = matches!(error, FeedError::Expired | FeedError::OtherRegion);
        problem(if is_gone { 410 } else { 503 }, error.to_string(), Outcome::Refused)
    };
    let read_error = |error: Error| values::error(&error, Outcome::Refused);
    let spec = FeedSpec { bucket, prefix: Bytes::new(), may_resume: true };
    let ring = node.view().ring_for_feed().cloned().ok_or_else(busy)?;
    let start = match since {
        Since::Beginning => FeedStart::Beginning,
        Since::Now => FeedStart::Now,
        Since::Position(text) => {
            let bytes: Vec<u8> = serde_json::from_str(&text).expect("it was encoded below");
            FeedStart::Position(
                Position::decode(&bytes, ring.cluster, &spec).expect("a reader has encoded it"),
            )
        }
    };
    let started_at = node.instant();
    let mut reader = Reader::new(
        spec.clone(),
        start,
        &ring,
        Now { instant: started_at, wall: node.wall_time() },
    );
    while node.instant().since(started_at) < FEED_TIMEOUT {
        let view = node.view();
        let ring = view.ring_for_feed().ok_or_else(busy)?;
        reader.check_view(&view).map_err(feed_error)?;
        let requests = reader.step(node.instant(), ring).map_err(feed_error)?;
        while let Some(event) = reader.next_event() {
            match event {
                FeedEvent::Changed(name, reply) | FeedEvent::Members(name, reply, _) => {
                    let db = node.db();
                    db.check_undisputed(&reply.state).map_err(|error| read_error(error.into()))?;
                    let reply = db.load_full_value(&name, reply).await.map_err(read_error)?;
                    let object = values::object(&name, &reply, db.now());
                    let key = name.key().as_bytes().clone();
                    events.push(if object.values.is_empty() {
                        ChangeEvent::Delete { key }
                    } else {
                        ChangeEvent::Put { key, object }
                    });
                }
                FeedEvent::Position { position, is_caught_up, unreachable } => {
                    events.push(ChangeEvent::Position {
                        position: json!(position.encode(ring.cluster, &spec)[..]).to_string(),
                        caught_up: is_caught_up,
                        unreachable: unreachable.iter().map(ToString::to_string).collect(),
                    });
                    if is_caught_up {
                        return Ok(());
                    }
                }
            }
        }
        if requests.is_empty() {
            node.sleep(FEED_POLL_INTERVAL).await;
        }
        let send = |(tag, operation)| node.request(operation, TIMEOUT).map(|reply| (tag, reply));
        for (tag, reply) in join_all(requests.into_iter().map(send)).await {
            reader.on_response(node.instant(), tag, reply);
        }
    }
    Err(busy())
}
