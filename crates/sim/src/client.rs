//! Simulated clients: what they do next, and what they remember.
//!
//! Each client makes one call at a time and has a habit. For each key it keeps the sealed context and,
//! separately, the truth about what it was shown ([`Seen`]).

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::object::context::SealedContext;
use stator_core::quorum::{Level, QuorumMode, QuorumOptions};

use crate::draw::{Chance, Draw};
use crate::history::Seen;
use crate::layout::Layout;

/// The quorum of the final reads, which ask all replicas.
pub(crate) fn from_all() -> QuorumOptions {
    let (all, mode) = (Some(Level::All), Some(QuorumMode::Strict));
    QuorumOptions { r: all, pr: all, mode, ..QuorumOptions::default() }
}

/// How a client behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    /// Reads, then writes with the context of the read.
    ReadModifyWrite,
    /// Writes without a context.
    Blind,
    /// Reads rarely, and writes with old contexts.
    Stale,
    /// Writes again and again with the context of its last write.
    Chained,
    /// Reads, deletes with or without a context, and creates again.
    Deleter,
    /// Only reads.
    Reader,
    /// Reads its own cart and writes it back changed; now and then another client's.
    Shopper,
}

/// The number of shoppers of a service. Together they make one call a second.
pub const SHOPPERS: usize = 8;
const SHOPPERS_PAUSE: Duration = Duration::from_secs(8);

impl Habit {
    const ALL: [Self; 6] = [
        Self::ReadModifyWrite,
        Self::Blind,
        Self::Stale,
        Self::Chained,
        Self::Deleter,
        Self::Reader,
    ];
}

/// A context and the truth behind it.
#[derive(Clone, Debug)]
pub struct Held {
    /// The context that the client sends back.
    pub context: SealedContext,
    /// What the client was shown.
    pub seen: Seen,
}

/// What a client wants to do.
#[derive(Clone, Debug)]
pub enum Action {
    Get,
    /// Stores a value.
    Put {
        /// The length of the value in bytes.
        len: usize,
        /// The context of the write, if any.
        held: Option<Held>,
    },
    /// Stores a tombstone with a context.
    Delete(Held),
    /// Deletes whatever the coordinator reads.
    DeleteWhatIsRead,
}

/// A call that a client is about to make.
#[derive(Clone, Debug)]
pub struct Intent {
    /// The index of the key.
    pub key: usize,
    /// The index of the node to call.
    pub node: usize,
    pub action: Action,
    /// The quorum that the call asks for.
    pub quorum: QuorumOptions,
    /// How long the cluster may take.
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct Client {
    habit: Habit,
    number: usize,
    draw: Draw,
    held: BTreeMap<usize, Held>,
    /// The key that the client has just read and will write next.
    read: Option<usize>,
    /// The cart that did not exist when the shopper read it, and that it will create.
    begins: Option<usize>,
    /// The failed call that the client will repeat through another node.
    again: Option<Intent>,
    current: Option<Intent>,
    think: Duration,
}

impl Client {
    /// The `number`-th client of a run; `think` is its mean pause between calls.
    pub fn new(number: usize, think: Duration, draw: Draw) -> Self {
        Self {
            habit: Habit::ALL[number % Habit::ALL.len()],
            number,
            draw,
            held: BTreeMap::new(),
            read: None,
            begins: None,
            again: None,
            current: None,
            think,
        }
    }

    /// The `number`-th client of a run with many deletes: every second client deletes.
    pub fn deleting(number: usize, think: Duration, draw: Draw) -> Self {
        let client = Self::new(number, think, draw);
        let habit = if number % 2 == 1 { Habit::Deleter } else { client.habit };
        Self { habit, ..client }
    }

    pub fn shopper(number: usize, draw: Draw) -> Self {
        Self { habit: Habit::Shopper, number, ..Self::new(number, SHOPPERS_PAUSE, draw) }
    }

    /// The pause before the client's next call.
    pub fn pause(&mut self) -> Duration {
        self.draw.wait(self.think)
    }

    /// The client's next call.
    pub fn next(&mut self, layout: &Layout) -> Intent {
        let intent = match self.again.take() {
            Some(intent) => {
                // `replicas` may have been lowered since the first attempt.
                let is_possible = layout.properties(intent.key).fixed.n >= 3;
                let quorum = if is_possible { intent.quorum } else { QuorumOptions::default() };
                Intent { node: self.draw.index(layout.nodes.len()), quorum, ..intent }
            }
            None => self.fresh(layout),
        };
        self.current = Some(intent.clone());
        intent
    }

