//! What a connection has chosen so far.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::batch::UnderWay;
use super::call::Call;
use super::queue::{Queued, Transaction};
use super::reply::Protocol;
use super::subscriptions::Subscriptions;
use crate::access::Guarded;

pub(super) type Next = Box<dyn FnOnce(Call) -> UnderWay + Send>;

/// The key that a client watches. A transaction is carried out only if it has not changed since.
pub(super) struct Watched {
    pub(super) database: u8,
    pub(super) name: Bytes,
    /// Its version; none as long as it was not read.
    pub(super) version: Arc<OnceLock<u64>>,
}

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
    /// Commands that `EXEC` has released. The connection carries them out next.
    pub(super) due: Vec<Queued>,
    /// The operation at the node that answers the command, if its reply is [`Reply::Later`].
    ///
    /// [`Reply::Later`]: super::reply::Reply::Later
    pub(super) next: Option<Next>,
    pub(super) watched: Option<Watched>,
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
            due: Vec::new(),
            next: None,
            watched: None,
            subscriptions: Subscriptions::default(),
            leaves: false,
        }
    }

    /// Whether it has subscribed in RESP2, where messages look like replies.
    pub(super) fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.count() > 0
    }
}
