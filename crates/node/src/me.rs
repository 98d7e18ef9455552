//! This node's identity and state, shared by all its threads. Builds hellos and decides which peers to
//! refuse.

mod join_status;
mod secret_mismatch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
pub(crate) use join_status::JoinStatus;
use parking_lot::Mutex;
pub(crate) use secret_mismatch::SecretMismatch;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::ring::view::View;
use stator_wire::cipher::Cipher;
use stator_wire::client::{CLIENT_PROTOCOLS, Welcome};
use stator_wire::hello::{Hello, Lane, ProtocolRange, Refusal, RefusalCode};
use stator_wire::secret::Keyring;
use tokio::time::Instant;

use crate::clients::ClientListener;
use crate::clock::Clock;
use crate::failure::Failure;
use crate::peer_contact::PeerContact;
use crate::reader_slots::ReaderSlots;
use crate::resolver::Resolver;
use crate::shutdown::Shutdown;
use crate::span::Traces;
use crate::turns::Turns;
use crate::watchdog::Watchdog;

/// The minimum per-shard share of a memory limit: enough for a value of the default maximum size (8 MiB),
/// plus smaller ones.
const MIN_SHARE_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Me {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) boot: BootNumber,
    /// A random value that identifies this boot.
    pub(crate) nonce: BootNonce,
    pub(crate) shards: u8,
    pub(crate) keyring: Keyring,
    pub(crate) clock: Clock,
    /// The cluster id, set once the node has founded or joined a cluster.
    pub(crate) cluster: OnceLock<ClusterId>,
    /// The newest view of the cluster that membership published.
    pub(crate) view: ArcSwap<View>,
    /// Whether `view` has users or limits. Cached, since each request checks it several times.
    pub(crate) is_restricted: AtomicBool,
    /// Whether `view` has a ring that this node isn't in. Cached likewise.
    pub(crate) has_left: AtomicBool,
    /// Why the node is not participating in its cluster, if applicable.
    pub(crate) join_status: JoinStatus,
    pub(crate) failure: Failure,
    pub(crate) watchdog: Watchdog,
    pub(crate) peer_contact: PeerContact,
    pub(crate) reader_slots: ReaderSlots,
    pub(crate) shutdown: Shutdown,
    /// Receives the connections of native clients.
    pub(crate) clients: ClientListener,
    /// Receives the spans of traced requests.
    pub(crate) traces: Traces,
    /// All peers that have authenticated since this boot.
    pub(crate) known_peers: Mutex<BTreeMap<NodeId, KnownPeer>>,
    /// When peers started refusing this process because a previous boot of the node is still up.
    pub(crate) refused_since: Mutex<Option<Instant>>,
    /// Tracks peers that have a different secret.
    pub(crate) secret_mismatch: SecretMismatch,
    pub(crate) turns: Turns,
    pub(crate) resolver: Resolver,
}

/// The identity of a peer that has authenticated.
#[derive(Clone, Debug)]
pub(crate) struct KnownPeer {
    name: String,
    /// The highest boot number seen.
    boot: BootNumber,
    nonce: BootNonce,
    /// Held by each connection to this boot of the peer.
    token: LivenessToken,
}

/// A peer's process counts as up while any connection holds its token.
pub(crate) type LivenessToken = Arc<()>;

impl Me {
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    pub(crate) fn publish(&self, view: Arc<View>) {
        // Set the flag before storing the view and clear it afterwards, so that no request skips a check that
        // its view requires.
        let is_restricted = view.access.is_restricted();
        self.is_restricted.fetch_or(is_restricted, Ordering::SeqCst);
        self.has_left.store(view.has_left(), Ordering::Relaxed);
        self.view.store(view);
        self.is_restricted.store(is_restricted, Ordering::SeqCst);
    }

    /// One shard's share of a node-wide memory limit, in bytes.
    pub(crate) fn per_shard_limit(&self, limit: usize) -> usize {
        (limit / usize::from(self.shards.max(1))).max(MIN_SHARE_BYTES)
    }

    /// Builds the hello to send to a peer on `lane`.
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

    /// Whether a hello comes from this process, which happens when it dials its own address.
    pub(crate) fn is_me(&self, hello: &Hello) -> bool {
        hello.node == self.node && hello.nonce == self.nonce
    }

