//! One link per node, opened on demand and reopened after it breaks.
//!
//! After a failed dial, the pool backs off briefly, so that requests go straight to other nodes while one is
//! down.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_wire::secret::ClientKey;
use tokio::sync::Mutex as AsyncMutex;

use super::link::{DialError, Identity, Link, dial};
use crate::credentials::Credentials;

/// The backoff after a failed dial.
const DIAL_BACKOFF: Duration = Duration::from_millis(250);
/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A client's connection pool.
#[derive(Debug)]
pub(crate) struct Pool {
    identity: Identity,
    slots: Mutex<HashMap<NodeId, Arc<Slot>>>,
}

#[derive(Debug, Default)]
struct Slot {
    link: Mutex<Option<Link>>,
    last_failure: Mutex<Option<(Instant, DialError)>>,
    /// Held by the task that is dialling.
    dial_lock: AsyncMutex<()>,
}

impl Slot {
    fn open_link(&self) -> Option<Link> {
        self.link.lock().clone().filter(Link::is_open)
    }

    fn recent_failure(&self) -> Option<DialError> {
        let last_failure = self.last_failure.lock();
        let (at, error) = last_failure.as_ref()?;
        (at.elapsed() < DIAL_BACKOFF).then(|| error.clone())
    }
}

impl Pool {
    /// Creates an empty pool.
    pub(crate) fn new(key: ClientKey, credentials: Option<&Credentials>) -> Self {
        let identity = Identity { key, credentials: credentials.cloned() };
        Self { identity, slots: Mutex::default() }
    }

    /// The identity that links authenticate with.
    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the open link to `node`, dialling it if necessary.
    pub(crate) async fn link(
        &self,
        node: NodeId,
        address: &str,
        timeout: Duration,
    ) -> Result<Link, DialError> {
        let slot = Arc::clone(self.slots.lock().entry(node).or_default());
        if let Some(link) = slot.open_link() {
            return Ok(link);
        }
        let timeout = timeout.min(CONNECT_TIMEOUT);
        let guard = crate::timer::timeout(timeout, slot.dial_lock.lock()).await;
        let _guard = guard.map_err(|_| DialError::Unreachable("still connecting".to_owned()))?;
        if let Some(link) = slot.open_link() {
            return Ok(link);
        }
        if let Some(error) = slot.recent_failure() {
            return Err(error);
        }
        match dial(address, Some(node), &self.identity, timeout).await {
            Ok((link, _)) => {
                *slot.link.lock() = Some(link.clone());
                *slot.last_failure.lock() = None;
                Ok(link)
            }
            Err(error) => {
                *slot.last_failure.lock() = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Adds a link that was opened during discovery, unless the node already has an open one.
    pub(crate) fn adopt(&self, node: NodeId, link: Link) {
        let slot = Arc::clone(self.slots.lock().entry(node).or_default());
        if slot.open_link().is_none() {
            *slot.link.lock() = Some(link);
        }
    }

    /// Removes a link from the pool. The next call dials again, which fails fast if the node's machine is
    /// gone. In-flight calls keep the old link until they end.
    pub(crate) fn evict(&self, node: NodeId, link: &Link) {
        let slot = self.slots.lock().get(&node).cloned();
        let Some(slot) = slot else { return };
        let mut current = slot.link.lock();
        if current.as_ref().is_some_and(|current| current.same_connection(link)) {
            *current = None;
        }
    }

    /// Whether the pool is backing off from `node` after a failed dial.
    pub(crate) fn is_backing_off(&self, node: NodeId) -> bool {
        let slot = self.slots.lock().get(&node).cloned();
        slot.is_some_and(|slot| slot.open_link().is_none() && slot.recent_failure().is_some())
    }

    /// Drops links to nodes that left.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.slots.lock().retain(|node, _| is_member(*node));
    }
}
