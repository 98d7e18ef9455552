//! Holds the inputs whose data is not in memory, so that a shard never waits for the disk (safety rule 31).
//!
//! An input is parked before it has changed anything, and runs from its start once another thread has read its pages. So
//! no state machine has a state for the wait, and all checks come after it. If a page has gone again by then, the shard
//! blocks once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::object::StoreKey;
use crate::protocol::effect::{Effect, Effects, Input, Timer, WarmupId};
use crate::protocol::message::ShardMessage;
use crate::protocol::store::{ReadPriority, Warmup};
use crate::time::{Deadline, Instant};

/// The disk counts as stalled if reads of single objects have been pending this long, and none has finished. A scan may
/// take longer on a healthy disk.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
pub(super) struct Parking {
    /// The inputs that wait for each warm-up, oldest first.
    queues: BTreeMap<u64, Queue>,
    by_key: BTreeMap<StoreKey, u64>,
    last_id: u64,
    /// The inputs that must run next.
    resumed: VecDeque<Input>,
    resumed_index_progress: u64,
    /// The number of parked inputs that a client waits for, and the size of all.
    requests: usize,
    bytes: usize,
    /// When the warm-up of an object last finished, or the first began.
    progress_at: Instant,
    /// When [`Timer::Parked`] fires next.
    timer: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Queue {
    key: Option<StoreKey>,
    is_for_client: bool,
    started_at: Instant,
    index_progress: u64,
    inputs: Vec<Parked>,
}

#[derive(Clone, Debug)]
struct Parked {
    input: Input,
    arrived_at: Instant,
    deadline: Option<Deadline>,
    bytes: usize,
}

impl Parking {
    /// The number of parked inputs that a client waits for.
    pub(super) const fn request_count(&self) -> usize {
        self.requests
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether inputs for this key are parked. Later ones must not overtake them.
    #[inline]
    pub(super) fn contains(&self, key: &StoreKey) -> bool {
        !self.by_key.is_empty() && self.by_key.contains_key(key)
    }

    /// When each pending background warm-up began.
    pub(super) fn background_reads(&self) -> impl Iterator<Item = Instant> {
        self.queues.values().filter(|queue| !queue.is_for_client).map(|queue| queue.started_at)
    }

    pub(super) fn is_disk_stalled(&self, now: Instant) -> bool {
        !self.by_key.is_empty() && now.since(self.progress_at) >= STALL_TIMEOUT
    }

    /// The progress of the shard's indexes when the last finished warm-up began.
    pub(super) const fn resumed_index_progress(&self) -> u64 {
        self.resumed_index_progress
    }

    /// Parks an input behind the others for its key, or else starts its warm-up, which was chosen at that progress of the indexes.
    pub(super) fn park(
        &mut self,
        now: Instant,
        input: Input,
        key: Option<StoreKey>,
        warmup: (Warmup, u64),
        out: &mut Effects,
    ) {
        let existing = key.as_ref().and_then(|key| self.by_key.get(key).copied());
        let id = existing.unwrap_or_else(|| self.start(now, key, warmup, out));
        let parked = Parked {
            deadline: deadline_of(&input, now),
            bytes: input.bytes(),
            input,
            arrived_at: now,
        };
        if let Some(deadline) = parked.deadline {
            self.set_timer(deadline.at(), out);
        }
        let queue = self.queues.get_mut(&id).expect("each key has a queue");
        self.requests += usize::from(queue.is_for_client);
        self.bytes += parked.bytes;
        queue.inputs.push(parked);
    }

    fn start(
        &mut self,
        now: Instant,
        key: Option<StoreKey>,
        (warmup, index_progress): (Warmup, u64),
        out: &mut Effects,
    ) -> u64 {
        let is_for_client = warmup.priority == ReadPriority::Client;
        if self.by_key.is_empty() {
            self.progress_at = now;
        }
        self.last_id += 1;
        self.by_key.extend(key.clone().map(|key| (key, self.last_id)));
        self.queues.insert(
            self.last_id,
            Queue { key, is_for_client, started_at: now, index_progress, inputs: Vec::new() },
        );
        out.push(Effect::Warm { id: WarmupId::Parked(self.last_id), warmup });
        self.last_id
    }

    fn set_timer(&mut self, at: Instant, out: &mut Effects) {
        if self.timer.is_none_or(|timer| at < timer) {
            self.timer = Some(at);
            out.push(Effect::SetTimer { at, timer: Timer::Parked });
        }
    }

    pub(super) fn on_warmed(&mut self, now: Instant, id: u64) {
        let Some(queue) = self.queues.remove(&id) else { return };
        if let Some(key) = &queue.key {
            self.by_key.remove(key);
            self.progress_at = now;
        }
        self.resumed_index_progress = queue.index_progress;
        if queue.is_for_client {
            self.requests -= queue.inputs.len();
        }
        queue.inputs.into_iter().for_each(|parked| self.resume(now, parked));
    }

    /// Resumes the inputs whose deadline has passed. They are refused before they read anything.
    pub(super) fn on_timer(&mut self, now: Instant, out: &mut Effects) {
        self.timer.take_if(|at| *at <= now);
        let is_expired = |parked: &mut Parked| parked.deadline.is_some_and(|at| at.is_expired(now));
        let mut expired = Vec::new();
        for queue in self.queues.values_mut() {
            let count = queue.inputs.len();
            expired.extend(queue.inputs.extract_if(.., is_expired));
            self.requests -= usize::from(queue.is_for_client) * (count - queue.inputs.len());
        }
        for parked in expired {
            self.resume(now, parked);
        }
        let deadlines = self.parked().filter_map(|parked| parked.deadline);
        if let Some(next) = deadlines.map(Deadline::at).min() {
            self.set_timer(next, out);
        }
    }

    fn resume(&mut self, now: Instant, Parked { mut input, arrived_at, bytes, .. }: Parked) {
        self.bytes -= bytes;
        if let Input::Peer {
            message:
                ShardMessage::ForwardPut { remaining, .. }
                | ShardMessage::ForwardStrong { remaining, .. },
            ..
        } = &mut input
        {
            *remaining = remaining.saturating_sub(now.since(arrived_at));
        }
        self.resumed.push_back(input);
    }

    pub(super) fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    pub(super) fn take_resumed(&mut self) -> Option<Input> {
        self.resumed.pop_front()
    }

    fn parked(&self) -> impl Iterator<Item = &Parked> {
        self.queues.values().flat_map(|queue| &queue.inputs)
    }

    pub(super) fn len(&self) -> usize {
        self.parked().count()
    }

    pub(super) fn check_invariants(&self) {
        let for_clients = self.queues.values().filter(|queue| queue.is_for_client);
        assert_eq!(self.requests, for_clients.map(|queue| queue.inputs.len()).sum::<usize>());
        assert_eq!(self.bytes, self.parked().map(|parked| parked.bytes).sum::<usize>());
        for (key, id) in &self.by_key {
            assert_eq!(self.queues[id].key.as_ref(), Some(key), "a key has one queue");
        }
    }
}

fn deadline_of(input: &Input, now: Instant) -> Option<Deadline> {
    match input {
        Input::Client(request) => Some(request.deadline),
        Input::Peer {
            message:
                ShardMessage::ForwardPut { remaining, .. }
                | ShardMessage::ForwardStrong { remaining, .. },
            ..
        } => Some(Deadline::after(now, *remaining)),
        _ => None,
    }
}
