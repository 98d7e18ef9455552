//! Per-connection client state.

use std::sync::Arc;

use bytes::Bytes;
use stator_redis::{ExecPlan, Protocol, Transaction};

use super::subscriptions::Subscriptions;
use crate::access::GuardedBackend;

/// The state of a client's connection.
pub(super) struct Client {
    /// The client id, unique until the node restarts.
    pub(super) id: u64,
    pub(super) protocol: Protocol,
    /// The selected database, from 0 to 31. Databases 16 and up are strong.
    pub(super) database: u8,
    /// The node, with this client's permissions.
    pub(super) node: Arc<GuardedBackend>,
    /// The name set by the client, or empty if unset.
    pub(super) name: Bytes,
    pub(super) transaction: Transaction,
    /// Work deferred by `EXEC` or `WATCH`, which the connection executes next.
    pub(super) next: Option<ExecPlan>,
    pub(super) subscriptions: Subscriptions,
    /// Whether to close the connection after replying to the current command.
    pub(super) should_close: bool,
}

impl Client {
    pub(super) fn new(id: u64, node: Arc<GuardedBackend>) -> Self {
        Self {
            id,
            node,
            protocol: Protocol::Resp2,
            database: 0,
            name: Bytes::new(),
            transaction: Transaction::default(),
            next: None,
            subscriptions: Subscriptions::default(),
            should_close: false,
        }
    }

    /// Whether the client is in RESP2 subscriber mode, where messages are indistinguishable from replies.
    pub(super) fn is_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.count() > 0
    }
}