    /// Checks whether to accept a peer. The refusal is worded for that peer's operator.
    pub(crate) fn check_peer(&self, hello: &Hello) -> Result<(), Refusal> {
        if let (Some(&ours), Some(other)) = (self.cluster.get(), hello.cluster)
            && ours != other
        {
            return Err(refusal(
                RefusalCode::ForeignCluster,
                format!(
                    "{} belongs to cluster {ours} and {} to cluster {other}: check the addresses \
                     given with --join, and that each node has its own --data. A node that joined \
                     the wrong cluster can only join another one with an empty data directory",
                    self.name, hello.name
                ),
            ));
        }
        self.check_boot(hello)?;
        let view = self.view.load();
        if is_expelled(&view, hello.node) {
            return Err(refusal(
                RefusalCode::Removed,
                format!(
                    "{} ({}) was removed from the cluster and can't rejoin with the same id: keep \
                     it running until its /readyz says what it has handed over, and then start it \
                     with an empty data directory to join as a new node",
                    hello.name, hello.node
                ),
            ));
        }
        Ok(())
    }

    /// Records an authenticated peer, so that no other process can claim the same boot.
    pub(crate) fn record_peer(&self, hello: &Hello) {
        let mut known_peers = self.known_peers.lock();
        if known_peers.get(&hello.node).is_none_or(|peer| hello.boot > peer.boot) {
            let Hello { name, boot, nonce, .. } = hello.clone();
            known_peers.insert(
                hello.node,
                KnownPeer { name, boot, nonce, token: LivenessToken::default() },
            );
        }
    }

    /// Returns the token that a connection to this peer process must hold.
    pub(crate) fn liveness_token(&self, hello: &Hello) -> Option<LivenessToken> {
        let known_peers = self.known_peers.lock();
        let peer = known_peers.get(&hello.node).filter(|peer| peer.nonce == hello.nonce)?;
        Some(LivenessToken::clone(&peer.token))
    }

    /// Whether an earlier boot of the sender is still up, which means that the sender is running on a copied
    /// data directory.
    pub(crate) fn is_previous_boot_up(&self, hello: &Hello) -> bool {
        if hello.node == self.node {
            return hello.boot > self.boot;
        }
        let known_peers = self.known_peers.lock();
        let previous = known_peers.get(&hello.node).filter(|peer| peer.boot < hello.boot);
        previous.is_some_and(|peer| LivenessToken::strong_count(&peer.token) > 1)
            && !self.view.load().suspected.contains_key(&hello.node)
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
        let known_peers = self.known_peers.lock();
        known_peers.get(&node).map_or_else(|| format!("node {node}"), |peer| peer.name.clone())
    }

    /// Refuses duplicated or outdated identities, as the first line of defence for safety rule 19. If two
    /// processes run on copies of one identity, both dial the same peers, which refuse the later process.
    /// This check uses only in-memory state; membership persists whatever must survive a restart.
    fn check_boot(&self, hello: &Hello) -> Result<(), Refusal> {
        if self.is_previous_boot_up(hello) {
            return Err(refusal(
                RefusalCode::StillUp,
                format!(
                    "{} is up already, and this process runs on a copy of its data directory: stop \
                     that one first, or give this one an empty data directory and let it join as a \
                     new node",
                    self.name_of(hello.node)
                ),
            ));
        }
        let known_peers = self.known_peers.lock();
        let Some(&KnownPeer { boot, nonce, .. }) = known_peers.get(&hello.node) else {
            return Ok(());
        };
        if hello.boot < boot {
            return Err(refusal(
                RefusalCode::Identity,
                format!(
                    "{} connects with start {} of its identity, but was last seen with start {}: \
                     an identity must never be restored from a copy; give the node an empty data \
                     directory and let it join as a new node",
                    hello.name, hello.boot.0, boot.0
                ),
            ));
        }
        if hello.boot == boot && hello.nonce != nonce {
            return Err(refusal(
                RefusalCode::Identity,
                format!(
                    "another process uses a copy of the identity of {}: stop one of the two, give \
                     it an empty data directory and let it join as a new node",
                    hello.name
                ),
            ));
        }
        Ok(())
    }
}

/// Whether a node was removed from the ring and no longer participates. A node that has just left gracefully
/// is not expelled: it hands over its data and coordinates requests until the next ring change.
pub(crate) fn is_expelled(view: &View, node: NodeId) -> bool {
    let was_removed = view
        .ring
        .as_ref()
        .is_some_and(|ring| ring.removed.contains(&node) || ring.dead.contains(&node));
    let transition = view.transition.as_ref();
    let has_just_left = transition.is_some_and(|change| change.from().members.contains_key(&node));
    was_removed && (!has_just_left || view.dead.contains(&node))
}

fn refusal(code: RefusalCode, text: String) -> Refusal {
    Refusal { code, text }
}

#[cfg(test)]
pub(crate) mod tests;
