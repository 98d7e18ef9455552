//! What a connection has chosen so far.

use std::sync::Arc;

use bytes::Bytes;
use stator_redis::{ExecPlan, Protocol, Transaction};

use super::subscriptions::Subscriptions;
use crate::access::Guarded;

/// The state of a client's connection.
pub(super) struct Client {
    /// Its number, unique until the node stops.
    pub(super) id: u64,
    pub(super) protocol: Protocol,
    /// 0 to 31. From 16 on, keys are strong.
    pub(super) database: u8,
    /// The node, as this client may use it.
    pub(super) node: Arc<Guarded>,
    /// The name that the client gave; empty if it gave none.
    pub(super) name: Bytes,
    pub(super) transaction: Transaction,
    /// The rest of an `EXEC` or a `WATCH`, which the connection executes next.
    pub(super) next: Option<ExecPlan>,
    pub(super) subscriptions: Subscriptions,
    /// Whether the connection ends after the reply to this command.
    pub(super) leaves: bool,
}

impl Client {
    pub(super) fn new(id: u64, node: Arc<Guarded>) -> Self {
        Self {
            id,
            node,
            protocol: Protocol::Resp2,
            database: 0,
            name: Bytes::new(),
            transaction: Transaction::default(),
            next: None,
            subscriptions: Subscriptions::default(),
            leaves: false,
        }
    }

    /// Whether it has subscribed in RESP2, where messages look like replies.
    pub(super) fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.count() > 0
    }
}
