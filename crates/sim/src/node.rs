//! A simulated node: its shards, its disk, its clocks, and what it knows about its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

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
use crate::draw::{Chance, Draw};
use crate::event::Process;
use crate::layout::Layout;
use crate::members::Member;
use crate::pace::Pace;
use crate::payload::CallId;

/// Short enough that runs trim change logs, and that some consumers are away for too long.
pub const CHANGE_RETENTION: Duration = Duration::from_secs(90);
const YEAR: Duration = Duration::from_hours(365 * 24);

/// The progress of a clean stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Nobody has asked the node to stop.
    NotAsked,
    /// The node accepts no more calls and finishes those that it has.
    TakesNoCalls,
    /// The node's shards know that the node is stopping.
    ShardsTold,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// Requests in progress in one shard.
    pub requests: usize,
    /// Hints stored by one shard.
    pub hints: HintLimits,
    pub replica: ReplicaLimits,
    /// Whether each start draws a new number of shards.
    pub redraws_shards: bool,
}

impl Limits {
    /// Also draws the limits of replicas, and whether the number of shards changes.
    #[must_use]
    pub fn varied(self, draw: &mut Draw) -> Self {
        let default = ReplicaLimits::DEFAULT;
        let replica = ReplicaLimits {
            counted_buckets: *draw.pick(&[1, 3, 3, default.counted_buckets]),
            page_rows: *draw.pick(&[2, 16, default.page_rows]),
            page_keys: *draw.pick(&[2, default.page_keys]),
            member_rows: *draw.pick(&[1, 2, default.member_rows]),
            index_rows: *draw.pick(&[8, default.index_rows]),
            inspected_rows: *draw.pick(&[8, default.inspected_rows]),
            sparse_bytes: *draw.pick(&[0, default.sparse_bytes]),
            marked_rows: *draw.child("marked rows").pick(&[2, default.marked_rows]),
            candidates: *draw.child("candidates").pick(&[3, default.candidates]),
        };
        Self { replica, redraws_shards: draw.happens(Chance::percent(75)), ..self }
    }
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fault of its own")]
pub struct Node {
    pub place: usize,
    /// The number of starts.
    pub boot: u64,
    /// The node's shards; none while it is down.
    pub shards: Vec<Shard>,
    pub disk: Disk,
    /// The drops that it knows of, if it has no membership.
    pub lifecycles: Arc<Lifecycles>,
    /// When the node continues, if it is suspended.
    pub paused_until: Option<Instant>,
    /// When the node's disk and shards continue, if the disk hangs. Its connections and heartbeats work meanwhile.
    pub hung_until: Option<Instant>,
    /// The additional delay of everything that the node sends.
    pub slowness: Duration,
    /// The additional delay of the node's disk.
    pub disk_slowness: Duration,
    /// How far the wall clock is ahead, in milliseconds.
    pub wall_ahead: i64,
    /// Whether the wall clock is also a year ahead, until the process ends at the latest.
    pub is_clock_wrong: bool,
    /// Connected peers, with the start of the process that each connection leads to.
    pub connected: BTreeMap<usize, u64>,
    /// Peers that the node suspects or considers down.
    pub suspected: BTreeMap<usize, Suspicion>,
    /// Calls that the node has not answered.
    pub open: BTreeSet<CallId>,
    /// When the node last had trouble.
    pub troubled_at: Instant,
    /// If set, the node dies in the middle of its next turn, after this many effects.
    pub doomed: Option<usize>,
    /// The progress of an operator's clean stop.
    pub stop: Stop,
    /// Whether the disk was lost or set aside since the node last ran.
    pub store_lost: bool,
    /// Whether only the disk's reserve is left.
    pub disk_reserved: bool,
    /// The node's membership, if rings change.
    pub member: Option<Member>,
    /// Whether the node has not joined yet, or will never return.
    pub is_away: bool,
    started: Instant,
    draw: Draw,
}

impl Node {
    pub fn new(place: usize, draw: Draw) -> Self {
        Self {
            place,
            boot: 0,
            shards: Vec::new(),
            disk: Disk::default(),
            lifecycles: Arc::default(),
            paused_until: None,
            hung_until: None,
            slowness: Duration::ZERO,
            disk_slowness: Duration::ZERO,
            wall_ahead: 0,
            is_clock_wrong: false,
            connected: BTreeMap::new(),
            suspected: BTreeMap::new(),
            open: BTreeSet::new(),
            troubled_at: Instant::default(),
            doomed: None,
            stop: Stop::NotAsked,
            store_lost: false,
            disk_reserved: false,
            member: None,
            is_away: false,
            started: Instant::default(),
            draw,
        }
    }

    pub fn is_up(&self) -> bool {
        !self.shards.is_empty()
    }

    pub const fn process(&self) -> Process {
        Process { node: self.place, boot: self.boot }
    }

