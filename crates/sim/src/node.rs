//! A simulated node: its shards, its disk, its clocks, and what it knows about its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use stator_core::feature::DataFormat;
use stator_core::hints::HintLimits;
use stator_core::identity::{BootNumber, NodeId};
use stator_core::lifecycle::Lifecycles;
use stator_core::membership::effect::MembershipEffect;
use stator_core::protocol::effect::{Input, Timer};
use stator_core::protocol::message::{Route, ShardMessage};
use stator_core::protocol::store::Batch;
use stator_core::replica::ReplicaLimits;
use stator_core::replica::readable::mark_lost;
use stator_core::ring::view::{Suspicion, View};
use stator_core::shard::{Shard, ShardConfig, StoreCondition};
use stator_core::time::{Instant, Now, WallTime};
use stator_core::token::Partition;

use crate::clock::true_time;
use crate::disk::Disk;
use crate::event::Process;
use crate::layout::Layout;
use crate::members::Member;
use crate::page_cache::PageCache;
use crate::payload::CallId;
use crate::release::Release;
use crate::rng::{Chance, Rng};
use crate::tuning::Tuning;

/// Short enough that runs trim their change logs and some consumers fall too far behind.
pub const CHANGE_RETENTION: Duration = Duration::from_secs(90);
const YEAR: Duration = Duration::from_hours(365 * 24);

/// The progress of a clean stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopState {
    /// No stop has been requested.
    Running,
    /// The node accepts no new calls and finishes the pending ones.
    Draining,
    /// The node's shards have known since this time that the node is stopping.
    ShardsNotified(Instant),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// The maximum number of requests in progress per shard.
    pub requests: usize,
    /// The limits on the hints stored per shard.
    pub hints: HintLimits,
    pub replica: ReplicaLimits,
    /// Whether the shard count is randomized at each start.
    pub varies_shards: bool,
}

impl Limits {
    /// Randomizes the replica limits and whether the shard count varies.
    #[must_use]
    pub fn randomized(self, rng: &mut Rng) -> Self {
        let default = ReplicaLimits::DEFAULT;
        let replica = ReplicaLimits {
            counted_buckets: *rng.pick(&[1, 3, 3, default.counted_buckets]),
            page_rows: *rng.pick(&[2, 16, default.page_rows]),
            page_keys: *rng.pick(&[2, default.page_keys]),
            member_rows: *rng.pick(&[1, 2, default.member_rows]),
            index_rows: *rng.pick(&[8, default.index_rows]),
            inspected_rows: *rng.pick(&[8, default.inspected_rows]),
            sparse_bytes: *rng.pick(&[0, default.sparse_bytes]),
            marked_rows: *rng.child("marked rows").pick(&[2, default.marked_rows]),
            candidates: *rng.child("candidates").pick(&[3, default.candidates]),
        };
        Self { replica, varies_shards: rng.roll(Chance::percent(75)), ..self }
    }
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fault of its own")]
pub struct Node {
    pub index: usize,
    /// How many times the node has been started.
    pub boot: u64,
    /// The node's shards. Empty while it is down.
    pub shards: Vec<Shard>,
    pub disk: Disk,
    pub page_cache: PageCache,
    /// The bucket drops known to the node. Used only if it has no membership.
    pub lifecycles: Arc<Lifecycles>,
    /// When the node resumes, if it is suspended.
    pub paused_until: Option<Instant>,
    /// If the disk is hung, when it and the shards resume. Connections and heartbeats keep working in the
    /// meantime.
    pub hung_until: Option<Instant>,
    /// Extra latency added to everything that the node sends.
    pub send_delay: Duration,
    /// Extra latency added to disk operations.
    pub disk_delay: Duration,
    /// How far the wall clock is ahead, in milliseconds.
    pub clock_skew_ms: i64,
    /// Whether the wall clock is an additional year ahead. Cleared when the process dies.
    pub is_clock_wrong: bool,
    /// Connected peers, each with the boot number of the connected process.
    pub connected: BTreeMap<usize, u64>,
    /// Peers that the node suspects or considers down.
    pub suspected: BTreeMap<usize, Suspicion>,
    /// Calls that are waiting for a response.
    pub pending_calls: BTreeSet<CallId>,
    /// When a fault or restart last affected the node.
    pub last_fault_at: Instant,
    /// If set, the node crashes after this many effects of its next step.
    pub crash_after_effects: Option<usize>,
    /// The progress of an operator's clean stop.
    pub stop: StopState,
    /// Whether the store was lost or quarantined since the node last ran.
    pub store_lost: bool,
    /// Whether the disk is down to its reserved space.
    pub disk_reserved: bool,
    /// The node's membership, if rings change.
    pub member: Option<Member>,
    /// Whether the node has not joined yet, or will never return.
    pub is_absent: bool,
    /// The release of the current or most recent process.
    pub release: Release,
    /// The release that the node will run after its next start.
    pub installed_release: Release,
    started_at: Instant,
    rng: Rng,
}

impl Node {
    pub fn new(index: usize, rng: Rng) -> Self {
        Self {
            index,
            boot: 0,
            shards: Vec::new(),
            disk: Disk::default(),
            page_cache: PageCache::default(),
            lifecycles: Arc::default(),
            paused_until: None,
            hung_until: None,
            send_delay: Duration::ZERO,
            disk_delay: Duration::ZERO,
            clock_skew_ms: 0,
            is_clock_wrong: false,
            connected: BTreeMap::new(),
            suspected: BTreeMap::new(),
            pending_calls: BTreeSet::new(),
            last_fault_at: Instant::default(),
            crash_after_effects: None,
            stop: StopState::Running,
            store_lost: false,
            disk_reserved: false,
            member: None,
            is_absent: false,
            release: Release::Current,
            installed_release: Release::Current,
            started_at: Instant::default(),
            rng,
        }
    }

