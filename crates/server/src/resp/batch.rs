//! Pipelined commands that run at the same time. Their replies are sent in the order of the commands.
//!
//! The rule: to a client, its commands seem to run one after another. So two commands run at the same
//! time only if neither writes a key that the other touches.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use foldhash::fast::{FixedState, RandomState};
use futures_util::stream::{FuturesOrdered, StreamExt};
use smallvec::SmallVec;
use stator_redis::{Access, Command, CommandResult};

use crate::memory::Workspace;

/// The most commands that one connection may run at a time.
const MOST_COMMANDS: usize = 64;
/// The most bytes that their arguments may have together; further commands wait.
const MOST_BYTES: usize = 1024 * 1024;

/// A command that is being executed.
pub(super) type InFlight = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The result of a command, and the memory that it holds until it is sent.
pub(super) struct Response {
    pub(super) answer: CommandResult,
    pub(super) memory: Option<Arc<Workspace>>,
}

impl From<CommandResult> for Response {
    fn from(answer: CommandResult) -> Self {
        Self { answer, memory: None }
    }
}

const fn is_of_all(access: Access) -> bool {
    matches!(access, Access::Scans | Access::Clears)
}

/// The keys that a command accesses.
#[derive(Clone, Debug)]
pub(super) struct Touched {
    access: Access,
    /// Their hashes. A collision only makes a command wait.
    keys: SmallVec<[u64; 2]>,
    bytes: usize,
}

impl Touched {
    /// For a command that runs alone.
    pub(super) const fn everything() -> Self {
        Self { access: Access::Clears, keys: SmallVec::new_const(), bytes: 0 }
    }

    pub(super) fn by(command: &Command, database: u8, arguments: &[Bytes]) -> Self {
        let mut keys = SmallVec::new();
        let qualified = command.keys.qualified(database, arguments);
        qualified.for_each(|key| keys.push(FixedState::default().hash_one(key)));
        Self { access: command.access, keys, bytes: arguments.iter().map(Bytes::len).sum() }
    }
}

/// Commands that run at the same time, in the order of their replies.
#[derive(Default)]
pub(super) struct Batch {
    /// The only command, as is usual: it can't conflict with others, and its reply needs no order.
    alone: Option<(Touched, InFlight)>,
    under_way: FuturesOrdered<InFlight>,
    /// Answers that came while the connection waited for its client.
    answered: VecDeque<Response>,
    /// The keys that these commands access, and whether they are written.
    keys: HashMap<u64, Access, RandomState>,
    scans: bool,
    bytes: usize,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.alone.is_none() && self.under_way.is_empty() && self.answered.is_empty()
    }

    /// Whether a command may start while the others are running.
    pub(super) fn has_room_for(&mut self, touched: &Touched) -> bool {
        if self.is_empty() {
            return true;
        }
        self.take_in_the_first();
        let is_in_the_way = |key| match self.keys.get(key) {
            None => false,
            Some(Access::Reads) => touched.access == Access::Writes,
            Some(_) => true,
        };
        !self.scans
            && !is_of_all(touched.access)
            && self.under_way.len() < MOST_COMMANDS
            && self.bytes + touched.bytes <= MOST_BYTES
            && !touched.keys.iter().any(is_in_the_way)
    }

    pub(super) fn add(&mut self, touched: Touched, command: InFlight) {
        if self.is_empty() {
            self.alone = Some((touched, command));
            return;
        }
        self.take_in_the_first();
        self.push(touched, command);
    }

    fn take_in_the_first(&mut self) {
        if let Some((touched, command)) = self.alone.take() {
            self.push(touched, command);
        }
    }

    fn push(&mut self, touched: Touched, command: InFlight) {
        self.scans |= is_of_all(touched.access);
        self.bytes += touched.bytes;
        for key in touched.keys {
            self.keys.insert(key, touched.access);
        }
        self.under_way.push_back(command);
    }

    /// Waits for the next command's answer; none if all were answered.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Response>> {
        if let Some((_, command)) = &mut self.alone {
            let answer = ready!(command.as_mut().poll(context));
            self.alone = None;
            return Poll::Ready(Some(answer));
        }
        let answer = match self.answered.pop_front() {
            None => ready!(self.under_way.poll_next_unpin(context)),
            answered => answered,
        };
        if self.is_empty() {
            self.keys.clear();
            (self.scans, self.bytes) = (false, 0);
        }
        Poll::Ready(answer)
    }

    pub(super) fn next(&mut self) -> impl Future<Output = Option<Response>> {
        std::future::poll_fn(|context| self.poll_next(context))
    }

    /// Waits for something else while the commands go on, and keeps their answers.
    pub(super) async fn go_on_until<T>(&mut self, other: impl Future<Output = T>) -> T {
        self.take_in_the_first();
        let mut other = std::pin::pin!(other);
        loop {
            tokio::select! {
                biased;
                done = &mut other => return done,
                Some(answer) = self.under_way.next() => self.answered.push_back(answer),
            }
        }
    }
}

#[cfg(test)]
mod tests;