    /// Starts a process on the node's disk, with new shards and fresh actor ids. Returns the effects of
    /// its membership, if it has one.
    pub fn start(
        &mut self,
        at: Instant,
        layout: &Layout,
        limits: Limits,
        pace: Pace,
    ) -> Vec<MembershipEffect> {
        self.boot += 1;
        self.started = at;
        self.troubled_at = at;
        self.connected.clear();
        self.suspected.clear();
        self.stop = Stop::NotAsked;
        self.disk_reserved = false;
        let store = self.claim_store(layout);
        self.disk.begin_run(BootNumber(self.boot));
        let now = self.now(at);
        let draw = self.draw.child(&format!("boot {} membership", self.boot));
        let place = (self.place, layout);
        let member = self.member.as_mut();
        let effects = member.map(|member| member.start((self.boot, now), place, draw));
        let view = Arc::new(self.view(layout));
        let count = layout.shards[self.place];
        let shard = |shard| {
            let name = format!("boot {} shard {shard}", self.boot);
            let config = ShardConfig {
                me: layout.nodes[self.place],
                shard,
                shards: count,
                sealer: layout.sealer.clone(),
                boot: BootNumber(self.boot),
                store,
                hint_limits: limits.hints,
                cache_bytes: pace.cache_bytes,
                scrub_interval: pace.look_every,
                max_scrub_bytes: pace.scrub_at_most,
                read_ahead: pace.read_ahead.is_some(),
                collect_interval: pace.collect_every,
                change_retention: CHANGE_RETENTION,
                max_background_rate: pace.background,
                max_requests: limits.requests,
            };
            Shard::new(config, self.draw.child(&name).into_random(), Arc::clone(&view))
                .with_replica_limits(limits.replica)
        };
        self.shards = (0..count).map(shard).collect();
        effects.unwrap_or_default()
    }

    /// Claims the store as production does: a lost store is marked as such, together with the partitions
    /// that can't be read yet.
    fn claim_store(&mut self, layout: &Layout) -> StoreCondition {
        if !std::mem::take(&mut self.store_lost) {
            return StoreCondition::Intact;
        }
        let mut batch = Batch::new();
        let (known, left) = self.member.as_ref().map(Member::rings).unwrap_or_default();
        let (ring, left) = (known.unwrap_or(&layout.ring), left.map(AsRef::as_ref));
        mark_lost(&mut batch, ring, left, layout.nodes[self.place]);
        self.disk.write_now(batch);
        StoreCondition::Lost
    }

    /// Simulates the death of the process, which loses everything that is not on disk. Returns the calls
    /// that the node has not answered.
    pub fn die(&mut self, at: Instant) -> BTreeSet<CallId> {
        self.shards.clear();
        self.paused_until = None;
        self.hung_until = None;
        self.is_clock_wrong = false;
        self.slowness = Duration::ZERO;
        self.doomed = None;
        self.troubled_at = at;
        self.connected.clear();
        std::mem::take(&mut self.open)
    }

    /// The cluster as the node sees it.
    pub fn view(&self, layout: &Layout) -> View {
        if let Some(member) = &self.member {
            return (**member.view()).clone();
        }
        let suspected = self.suspected.iter().map(|(&place, &how)| (layout.nodes[place], how));
        View {
            ring: Some(Arc::clone(&layout.ring)),
            buckets: Arc::clone(&layout.buckets),
            lifecycles: Arc::clone(&self.lifecycles),
            suspected: Arc::new(suspected.collect()),
            ..View::alone(layout.nodes[self.place])
        }
    }

    /// The node's clocks.
    pub fn now(&self, at: Instant) -> Now {
        let error = if self.is_clock_wrong { YEAR } else { Duration::ZERO };
        let wall = true_time(at).after(error).as_millis();
        Now {
            instant: Instant::from_micros(at.as_micros() - self.started.as_micros()),
            wall: WallTime::from_millis(wall.saturating_add_signed(self.wall_ahead)),
        }
    }

    /// The wall time that the node and its APIs act on: the cluster's, if its own clock is wrong.
    pub fn wall(&self, at: Instant) -> WallTime {
        let now = self.now(at);
        self.member
            .as_ref()
            .filter(|_| self.is_up())
            .map_or(now, |it| it.view().clock.correct(now))
            .wall
    }

    /// The simulated time at which the node's own clock shows `instant`.
    pub fn world_time(&self, instant: Instant) -> Instant {
        self.started.after(Duration::from_micros(instant.as_micros()))
    }

    /// The shard that a frame is for.
    pub fn shard_for(&self, layout: &Layout, message: &ShardMessage) -> u8 {
        let shard = match message.route() {
            Route::Key(key) => layout.shard_of(self.place, key),
            Route::Partition(partition) => self.shard_of(layout, partition),
            Route::Shard(shard) => shard,
            Route::Response(request) => request.shard(),
        };
        shard % layout.shards[self.place]
    }

    pub fn shard_of(&self, layout: &Layout, partition: Partition) -> u8 {
        layout.shard_at(self.place, partition)
    }
}

/// The request that an input belongs to, and whether this node or the sender named it.
pub fn request_of(input: &Input) -> Option<(Namer, u64)> {
    match input {
        Input::Peer { from, message } => {
            let namer = if message.is_response() { Namer::Me } else { Namer::Peer(*from) };
            Some((namer, message.request_id().to_bits()))
        }
        Input::NotSent { message, .. } => Some((Namer::Me, message.request_id().to_bits())),
        Input::Timer(Timer::Deadline(request) | Timer::Hedge(request) | Timer::Retry(request)) => {
            Some((Namer::Me, request.to_bits()))
        }
        _ => None,
    }
}

/// The node that named a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namer {
    /// The node that takes the turn.
    Me,
    /// The peer that sent the frame.
    Peer(NodeId),
}