    pub fn is_up(&self) -> bool {
        !self.shards.is_empty()
    }

    pub const fn process(&self) -> Process {
        Process { node: self.index, boot: self.boot }
    }

    /// Starts a process on the node's disk, with new shards and fresh actor ids. Returns the effects of
    /// its membership, if it has one.
    pub fn start(
        &mut self,
        at: Instant,
        layout: &Layout,
        limits: Limits,
        tuning: Tuning,
    ) -> Vec<MembershipEffect> {
        self.boot += 1;
        self.release = self.installed_release;
        self.started_at = at;
        self.last_fault_at = at;
        self.connected.clear();
        self.suspected.clear();
        self.stop = StopState::Running;
        self.disk_reserved = false;
        let store = self.claim_store(layout);
        self.disk.record_boot(BootNumber(self.boot));
        let now = self.now(at);
        let rng = self.rng.child(&format!("boot {} membership", self.boot));
        let member = self.member.as_mut();
        let effects = member
            .map(|member| member.start(self.boot, now, self.index, layout, self.release, rng));
        let view = Arc::new(self.view(layout));
        let count = layout.shards[self.index];
        let shard = |shard| {
            let name = format!("boot {} shard {shard}", self.boot);
            let config = ShardConfig {
                me: layout.nodes[self.index],
                shard,
                shards: count,
                sealer: layout.sealer.clone(),
                boot: BootNumber(self.boot),
                store,
                is_in_memory: false,
                hint_limits: limits.hints,
                cache_bytes: tuning.cache_bytes,
                scrub_interval: tuning.scrub_interval,
                max_scrub_bytes: tuning.max_scrub_bytes,
                read_ahead: tuning.read_ahead.is_some(),
                collect_interval: tuning.collect_interval,
                change_retention: CHANGE_RETENTION,
                max_background_rate: tuning.background,
                max_requests: limits.requests,
            };
            Shard::new(config, self.rng.child(&name).into_random(), Arc::clone(&view))
                .with_replica_limits(limits.replica)
        };
        self.shards = (0..count).map(shard).collect();
        self.page_cache =
            PageCache::new(&tuning, self.rng.child(&format!("boot {} page cache", self.boot)));
        effects.unwrap_or_default()
    }