    fn fresh(&mut self, layout: &Layout) -> Intent {
        let key = self.read.take().unwrap_or_else(|| self.any_key(layout));
        let action = self.action(key);
        if matches!(action, Action::Get) && self.habit != Habit::Reader {
            self.read = Some(key);
        }
        let timeouts = [100, 500, 1_000, 2_000, 2_000, 10_000];
        Intent {
            key,
            node: self.draw.index(layout.nodes.len()),
            action,
            quorum: self.quorum(layout.replicas(key)),
            timeout: Duration::from_millis(*self.draw.pick(&timeouts)),
        }
    }

    fn any_key(&mut self, layout: &Layout) -> usize {
        if self.habit == Habit::Shopper {
            let key = self.draw.index(layout.keys.len());
            let own = key / SHOPPERS * SHOPPERS + self.number;
            let is_own = own < layout.keys.len() && self.draw.happens(Chance::percent(99));
            return if is_own { own } else { key };
        }
        let hot = layout.hot_keys.min(layout.keys.len());
        if self.draw.happens(Chance::percent(50)) {
            return self.draw.index(hot);
        }
        self.draw.index(layout.keys.len())
    }

    fn action(&mut self, key: usize) -> Action {
        let held = self.held.get(&key).cloned();
        let begins = self.begins.take() == Some(key);
        let dice = self.draw.below(100);
        match (self.habit, held) {
            (Habit::ReadModifyWrite | Habit::Shopper, Some(_)) => {
                Action::Put { len: self.len(), held: self.held.remove(&key) }
            }
            (Habit::Shopper, None) if begins => Action::Put { len: self.len(), held: None },
            (Habit::Stale, Some(held)) if dice < 85 => {
                Action::Put { len: self.len(), held: Some(held) }
            }
            (Habit::Deleter, Some(held)) if dice < 50 => Action::Delete(held),
            (Habit::Deleter, _) if dice < 65 => Action::DeleteWhatIsRead,
            (Habit::Deleter, _) if dice < 80 => Action::Put { len: self.len(), held: None },
            (Habit::Blind, _) if dice < 90 => Action::Put { len: self.len(), held: None },
            (Habit::Chained, held) if dice < 95 => Action::Put { len: self.len(), held },
            _ => Action::Get,
        }
    }

    /// Mostly small; now and then 1 MB.
    fn len(&mut self) -> usize {
        match self.draw.below(2_000) {
            0 => 1 << 20,
            1..=100 => 0,
            101..=200 => self.draw.between(1_000, 20_000) as usize,
            _ => self.draw.between(1, 200) as usize,
        }
    }

    /// Draws a quorum that `n` replicas can meet.
    fn quorum(&mut self, n: u8) -> QuorumOptions {
        let none = QuorumOptions::default();
        if self.habit == Habit::Shopper || n < 3 || self.draw.happens(Chance::percent(50)) {
            return none;
        }
        let count = |number| Some(Level::Count(number));
        let strict = Some(QuorumMode::Strict);
        let choices = [
            QuorumOptions { r: count(1), w: count(3), mode: strict, ..none },
            QuorumOptions { r: count(3), w: count(1), mode: strict, ..none },
            QuorumOptions { r: count(2), w: count(2), mode: strict, ..none },
            QuorumOptions { r: count(3), w: count(3), dw: count(1), mode: strict, ..none },
            QuorumOptions { r: count(1), w: count(1), ..none },
            QuorumOptions { w: count(3), dw: count(2), pw: count(2), ..none },
            QuorumOptions { pr: count(2), w: count(2), dw: count(1), ..none },
        ];
        *self.draw.pick(&choices)
    }

    /// Records the answer to a get.
    pub fn got(&mut self, key: usize, held: Option<Held>) {
        self.begins = held.is_none().then_some(key);
        let old = self.habit == Habit::Stale && self.draw.happens(Chance::percent(70));
        if let Some(held) = held
            && !(old && self.held.contains_key(&key))
        {
            self.held.insert(key, held);
        }
        self.current = None;
    }

    /// Records an acknowledged write. Some clients keep the reply's context.
    pub fn wrote(&mut self, key: usize, held: Held) {
        let keeps = match self.habit {
            Habit::Chained => true,
            Habit::Stale => false,
            _ => self.draw.happens(Chance::percent(20)),
        };
        if keeps {
            self.held.insert(key, held);
        }
        self.current = None;
    }

    /// Records a call that failed or has an unknown outcome. The client may repeat it through another
    /// node.
    pub fn failed(&mut self) {
        let current = self.current.take();
        if self.draw.happens(Chance::percent(50)) {
            self.again = current;
        }
    }
}
