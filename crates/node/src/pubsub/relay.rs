//! The pub/sub thread's loop: sends this node's messages to its peers, and delivers theirs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use stator_core::identity::NodeId;
use stator_core::ring::view::Suspicion;
use stator_wire::frame::queue::MAX_UNCHUNKED_LEN;
use stator_wire::hello::Lane;
use stator_wire::proto::{PubSubMessage, decode_pubsub, encode_pubsub};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet, yield_now};

use super::{MAX_QUEUED, Subscribers};
use crate::links::{Incoming, Links, SendError};
use crate::log_limit::LogLimit;
use crate::mail::AcceptedStream;
use crate::me::{Me, is_expelled};
use crate::pubsub_peers::{PeersUpdate, PubSubPeers};

/// Collects one response from each peer, and closes after the last.
type Responses = mpsc::UnboundedSender<Vec<u64>>;

#[derive(Debug)]
pub(super) enum Request {
    Publish { channel: Bytes, payload: Bytes },
    Count { channels: Vec<Bytes>, responses: Responses },
}

pub(super) struct Relay {
    me: Arc<Me>,
    subscribers: Arc<dyn Subscribers>,
    links: Links,
    tasks: JoinSet<()>,
    /// The participating peers, each with the task that reads its connection.
    readers: BTreeMap<NodeId, AbortHandle>,
    inbox: mpsc::Sender<(NodeId, PubSubMessage)>,
    /// Count requests that await a peer's response.
    pending: BTreeMap<(NodeId, u64), Responses>,
    next_id: u64,
    warnings: LogLimit,
}

impl Relay {
    pub(super) async fn run(
        me: Arc<Me>,
        peers: &PubSubPeers,
        subscribers: Arc<dyn Subscribers>,
        mut requests: mpsc::Receiver<Request>,
    ) {
        let (inbox, mut inbox_rx) = mpsc::channel(MAX_QUEUED);
        let mut relay = Self {
            links: Links::new(Arc::clone(&me), Lane::Bulk, Arc::new(|_| {})),
            subscribers,
            tasks: JoinSet::new(),
            readers: BTreeMap::new(),
            inbox,
            pending: BTreeMap::new(),
            // Start at a random id, so that responses meant for a previous boot match no request.
            next_id: me.nonce.0,
            warnings: LogLimit::new(1),
            me,
        };
        loop {
            // Not biased, so that neither peers nor publishers can starve the others.
            tokio::select! {
                update = peers.next() => relay.update(update),
                Some(_) = relay.tasks.join_next() => relay.prune_disconnected(),
                Some((from, message)) = inbox_rx.recv() => {
                    relay.receive(from, message);
                    while let Ok((from, message)) = inbox_rx.try_recv() {
                        relay.receive(from, message);
                    }
                }
                request = requests.recv() => {
                    let Some(request) = request else { return };
                    let mut bytes = relay.execute(request);
                    while bytes < MAX_UNCHUNKED_LEN && let Ok(request) = requests.try_recv() {
                        bytes += relay.execute(request);
                    }
                }
            }
            relay.links.flush();
            // Let the link tasks write any data that the sockets haven't accepted yet.
            yield_now().await;
        }
    }

    fn update(&mut self, PeersUpdate { addresses, connected, streams }: PeersUpdate) {
        self.links.set_peers(&addresses);
        for node in connected {
            self.links.on_peer_seen(node);
        }
        for (node, stream) in streams {
            let reader =
                self.tasks.spawn(read_messages(Arc::clone(&self.me), stream, self.inbox.clone()));
            if let Some(previous) = self.readers.insert(node, reader) {
                previous.abort();
            }
        }
        let view = self.me.view();
        for (_, reader) in self.readers.iter().filter(|(node, _)| is_expelled(&view, **node)) {
            reader.abort();
        }
    }

    fn prune_disconnected(&mut self) {
        self.readers.retain(|_, reader| !reader.is_finished());
        self.pending.retain(|(node, _), _| self.readers.contains_key(node));
    }

    /// Executes a local request. Returns the approximate number of bytes queued per peer.
    fn execute(&mut self, request: Request) -> usize {
        const MESSAGE_OVERHEAD_BYTES: usize = 256;
        let peers: Vec<NodeId> = self.readers.keys().copied().collect();
        match request {
            Request::Publish { channel, payload } => {
                let bytes = MESSAGE_OVERHEAD_BYTES + channel.len() + payload.len();
                let message = PubSubMessage::Publish { channel, payload };
                for peer in peers {
                    self.send(peer, &message);
                }
                bytes
            }
            Request::Count { channels, responses } => {
                self.pending.retain(|_, responses| !responses.is_closed());
                self.next_id = self.next_id.wrapping_add(1);
                let (id, view) = (self.next_id, self.me.view());
                let bytes = MESSAGE_OVERHEAD_BYTES + channels.iter().map(Bytes::len).sum::<usize>();
                let message = PubSubMessage::Count { id, channels };
                for peer in peers {
                    let is_down = view.suspected.get(&peer) == Some(&Suspicion::Down);
                    if !is_down && self.send(peer, &message) {
                        self.pending.insert((peer, id), responses.clone());
                    }
                }
                bytes
            }
        }
    }

    fn receive(&mut self, from: NodeId, message: PubSubMessage) {
        match message {
            PubSubMessage::Publish { channel, payload } => {
                self.subscribers.deliver(&channel, &payload);
            }
            PubSubMessage::Count { id, channels } => {
                let counts = channels.iter().map(|name| self.subscribers.count(name) as u64);
                self.send(from, &PubSubMessage::Counts { id, counts: counts.collect() });
            }
            PubSubMessage::Counts { id, counts } => {
                if let Some(responses) = self.pending.remove(&(from, id)) {
                    // The client may have stopped waiting.
                    let _ = responses.send(counts);
                }
            }
        }
    }

    /// Queues a message for a peer, and returns whether that succeeded.
    fn send(&mut self, to: NodeId, message: &PubSubMessage) -> bool {
        let result = self.links.send(to, |out| encode_pubsub(message, out));
        if result == Err(SendError::Full)
            && let Some(suppressed) = self.warnings.try_acquire(Instant::now())
        {
            let peer = self.me.name_of(to);
            tracing::warn!(%peer, more = suppressed, "dropping published messages: the peer doesn't keep up");
        }
        result.is_ok()
    }
}

/// Forwards a peer's messages to `inbox` until its connection closes.
async fn read_messages(
    me: Arc<Me>,
    accepted: AcceptedStream,
    inbox: mpsc::Sender<(NodeId, PubSubMessage)>,
) {
    let AcceptedStream { from, stream, decoder, .. } = accepted;
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    let mut incoming = Incoming::new(stream, decoder);
    while let Ok(Some(frame)) = incoming.next_frame().await {
        match decode_pubsub(frame) {
            Ok(message) => drop(inbox.send((from, message)).await),
            Err(error) if error.is_from_newer_version() => {}
            Err(error) => {
                tracing::warn!(peer = %me.name_of(from), %error, "invalid message: closing");
                return;
            }
        }
    }
}
