//! Pub/sub between nodes: each message goes straight from its publisher's node to all others, at most once.
//!
//! It has a thread and a lane of its own, so that neither requests nor failure detection wait for it.
//!
//! Invariants: a node's messages reach each peer in order, since they share one connection, and a new connection
//! replaces the old one. A slow peer loses messages and delays nobody. Only peers that have dialled this node on the
//! same lane get messages, which leaves out older releases and nodes without the Redis protocol.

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

/// With this many requests queued for the thread, publishers wait.
const MAX_QUEUED: usize = 64;

/// The subscribers of this node.
pub trait Subscribers: Send + Sync {
    /// Queues a message without waiting. Returns the number of subscriptions that match.
    fn deliver(&self, channel: &[u8], payload: &[u8]) -> usize;

    /// How many have subscribed to a channel by name.
    fn count(&self, channel: &[u8]) -> usize;
}

/// The subscribers of the other nodes. Dropping it ends the thread.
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
        let (started, result) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("stator-pubsub".to_owned()).spawn(move || {
            let _guard = me.failure.guard();
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(error)),
            };
            drop(started);
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = me.shutdown.begun() => {}
                    () = Relay::run(Arc::clone(&me), &peers, subscribers, requests) => {}
                }
            });
        })?;
        result.recv().map_or(Ok(Self(sender)), Err)
    }

    /// Queues a message for all other nodes.
    pub async fn publish(&self, channel: &[u8], payload: &[u8]) {
        // This fails only while the node stops.
        let Ok(slot) = self.0.reserve().await else { return };
        // A slice would keep the client's whole buffer in memory.
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        slot.send(Request::Publish { channel, payload });
    }

    /// How many subscribers each channel has on the other nodes that answer in time.
    pub async fn count(&self, channels: &[Bytes], within: Duration) -> Vec<u64> {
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
        let _ = timeout(within, sum).await;
        totals
    }
}
