//! Simulated clients, which generate the workload.
//!
//! Each client makes one call at a time, following its [`Behavior`]. For each key it keeps the sealed context
//! and, separately, the ground truth of which writes it has observed ([`Seen`]).

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::object::context::SealedContext;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};

use crate::history::Seen;
use crate::layout::Layout;
use crate::rng::{Chance, Rng};

/// Returns the quorum for the final reads, which query all replicas.
pub(crate) fn read_all_quorum() -> QuorumSettings {
    let (all, mode) = (Some(Level::All), Some(QuorumMode::Strict));
    QuorumSettings { r: all, pr: all, mode, ..QuorumSettings::default() }
}

/// How a client behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// Reads, then writes with the context of the read.
    ReadModifyWrite,
    /// Writes without a context.
    Blind,
    /// Reads rarely, and writes with old contexts.
    Stale,
    /// Writes repeatedly, each time with the context of its previous write.
    Chained,
    /// Reads, deletes (with or without a context) and recreates keys.
    Deleter,
    /// Only reads.
    Reader,
    /// Reads and updates its own cart, and occasionally another client's.
    Shopper,
}

/// The number of shoppers in the `service` life. Together they make one call per second.
pub const SHOPPERS: usize = 8;
const SHOPPER_THINK_TIME: Duration = Duration::from_secs(8);

impl Behavior {
    const ALL: [Self; 6] = [
        Self::ReadModifyWrite,
        Self::Blind,
        Self::Stale,
        Self::Chained,
        Self::Deleter,
        Self::Reader,
    ];
}

/// A context, with the writes that it really covers.
#[derive(Clone, Debug)]
pub struct SavedContext {
    /// The context that the client sends back.
    pub context: SealedContext,
    /// The writes that the client has observed.
    pub seen: Seen,
}

/// The operation of a call.
#[derive(Clone, Debug)]
pub enum Action {
    Get,
    /// Stores a value.
    Put {
        /// The length of the value in bytes.
        len: usize,
        /// The context of the write, if any.
        saved: Option<SavedContext>,
    },
    /// Stores a tombstone with a context.
    Delete(SavedContext),
    /// Deletes without a context, so the coordinator reads the key first.
    BlindDelete,
}

/// A call that a client is about to make.
#[derive(Clone, Debug)]
pub struct PlannedCall {
    /// The index of the key.
    pub key: usize,
    /// The index of the node to call.
    pub node: usize,
    pub action: Action,
    /// The requested quorum.
    pub quorum: QuorumSettings,
    /// The request timeout.
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct Client {
    behavior: Behavior,
    number: usize,
    rng: Rng,
    contexts: BTreeMap<usize, SavedContext>,
    /// The key that the client has just read and will write next.
    last_read: Option<usize>,
    /// The cart that the shopper has just found missing and will create next.
    new_cart: Option<usize>,
    /// The failed call that the client will retry through a random node.
    retry: Option<PlannedCall>,
    current: Option<PlannedCall>,
    think_time: Duration,
}

impl Client {
    /// Creates client `number` of a run. `think_time` is its mean delay between calls.
    pub fn new(number: usize, think_time: Duration, rng: Rng) -> Self {
        Self {
            behavior: Behavior::ALL[number % Behavior::ALL.len()],
            number,
            rng,
            contexts: BTreeMap::new(),
            last_read: None,
            new_cart: None,
            retry: None,
            current: None,
            think_time,
        }
    }

    /// Like [`Self::new`], but every second client is a deleter.
    pub fn delete_heavy(number: usize, think_time: Duration, rng: Rng) -> Self {
        let client = Self::new(number, think_time, rng);
        let behavior = if number % 2 == 1 { Behavior::Deleter } else { client.behavior };
        Self { behavior, ..client }
    }

    pub fn shopper(number: usize, rng: Rng) -> Self {
        Self { behavior: Behavior::Shopper, number, ..Self::new(number, SHOPPER_THINK_TIME, rng) }
    }

    /// Samples the delay before the client's next call.
    pub fn next_delay(&mut self) -> Duration {
        self.rng.exponential(self.think_time)
    }

    /// Plans the client's next call.
    pub fn next(&mut self, layout: &Layout) -> PlannedCall {
        let call = match self.retry.take() {
            Some(call) => {
                // `replicas` may have been lowered since the first attempt.
                let is_possible = layout.properties(call.key).fixed.n >= 3
                    && (!layout.has_regions || layout.replicas(call.key) >= 3);
                let quorum = if is_possible { call.quorum } else { QuorumSettings::default() };
                PlannedCall { node: self.rng.index(layout.nodes.len()), quorum, ..call }
            }
            None => self.new_call(layout),
        };
        self.current = Some(call.clone());
        call
    }

