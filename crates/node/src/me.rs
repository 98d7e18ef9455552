//! This node's identity as its threads share it: what it tells peers, and which peers it refuses.

mod apart;
mod strangers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) use apart::Apart;
use arc_swap::ArcSwap;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::ring::view::View;
use stator_wire::cipher::Cipher;
use stator_wire::client::{CLIENT_PROTOCOLS, Welcome};
use stator_wire::hello::{Hello, Lane, ProtocolRange, Refusal, RefusalCode};
use stator_wire::secret::Keyring;
pub(crate) use strangers::Strangers;
use tokio::time::Instant;

use crate::clients::ClientListener;
use crate::clock::Clock;
use crate::failure::Failure;
use crate::lock::lock;
use crate::shutdown::Shutdown;
use crate::span::Traces;
use crate::watchdog::Watchdog;

/// A shard's least share of a limit on memory, in bytes: room for a value of the largest usual size (8 MiB) and
/// for others beside it.
const LEAST_SHARE: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Me {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) boot: BootNumber,
    /// The random mark of this start.
    pub(crate) nonce: BootNonce,
    pub(crate) shards: u8,
    pub(crate) keyring: Keyring,
    pub(crate) clock: Clock,
    /// The node's cluster once it has one; it never changes.
    pub(crate) cluster: OnceLock<ClusterId>,
    /// The newest view of the cluster that membership published.
    pub(crate) view: ArcSwap<View>,
    /// Whether that view has users or limits. Each request asks this several times.
    pub(crate) is_restricted: AtomicBool,
    /// Why the node takes no part in its cluster, if it doesn't.
    pub(crate) apart: Apart,
    pub(crate) failure: Failure,
    pub(crate) watchdog: Watchdog,
    pub(crate) shutdown: Shutdown,
    /// Where connections of native clients go.
    pub(crate) clients: ClientListener,
    /// Where the spans of traced requests go.
    pub(crate) traces: Traces,
    /// All nodes met since this start.
    pub(crate) met: Mutex<BTreeMap<NodeId, Met>>,
    /// Since when peers refuse this process because an earlier start of the node is still up.
    pub(crate) refused_since: Mutex<Option<Instant>>,
    /// Peers that have another secret.
    pub(crate) strangers: Strangers,
}

/// What this node remembers of a node that it met.
#[derive(Clone, Debug)]
pub(crate) struct Met {
    name: String,
    /// The newest start seen.
    boot: BootNumber,
    nonce: BootNonce,
    /// Held by each connection to that process.
    contact: Contact,
}

/// Shows, as long as it is held, that a process is up.
pub(crate) type Contact = Arc<()>;

impl Me {
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    pub(crate) fn publish(&self, view: Arc<View>) {
        // Raised before the view and lowered after it, so that no request skips a check that its view requires.
        let is_restricted = view.access.is_restricted();
        self.is_restricted.fetch_or(is_restricted, Ordering::SeqCst);
        self.view.store(view);
        self.is_restricted.store(is_restricted, Ordering::SeqCst);
    }

    /// One shard's share of a limit on the memory of the whole node, in bytes.
    pub(crate) fn share_of(&self, limit: usize) -> usize {
        (limit / usize::from(self.shards.max(1))).max(LEAST_SHARE)
    }

    /// The greeting for a peer on this lane.
    pub(crate) fn hello(&self, lane: Lane) -> Hello {
        let view = self.view.load();
        Hello {
            protocols: ProtocolRange::SUPPORTED,
            node: self.node,
            cluster: self.cluster.get().copied(),
            boot: self.boot,
            nonce: self.nonce,
            name: self.name.clone(),
            lane,
            shards: self.shards,
            ring: view.ring.as_ref().map(|ring| ring.version).unwrap_or_default(),
            cipher: Cipher::fastest(),
        }
    }

    pub(crate) fn welcome(&self) -> Welcome {
        let hello = self.hello(Lane::Membership);
        let Hello { node, name, cluster, ring, cipher, .. } = hello;
        Welcome { protocols: CLIENT_PROTOCOLS, node, name, cluster, ring, cipher }
    }

    /// Whether the other side is this very process, reached through its own address.
    pub(crate) fn is_me(&self, met: &Hello) -> bool {
        met.node == self.node && met.nonce == self.nonce
    }

