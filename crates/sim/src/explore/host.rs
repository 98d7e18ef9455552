//! One node of a small world: a production shard, its disk, and the state that the I/O layer would keep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stator_core::protocol::effect::{Input, Timer};
use stator_core::ring::view::View;
use stator_core::shard::{Shard, ShardConfig};

use crate::disk::{CrashPoint, Disk};
use crate::event::Process;
use crate::layout::Layout;
use crate::node::{Issuer, request_of};
use crate::payload::CallId;
use crate::rng::Rng;

/// One node. States are compared by their `Debug` output, so it must include every field.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) index: usize,
    /// How many times the node has been started.
    pub(super) boot: u64,
    /// None while the node is down.
    pub(super) shard: Option<Shard>,
    pub(super) disk: Disk,
    /// Connected peers, each with the boot number of the connected process.
    pub(super) connected: BTreeMap<usize, u64>,
    /// Timers that can still have an effect, with the call that each was set for.
    pub(super) timers: BTreeMap<Timer, CallId>,
    /// Calls that are waiting for a response.
    pub(super) pending_calls: BTreeSet<CallId>,
    /// Maps each of the shard's requests to its client call.
    pub(super) requests: BTreeMap<u64, CallId>,
}

impl Host {
    /// Creates a node and starts it for the first time.
    pub(super) fn new(index: usize, layout: &Layout) -> Self {
        let mut host = Self {
            index,
            boot: 0,
            shard: None,
            disk: Disk::default(),
            connected: BTreeMap::new(),
            timers: BTreeMap::new(),
            pending_calls: BTreeSet::new(),
            requests: BTreeMap::new(),
        };
        host.start(layout);
        host
    }

    pub(super) const fn process(&self) -> Process {
        Process { node: self.index, boot: self.boot }
    }

    pub(super) const fn is_up(&self) -> bool {
        self.shard.is_some()
    }

    /// Whether this process is alive.
    pub(super) fn is_running(&self, process: Process) -> bool {
        self.is_up() && self.process() == process
    }

    /// Starts a new process on the node's disk.
    pub(super) fn start(&mut self, layout: &Layout) {
        self.boot += 1;
        let me = layout.nodes[self.index];
        let view = View {
            ring: Some(Arc::clone(&layout.ring)),
            buckets: Arc::clone(&layout.buckets),
            ..View::alone(me)
        };
        let config = ShardConfig::new(me, layout.sealer.clone());
        // The seed is fixed, and every value drawn is part of the state, so equal states also have equal
        // future draws.
        let rng = Rng::from_seed(0).child(&format!("node {} boot {}", self.index, self.boot));
        self.shard = Some(Shard::new(config, rng.into_random(), Arc::new(view)));
    }

    /// Simulates a process crash. Only the first `survivors` unsynced batches remain on disk. Returns the
    /// node's unanswered calls.
    pub(super) fn crash(&mut self, survivors: usize) -> BTreeSet<CallId> {
        self.shard = None;
        self.disk.crash(CrashPoint { survivors, torn: false });
        self.connected.clear();
        self.timers.clear();
        self.requests.clear();
        std::mem::take(&mut self.pending_calls)
    }

    /// Returns the call that an input belongs to. `peer_call` is the call attached to a peer's request frame.
    pub(super) fn call_for(&self, input: &Input, peer_call: Option<CallId>) -> Option<CallId> {
        if let Input::Client(request) = input {
            return Some(CallId(request.id.0));
        }
        match request_of(input)? {
            (Issuer::Me, request) => self.requests.get(&request).copied(),
            (Issuer::Peer(_), _) => peer_call,
        }
    }

    /// Drops the timers and requests of a call that has completed on this node.
    pub(super) fn forget(&mut self, call: CallId) {
        self.timers.retain(|_, owner| *owner != call);
        self.requests.retain(|_, owner| *owner != call);
    }
}
