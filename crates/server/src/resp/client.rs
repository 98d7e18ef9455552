//! Per-connection client state.

use std::sync::Arc;

use bytes::Bytes;
use stator_redis::{ExecPlan, Failure, Protocol, Transaction};

use super::subscriptions::Subscriptions;
use crate::access::GuardedBackend;
use crate::budget::{Budget, Lease};

/// Names up to this size need no lease.
const MAX_SHORT_NAME_BYTES: usize = 1024;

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
    /// Present if the name is long.
    name_lease: Option<Lease>,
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
            name_lease: None,
            transaction: Transaction::default(),
            next: None,
            subscriptions: Subscriptions::default(),
            should_close: false,
        }
    }

    pub(super) fn set_name(&mut self, name: &[u8], budget: &Budget) -> Result<(), Failure> {
        if !name.iter().all(u8::is_ascii_graphic) {
            return Err(Failure::err(
                "Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        let lease = || {
            budget.lease(self.node.user_id(), name.len()).ok_or_else(|| {
                Failure::err(format!(
                    "the node has no memory for this name: use at most {MAX_SHORT_NAME_BYTES} bytes"
                ))
            })
        };
        self.name_lease = (name.len() > MAX_SHORT_NAME_BYTES).then(lease).transpose()?;
        // Copy the name, since a slice would keep the whole read buffer alive.
        self.name = Bytes::copy_from_slice(name);
        Ok(())
    }

    /// Whether the client is in RESP2 subscriber mode, where messages are indistinguishable from replies.
    pub(super) fn is_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.count() > 0
    }
}