    /// Whether this node talks to another. The refusal is worded for the other node's operator.
    pub(crate) fn judge(&self, theirs: &Hello) -> Result<(), Refusal> {
        if let (Some(&ours), Some(other)) = (self.cluster.get(), theirs.cluster)
            && ours != other
        {
            return Err(refusal(
                RefusalCode::ForeignCluster,
                format!(
                    "{} belongs to cluster {ours} and {} to cluster {other}: check the addresses \
                     given with --join, and that each node has its own --data. A node that joined \
                     the wrong cluster can only join another one with an empty data directory",
                    self.name, theirs.name
                ),
            ));
        }
        self.judge_start(theirs)?;
        let view = self.view.load();
        if is_expelled(&view, theirs.node) {
            return Err(refusal(
                RefusalCode::Removed,
                format!(
                    "{} ({}) was removed from the cluster and can't rejoin with the same id: stop \
                     it, copy data that only it has back to the cluster with `stator cluster \
                     rescue`, and start it with an empty data directory to join as a new node",
                    theirs.name, theirs.node
                ),
            ));
        }
        Ok(())
    }

    /// Remembers a node that proved that it has the secret, so that no other process can claim the same
    /// start.
    pub(crate) fn remember(&self, theirs: &Hello) {
        let mut met = lock(&self.met);
        if met.get(&theirs.node).is_none_or(|known| theirs.boot > known.boot) {
            let Hello { name, boot, nonce, .. } = theirs.clone();
            met.insert(theirs.node, Met { name, boot, nonce, contact: Contact::default() });
        }
    }

    /// For a connection to this process.
    pub(crate) fn contact(&self, theirs: &Hello) -> Option<Contact> {
        let met = lock(&self.met);
        let known = met.get(&theirs.node).filter(|known| known.nonce == theirs.nonce)?;
        Some(Contact::clone(&known.contact))
    }

    /// Whether an earlier start of the same node is still up. Then the later one runs on a copy of its
    /// directory.
    pub(crate) fn is_still_up(&self, theirs: &Hello) -> bool {
        if theirs.node == self.node {
            return theirs.boot > self.boot;
        }
        let met = lock(&self.met);
        let earlier = met.get(&theirs.node).filter(|known| known.boot < theirs.boot);
        earlier.is_some_and(|known| Contact::strong_count(&known.contact) > 1)
            && !self.view.load().suspected.contains_key(&theirs.node)
    }

    /// A node's name for logs, or its id if no name is known.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        if node == self.node {
            return self.name.clone();
        }
        let view = self.view.load();
        let member = view.ring.as_ref().and_then(|ring| ring.members.get(&node));
        if let Some(member) = member {
            return member.name.clone();
        }
        let met = lock(&self.met);
        met.get(&node).map_or_else(|| format!("node {node}"), |met| met.name.clone())
    }

    /// The check of rule 19 that acts soonest: two processes on copies of one identity both dial the
    /// same peers, and those refuse the later one. (Membership durably stores what peers must remember
    /// beyond their own restarts.)
    fn judge_start(&self, theirs: &Hello) -> Result<(), Refusal> {
        if self.is_still_up(theirs) {
            return Err(refusal(
                RefusalCode::StillUp,
                format!(
                    "{} is up already, and this process runs on a copy of its data directory: stop \
                     that one first, or give this one an empty data directory and let it join as a \
                     new node",
                    self.name_of(theirs.node)
                ),
            ));
        }
        let met = lock(&self.met);
        let Some(&Met { boot, nonce, .. }) = met.get(&theirs.node) else { return Ok(()) };
        if theirs.boot < boot {
            return Err(refusal(
                RefusalCode::Identity,
                format!(
                    "{} connects with start {} of its identity, but was last seen with start {}: \
                     an identity must never be restored from a copy; give the node an empty data \
                     directory and let it join as a new node",
                    theirs.name, theirs.boot.0, boot.0
                ),
            ));
        }
        if theirs.boot == boot && theirs.nonce != nonce {
            return Err(refusal(
                RefusalCode::Identity,
                format!(
                    "another process uses a copy of the identity of {}: stop one of the two, give \
                     it an empty data directory and let it join as a new node",
                    theirs.name
                ),
            ));
        }
        Ok(())
    }
}

/// Whether a node was removed from the ring and has no part in the cluster any more. A node that has
/// just left in good order is not expelled: it hands over its data and coordinates requests until the
/// next change of the ring.
pub(crate) fn is_expelled(view: &View, node: NodeId) -> bool {
    let was_removed = view.ring.as_ref().is_some_and(|ring| ring.removed.contains(&node));
    let left = view.transition.as_ref();
    let has_just_left = left.is_some_and(|change| change.from().members.contains_key(&node));
    was_removed && (!has_just_left || view.dead.contains(&node))
}

fn refusal(code: RefusalCode, text: String) -> Refusal {
    Refusal { code, text }
}

#[cfg(test)]
pub(crate) mod tests;
