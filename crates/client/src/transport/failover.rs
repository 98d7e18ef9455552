//! Moves a client's requests to another node when its node fails.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;

use super::Client;
use crate::error::ClientError;

pub(super) struct Failover {
    /// Never empty. These clients have no failover of their own.
    clients: Vec<Client>,
    /// The number of failovers so far.
    switches: AtomicUsize,
}

impl Failover {
    pub(super) fn new(first: Client, others: impl Iterator<Item = Client>) -> Self {
        Self { clients: [first].into_iter().chain(others).collect(), switches: AtomicUsize::new(0) }
    }

    /// The number of switches so far, and the client in use.
    pub(super) fn current(&self) -> (usize, &Client) {
        let switches = self.switches.load(Ordering::Relaxed);
        (switches, &self.clients[switches % self.clients.len()])
    }

    pub(super) async fn execute<'a, T>(
        &'a self,
        request: impl FnOnce(&'a Client) -> BoxFuture<'a, Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let (switches, client) = self.current();
        let result = request(client).await;
        if let Err(
            ClientError::Unreachable { .. }
            | ClientError::Broken { .. }
            | ClientError::TimedOut { .. },
        ) = result
        {
            // `fetch_max` makes concurrent failures on one node cause only one switch.
            self.switches.fetch_max(switches + 1, Ordering::Relaxed);
        }
        result
    }
}
