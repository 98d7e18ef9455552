//! Lets the shards of a node stop together.

use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::request::RequestError;
use tokio::sync::{Barrier, watch};
use tokio::time::{sleep, timeout};

/// How long the shards may take to answer their peers' last requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
const DRAIN_TIMEOUT_STEPS: u32 = 30;
/// Covers the drain and the last sync, so only a hung shard exceeds it.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct StopSender {
    is_stopping: watch::Sender<bool>,
    barrier: Arc<Barrier>,
}

impl StopSender {
    pub(super) fn new(shards: u8) -> Self {
        let barrier = Arc::new(Barrier::new(shards.into()));
        Self { is_stopping: watch::Sender::new(false), barrier }
    }

    pub(super) fn subscribe(&self) -> StopReceiver {
        let is_stopping = self.is_stopping.subscribe();
        StopReceiver { is_stopping, barrier: Arc::clone(&self.barrier) }
    }

    /// Tells the shards to stop, and waits until they have.
    pub(super) async fn stop(&self) {
        self.is_stopping.send_replace(true);
        let _ = timeout(STOP_TIMEOUT, self.is_stopping.closed()).await;
    }
}

/// A shard holds this until it has stopped.
#[derive(Clone)]
pub(super) struct StopReceiver {
    is_stopping: watch::Receiver<bool>,
    barrier: Arc<Barrier>,
}

impl StopReceiver {
    pub(super) async fn wait(&mut self) {
        // The sender is dropped only with the node, which is a reason to stop too.
        let _ = self.is_stopping.wait_for(|is_stopping| *is_stopping).await;
    }

    pub(super) async fn wait_for_other_shards(&self) {
        self.barrier.wait().await;
    }
}

/// Sleeps in steps, so that a pause of the whole machine costs only one of them.
pub(super) async fn drain_timeout() {
    for _ in 0..DRAIN_TIMEOUT_STEPS {
        sleep(DRAIN_TIMEOUT / DRAIN_TIMEOUT_STEPS).await;
    }
}

/// The response that makes the sender of a forwarded request try another replica.
#[cold]
pub(super) fn refuse_forwarded(message: &ShardMessage) -> Option<ShardMessage> {
    let error = RequestError::Overloaded;
    match *message {
        ShardMessage::ForwardPut { request, .. } => {
            Some(ShardMessage::PutResponse { request, result: Err(error) })
        }
        ShardMessage::ForwardStrong { request, .. } => {
            Some(ShardMessage::StrongResponse { request, result: Box::new(Err(error)) })
        }
        _ => None,
    }
}
