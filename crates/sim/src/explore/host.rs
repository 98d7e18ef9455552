//! One node of a small world: a shard of the production core, its disk, and what the shell would
//! remember for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stator_core::protocol::effect::{Input, Timer};
use stator_core::ring::view::View;
use stator_core::shard::{Shard, ShardConfig};

use crate::disk::{Cut, Disk};
use crate::draw::Draw;
use crate::event::Process;
use crate::layout::Layout;
use crate::node::{Namer, request_of};
use crate::payload::CallId;

/// One node. States are compared by its `Debug` text, so that must show everything.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) place: usize,
    /// The number of starts.
    pub(super) boot: u64,
    /// None while the node is down.
    pub(super) shard: Option<Shard>,
    pub(super) disk: Disk,
    /// Connected peers, with the start of the process that each connection leads to.
    pub(super) connected: BTreeMap<usize, u64>,
    /// Timers that can still have an effect, with the call that each was set for.
    pub(super) timers: BTreeMap<Timer, CallId>,
    /// Calls that the node has not answered.
    pub(super) open: BTreeSet<CallId>,
    /// The call behind each request of the node's shard.
    pub(super) requests: BTreeMap<u64, CallId>,
}

impl Host {
    /// A node that was started for the first time.
    pub(super) fn new(place: usize, layout: &Layout) -> Self {
        let mut host = Self {
            place,
            boot: 0,
            shard: None,
            disk: Disk::default(),
            connected: BTreeMap::new(),
            timers: BTreeMap::new(),
            open: BTreeSet::new(),
            requests: BTreeMap::new(),
        };
        host.start(layout);
        host
    }

    pub(super) const fn process(&self) -> Process {
        Process { node: self.place, boot: self.boot }
    }

    pub(super) const fn is_up(&self) -> bool {
        self.shard.is_some()
    }

    /// Whether this process is alive.
    pub(super) fn runs(&self, process: Process) -> bool {
        self.is_up() && self.process() == process
    }

    /// Starts a new process on the node's disk.
    pub(super) fn start(&mut self, layout: &Layout) {
        self.boot += 1;
        let me = layout.nodes[self.place];
        let view = View {
            ring: Some(Arc::clone(&layout.ring)),
            buckets: Arc::clone(&layout.buckets),
            // Probes would only multiply the possible orders.
            outdated: Arc::new(layout.nodes.iter().copied().collect()),
            ..View::alone(me)
        };
        let config = ShardConfig::new(me, layout.sealer.clone());
        // The generator is the same in every world, and everything drawn from it is part of the state.
        // So equal states also draw the same from now on.
        let draw = Draw::of_seed(0).child(&format!("node {} boot {}", self.place, self.boot));
        self.shard = Some(Shard::new(config, draw.into_random(), Arc::new(view)));
    }

    /// Simulates the death of the process. Only the first `survivors` unsynced batches remain on disk.
    /// Returns the calls that the node has not answered.
    pub(super) fn die(&mut self, survivors: usize) -> BTreeSet<CallId> {
        self.shard = None;
        self.disk.crash(Cut { survivors, torn: false });
        self.connected.clear();
        self.timers.clear();
        self.requests.clear();
        std::mem::take(&mut self.open)
    }

    /// The call that an input belongs to; `asked_for` is the call of a frame that makes a request.
    pub(super) fn call_behind(&self, input: &Input, asked_for: Option<CallId>) -> Option<CallId> {
        if let Input::Client(request) = input {
            return Some(CallId(request.id.0));
        }
        match request_of(input)? {
            (Namer::Me, request) => self.requests.get(&request).copied(),
            (Namer::Peer(_), _) => asked_for,
        }
    }

    /// Forgets a call that has ended here.
    pub(super) fn forget(&mut self, call: CallId) {
        self.timers.retain(|_, of| *of != call);
        self.requests.retain(|_, of| *of != call);
    }
}
