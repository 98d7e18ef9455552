//! The shutdown signal for a node's threads.

use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct Shutdown(watch::Sender<bool>);

impl Shutdown {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(false))
    }

    pub(crate) fn trigger(&self) {
        self.0.send_replace(true);
    }

    /// Waits until shutdown is triggered.
    pub(crate) async fn wait(&self) {
        // This can't fail, since `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|stopping| *stopping).await;
    }
}