    fn new_call(&mut self, layout: &Layout) -> PlannedCall {
        let key = self.last_read.take().unwrap_or_else(|| self.pick_key(layout));
        let action = self.pick_action(key);
        if matches!(action, Action::Get) && self.behavior != Behavior::Reader {
            self.last_read = Some(key);
        }
        let timeouts = [100, 500, 1_000, 2_000, 2_000, 10_000];
        PlannedCall {
            key,
            node: self.rng.index(layout.nodes.len()),
            action,
            quorum: QuorumSettings {
                region_confirms: self.pick_region_confirms(layout),
                ..self.pick_quorum(layout.replicas(key))
            },
            timeout: Duration::from_millis(*self.rng.pick(&timeouts)),
        }
    }

    fn pick_key(&mut self, layout: &Layout) -> usize {
        if self.behavior == Behavior::Shopper {
            let key = self.rng.index(layout.keys.len());
            let own_key = key / SHOPPERS * SHOPPERS + self.number;
            let is_own = own_key < layout.keys.len() && self.rng.roll(Chance::percent(99));
            return if is_own { own_key } else { key };
        }
        let hot_keys = layout.hot_keys.min(layout.keys.len());
        if self.rng.roll(Chance::percent(50)) {
            return self.rng.index(hot_keys);
        }
        self.rng.index(layout.keys.len())
    }

    fn pick_action(&mut self, key: usize) -> Action {
        let saved = self.contexts.get(&key).cloned();
        let is_new_cart = self.new_cart.take() == Some(key);
        let roll = self.rng.below(100);
        match (self.behavior, saved) {
            (Behavior::ReadModifyWrite | Behavior::Shopper, Some(_)) => {
                Action::Put { len: self.pick_len(), saved: self.contexts.remove(&key) }
            }
            (Behavior::Shopper, None) if is_new_cart => {
                Action::Put { len: self.pick_len(), saved: None }
            }
            (Behavior::Stale, Some(saved)) if roll < 85 => {
                Action::Put { len: self.pick_len(), saved: Some(saved) }
            }
            (Behavior::Deleter, Some(saved)) if roll < 50 => Action::Delete(saved),
            (Behavior::Deleter, _) if roll < 65 => Action::BlindDelete,
            (Behavior::Deleter, _) if roll < 80 => {
                Action::Put { len: self.pick_len(), saved: None }
            }
            (Behavior::Blind, _) if roll < 90 => Action::Put { len: self.pick_len(), saved: None },
            (Behavior::Chained, saved) if roll < 95 => Action::Put { len: self.pick_len(), saved },
            _ => Action::Get,
        }
    }

    /// Picks a value size: usually small, occasionally 1 MiB.
    fn pick_len(&mut self) -> usize {
        match self.rng.below(2_000) {
            0 => 1 << 20,
            1..=100 => 0,
            101..=200 => self.rng.between(1_000, 20_000) as usize,
            _ => self.rng.between(1, 200) as usize,
        }
    }

    fn pick_region_confirms(&mut self, layout: &Layout) -> Option<Level> {
        let choices = [None, None, None, Some(Level::Count(2)), Some(Level::All)];
        layout.has_regions.then(|| *self.rng.pick(&choices)).flatten()
    }

    /// Draws a quorum that `n` replicas can meet.
    fn pick_quorum(&mut self, n: u8) -> QuorumSettings {
        let default = QuorumSettings::default();
        if self.behavior == Behavior::Shopper || n < 3 || self.rng.roll(Chance::percent(50)) {
            return default;
        }
        let count = |number| Some(Level::Count(number));
        let strict = Some(QuorumMode::Strict);
        let choices = [
            QuorumSettings { r: count(1), w: count(3), mode: strict, ..default },
            QuorumSettings { r: count(3), w: count(1), mode: strict, ..default },
            QuorumSettings { r: count(2), w: count(2), mode: strict, ..default },
            QuorumSettings { r: count(3), w: count(3), dw: count(1), mode: strict, ..default },
            QuorumSettings { r: count(1), w: count(1), ..default },
            QuorumSettings { w: count(3), dw: count(2), pw: count(2), ..default },
            QuorumSettings { pr: count(2), w: count(2), dw: count(1), ..default },
        ];
        *self.rng.pick(&choices)
    }

    /// Records the response to a get.
    pub fn on_read(&mut self, key: usize, saved: Option<SavedContext>) {
        self.new_cart = saved.is_none().then_some(key);
        let keeps_old = self.behavior == Behavior::Stale && self.rng.roll(Chance::percent(70));
        if let Some(saved) = saved
            && !(keeps_old && self.contexts.contains_key(&key))
        {
            self.contexts.insert(key, saved);
        }
        self.current = None;
    }

    /// Records an acknowledged write. Some clients keep the reply's context.
    pub fn on_write(&mut self, key: usize, saved: SavedContext) {
        let keeps_context = match self.behavior {
            Behavior::Chained => true,
            Behavior::Stale => false,
            _ => self.rng.roll(Chance::percent(20)),
        };
        if keeps_context {
            self.contexts.insert(key, saved);
        }
        self.current = None;
    }

    /// Records a failed or indeterminate call, which the client may retry through another node.
    pub fn on_failure(&mut self) {
        let current = self.current.take();
        if self.rng.roll(Chance::percent(50)) {
            self.retry = current;
        }
    }
}