    /// Claims the store as a production node does. If the store was lost, records the loss and marks the
    /// node's partitions as not yet readable.
    fn claim_store(&mut self, layout: &Layout) -> StoreCondition {
        if !std::mem::take(&mut self.store_lost) {
            return StoreCondition::Intact;
        }
        let mut batch = Batch::new();
        let (current, previous) = self.member.as_ref().map(Member::rings).unwrap_or_default();
        let (ring, previous) = (current.unwrap_or(&layout.ring), previous.map(AsRef::as_ref));
        mark_lost(&mut batch, ring, previous, layout.nodes[self.index]);
        self.disk.write_now(batch);
        StoreCondition::Lost
    }

    /// Simulates a process crash, which loses all in-memory state. Returns the node's unanswered calls.
    pub fn crash(&mut self, at: Instant) -> BTreeSet<CallId> {
        self.shards.clear();
        self.paused_until = None;
        self.hung_until = None;
        self.is_clock_wrong = false;
        self.send_delay = Duration::ZERO;
        self.crash_after_effects = None;
        self.last_fault_at = at;
        self.connected.clear();
        std::mem::take(&mut self.pending_calls)
    }

    /// The cluster as the node sees it.
    pub fn view(&self, layout: &Layout) -> View {
        if let Some(member) = &self.member {
            return (**member.view()).clone();
        }
        let suspected =
            self.suspected.iter().map(|(&index, &suspicion)| (layout.nodes[index], suspicion));
        View {
            ring: Some(Arc::clone(&layout.ring)),
            region: layout.ring.region_of(layout.nodes[self.index]).unwrap_or_default(),
            buckets: Arc::clone(&layout.buckets),
            lifecycles: Arc::clone(&self.lifecycles),
            suspected: Arc::new(suspected.collect()),
            common_format: DataFormat::CURRENT,
            ..View::alone(layout.nodes[self.index])
        }
    }

    /// Reads the node's monotonic and wall clocks.
    pub fn now(&self, at: Instant) -> Now {
        let error = if self.is_clock_wrong { YEAR } else { Duration::ZERO };
        let wall = true_time(at).after(error).as_millis();
        Now {
            instant: Instant::from_micros(at.as_micros() - self.started_at.as_micros()),
            wall: WallTime::from_millis(wall.saturating_add_signed(self.clock_skew_ms)),
        }
    }

    /// Returns the wall time used by the node and its APIs. If the local clock is wrong, this is the cluster
    /// time.
    pub fn wall(&self, at: Instant) -> WallTime {
        let now = self.now(at);
        self.member
            .as_ref()
            .filter(|_| self.is_up())
            .map_or(now, |member| member.view().clock.correct(now))
            .wall
    }

    /// Converts an instant on the node's monotonic clock to simulated time.
    pub fn world_time(&self, instant: Instant) -> Instant {
        self.started_at.after(Duration::from_micros(instant.as_micros()))
    }

    /// Returns the shard that a message is routed to.
    pub fn shard_for(&self, layout: &Layout, message: &ShardMessage) -> u8 {
        let shard = match message.route() {
            Route::Key(key) => layout.shard_of(self.index, key),
            Route::Partition(partition) => self.shard_of(layout, partition),
            Route::Shard(shard) => shard,
            Route::Response(request) => request.shard(),
        };
        shard % layout.shards[self.index]
    }

    pub fn shard_of(&self, layout: &Layout, partition: Partition) -> u8 {
        layout.shard_at(self.index, partition)
    }
}

/// Returns the request that an input belongs to, and the node that issued its id.
pub fn request_of(input: &Input) -> Option<(Issuer, u64)> {
    match input {
        Input::Peer { from, message } => {
            let issuer = if message.is_response() { Issuer::Me } else { Issuer::Peer(*from) };
            Some((issuer, message.request_id().to_bits()))
        }
        Input::NotSent { message, .. } => Some((Issuer::Me, message.request_id().to_bits())),
        Input::Timer(Timer::Deadline(request) | Timer::Hedge(request) | Timer::Retry(request)) => {
            Some((Issuer::Me, request.to_bits()))
        }
        _ => None,
    }
}

/// The node that issued a request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// The node that processes the input.
    Me,
    /// The peer that sent the frame.
    Peer(NodeId),
}
