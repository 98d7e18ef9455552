//! The membership actor: feeds events to the state machine and executes its effects in order.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use stator_core::identity::{ClusterId, NodeId};
use stator_core::membership::Membership;
use stator_core::membership::admin::AdminId;
use stator_core::membership::effect::{MembershipEffect, MembershipInput, Save, SaveId};
use stator_core::protocol::effect::Input;
use stator_core::ring::view::View;
use stator_core::time::{Deadline, Instant};
use tokio::sync::mpsc;

use super::peers::{Peers, SocketEvent};
use super::thread::Setup;
use crate::inbox::Inbox;
use crate::listener::{LaneConnection, PeerConnection};
use crate::mail::{AdminCall, Caller, MembershipEvent, ShardEvent};
use crate::owner::OwnerRecord;
use crate::store_writer::Job;

/// The number of queued events at which reading from peers stops.
const INBOX_CAPACITY: usize = 1024;

/// The main task of the membership thread.
pub(super) struct Actor {
    setup: Setup,
    machine: Membership,
    inbox: Arc<Inbox<SocketEvent>>,
    peers: Peers,
    timer: Option<Instant>,
    /// Peers whose shards have connected to this node.
    dialled_by: BTreeSet<NodeId>,
    /// A cluster id that is being saved. It is published to the rest of the node only once it is on disk.
    pending_cluster: Option<(SaveId, ClusterId)>,
    callers: HashMap<AdminId, Caller>,
    next_admin_id: u64,
}

impl Actor {
    pub(super) fn new(setup: Setup, machine: Membership) -> Self {
        let inbox = Arc::new(Inbox::new(INBOX_CAPACITY));
        let peers = Peers::new(Arc::clone(&setup.me), Arc::clone(&inbox));
        Self {
            setup,
            machine,
            inbox,
            peers,
            timer: None,
            dialled_by: BTreeSet::new(),
            pending_cluster: None,
            callers: HashMap::new(),
            next_admin_id: 0,
        }
    }

    pub(super) async fn run(mut self, connections: &mut mpsc::Receiver<PeerConnection>) {
        if let Some(cluster) = self.setup.me.cluster.get() {
            self.setup.shards.start(*cluster);
        }
        let mut effects = Vec::new();
        self.machine.start(self.setup.me.clock.now(), &mut effects);
        self.apply(effects).await;
        self.setup.restored_signal = None;
        loop {
            self.peers.flush();
            self.inbox.end_iteration(false);
            let wake_at = self.timer.map(|at| self.setup.me.clock.wake_at(at));
            tokio::select! {
                biased;
                // Clients can keep the event queue busy, so poll for new connections first. The timer can
                // come last, since every step runs any work that is due.
                Some(connection) = connections.recv() => self.on_connection(connection).await,
                Some(event) = self.setup.events.recv() => self.on_thread_event(event).await,
                () = self.inbox.wait_for_input() => {}
                () = sleep_until(wake_at) => {
                    self.timer = None;
                    self.step(MembershipInput::Tick).await;
                }
            }
            while let Some(event) = self.inbox.pop() {
                self.on_socket_event(event).await;
            }
        }
    }

    async fn on_thread_event(&mut self, event: MembershipEvent) {
        match event {
            MembershipEvent::Input(input) => self.step(input).await,
            MembershipEvent::Saved(id) => {
                self.on_cluster_saved(id).await;
                self.step(MembershipInput::Saved(id)).await;
            }
            MembershipEvent::NewBuckets(buckets) => {
                self.step(MembershipInput::BucketsCreated(buckets.take())).await;
            }
            MembershipEvent::Admin(AdminCall { request, timeout, caller }) => {
                self.callers.retain(|_, caller| !caller.is_discardable());
                self.next_admin_id += 1;
                let id = AdminId(self.next_admin_id);
                self.callers.insert(id, caller);
                let deadline = Deadline::after(self.setup.me.clock.instant(), timeout);
                self.step(MembershipInput::Admin { id, request, deadline }).await;
            }
        }
    }

    async fn on_socket_event(&mut self, event: SocketEvent) {
        let input = match event {
            SocketEvent::Input(input) => input,
            SocketEvent::Link(event) => {
                let input = self.peers.on_link_event(event);
                self.check_gate();
                input
            }
            SocketEvent::Seed { address, dialled } => {
                let introduction = self.peers.on_seed_connected(&address, *dialled);
                MembershipInput::SeedReached { seed: address, introduction }
            }
        };
        self.step(input).await;
    }

