//! Pub/sub between nodes: each message goes straight from its publisher's node to all others, at most once.
//!
//! Pub/sub has its own thread and lane, so that it delays neither requests nor failure detection.
//!
//! Invariants: a node's messages reach each peer in order, since they share one connection and a new
//! connection replaces the old one. A slow peer loses messages without delaying others. Only peers that have
//! dialled this node on the same lane get messages, which excludes nodes without the Redis protocol.

mod relay;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::relay::{Relay, Request};
use crate::me::Me;
use crate::pubsub_peers::PubSubPeers;

/// The capacity of the thread's request queue. Publishers wait while it is full.
const MAX_QUEUED: usize = 64;

/// This node's local subscribers.
pub trait Subscribers: Send + Sync {
    /// Queues a message without waiting. Returns the number of subscriptions that match.
    fn deliver(&self, channel: &[u8], payload: &[u8]) -> usize;

    /// The number of subscribers to a channel, excluding pattern subscriptions.
    fn count(&self, channel: &[u8]) -> usize;
}

/// A handle for reaching subscribers on other nodes. Dropping it stops the thread.
#[derive(Debug)]
pub struct PubSub(mpsc::Sender<Request>);

impl PubSub {
    pub(crate) fn start(
        me: &Arc<Me>,
        peers: &Arc<PubSubPeers>,
        subscribers: Arc<dyn Subscribers>,
    ) -> io::Result<Self> {
        let (me, peers) = (Arc::clone(me), Arc::clone(peers));
        let (sender, requests) = mpsc::channel(MAX_QUEUED);
        let (error_tx, error_rx) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("stator-pubsub".to_owned()).spawn(move || {
            let _guard = me.failure.guard();
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(error_tx.send(error)),
            };
            drop(error_tx);
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = me.shutdown.wait() => {}
                    () = Relay::run(Arc::clone(&me), &peers, subscribers, requests) => {}
                }
            });
        })?;
        error_rx.recv().map_or(Ok(Self(sender)), Err)
    }

    /// Queues a message for all other nodes.
    pub async fn publish(&self, channel: &[u8], payload: &[u8]) {
        // This fails only while the node stops.
        let Ok(slot) = self.0.reserve().await else { return };
        // Copy the bytes, since a slice would keep the client's whole buffer in memory.
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        slot.send(Request::Publish { channel, payload });
    }

    /// Sums each channel's subscribers over the other nodes that respond within `time_limit`.
    pub async fn count(&self, channels: &[Bytes], time_limit: Duration) -> Vec<u64> {
        let mut totals = vec![0_u64; channels.len()];
        let (responses, mut receiver) = mpsc::unbounded_channel();
        let sum = async {
            let _ = self.0.send(Request::Count { channels: channels.to_vec(), responses }).await;
            while let Some(counts) = receiver.recv().await {
                for (total, count) in totals.iter_mut().zip(counts) {
                    *total = total.saturating_add(count);
                }
            }
        };
        let _ = timeout(time_limit, sum).await;
        totals
    }
}