    /// Handles a newly authenticated peer connection.
    async fn on_connection(&mut self, connection: PeerConnection) {
        let introduction = connection.hello.introduction();
        self.setup.pubsub_peers.on_hello(&connection.hello);
        match connection.into_lane() {
            Ok(LaneConnection::PubSub(stream)) => {
                self.setup.pubsub_peers.accept(stream);
            }
            Ok(LaneConnection::Membership(incoming)) => {
                self.peers.spawn_reader(introduction.node, incoming);
            }
            Ok(LaneConnection::Shard(stream)) => {
                self.dialled_by.insert(introduction.node);
                self.check_gate();
                self.setup.shards.accept(stream).await;
            }
            Err(error) => {
                tracing::debug!(peer = %self.setup.me.name_of(introduction.node), %error, "a connection is closed");
            }
        }
        self.step(MembershipInput::Introduced(introduction)).await;
    }

    fn check_gate(&self) {
        let view = self.setup.me.view.load();
        self.setup.gate.check(&view, self.peers.tried(), &self.dialled_by);
    }

    async fn step(&mut self, input: MembershipInput) {
        let mut effects = Vec::new();
        let now = self.setup.me.clock.now();
        if let MembershipInput::Peer { from, .. } = &input {
            self.setup.me.peer_contact.on_message(*from, now.instant);
        }
        self.machine.step(now, input, &mut effects);
        self.apply(effects).await;
    }

    async fn apply(&mut self, effects: Vec<MembershipEffect>) {
        let mut replies = Vec::new();
        for effect in effects {
            match effect {
                MembershipEffect::Send { to, message } => self.peers.send(to, &message),
                MembershipEffect::Introduce(address) => self.peers.dial_seed(address),
                MembershipEffect::Reply { id, result } => {
                    replies.extend(self.callers.remove(&id).map(|caller| (caller, result)));
                }
                MembershipEffect::Save { id, save } => self.save(id, save),
                MembershipEffect::Publish { view, addresses } => {
                    self.publish(view, &addresses).await;
                }
                MembershipEffect::SetTimer(at) => self.timer = Some(at),
                MembershipEffect::Stop(reason) => self.setup.me.failure.fail(reason),
                MembershipEffect::Observe(observation) => {
                    self.setup.me.join_status.observe(self.setup.me.node, &observation);
                    let setup = &self.setup;
                    setup.counters.observe_membership(&observation, |node| setup.me.name_of(node));
                }
            }
        }
        // Reply last, so that a change is in effect on this node before its caller learns of it.
        for (caller, reply) in replies {
            let _ = caller.reply.send(reply);
        }
    }

    fn save(&mut self, id: SaveId, save: Save) {
        if let Save::Cluster { cluster, .. } = &save
            && self.setup.me.cluster.get().is_none()
            && self.pending_cluster.is_none()
        {
            self.pending_cluster = Some((id, *cluster));
        }
        self.setup.saver.save(id, save);
    }

    /// Completes the join once the cluster id is on disk: writes the store's owner record and starts the
    /// shards, which need the id to seal contexts.
    async fn on_cluster_saved(&mut self, save_id: SaveId) {
        let Some((_, cluster)) = self.pending_cluster.take_if(|(id, _)| *id <= save_id) else {
            return;
        };
        let me = &self.setup.me;
        let _ = me.cluster.set(cluster);
        let owner = OwnerRecord { node: me.node, cluster: Some(cluster), boot: me.boot };
        self.setup.writes.push(Job { waiter: None, batches: vec![owner.to_batch()] });
        self.setup.shards.start(cluster);
        let view = me.view();
        let addresses = self.peers.published().clone();
        self.publish_to_shards(&view, &Arc::new(addresses)).await;
    }

    async fn publish(&mut self, view: Arc<View>, addresses: &Arc<BTreeMap<NodeId, String>>) {
        self.setup.me.clock.publish(view.clock);
        self.setup.me.publish(Arc::clone(&view));
        self.peers.publish(addresses);
        self.setup.pubsub_peers.set_addresses(addresses);
        self.peers.disconnect_expelled(&view);
        self.check_gate();
        self.publish_to_shards(&view, addresses).await;
    }

    async fn publish_to_shards(&self, view: &Arc<View>, addresses: &Arc<BTreeMap<NodeId, String>>) {
        for shard in self.setup.shards.mailboxes() {
            let input = Box::new(Input::View(Arc::clone(view)));
            let _ = shard.events.send(ShardEvent::Input(input)).await;
            let _ = shard.events.send(ShardEvent::Peers(Arc::clone(addresses))).await;
        }
    }
}

async fn sleep_until(at: Option<tokio::time::Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
