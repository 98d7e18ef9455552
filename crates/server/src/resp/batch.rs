//! Runs pipelined commands concurrently and returns their replies in order.
//!
//! To the client, commands must appear to run sequentially. So two commands run concurrently only if neither
//! writes a key that the other accesses.
//!
//! A reply's size is known only when it arrives. So a connection starts with one command at a time, widens by one
//! with each small reply, and narrows to one after a large reply. It then holds about one large value.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use foldhash::fast::RandomState;
use futures_util::stream::{FuturesOrdered, StreamExt};
use smallvec::SmallVec;
use stator_core::admission::MIN_LARGE_BYTES;
use stator_redis::{Access, Command, CommandResult, Reply};

use crate::memory::Workspace;

/// The maximum number of concurrent commands per connection.
const MAX_COMMANDS: usize = 64;
/// The maximum total argument size of a connection's concurrent commands. Further commands wait.
const MAX_BYTES: usize = 1024 * 1024;

static KEY_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// A command that is being executed.
pub(super) type InFlight = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The result of a command, and the memory that it holds until it is sent.
pub(super) struct Response {
    pub(super) result: CommandResult,
    pub(super) memory: Option<Arc<Workspace>>,
}

impl From<CommandResult> for Response {
    fn from(result: CommandResult) -> Self {
        Self { result, memory: None }
    }
}

const fn touches_all_keys(access: Access) -> bool {
    matches!(access, Access::Scans | Access::Clears)
}

/// The keys that a command accesses.
#[derive(Clone, Debug)]
pub(super) struct Footprint {
    access: Access,
    /// The key hashes. A collision only makes a command wait unnecessarily.
    keys: SmallVec<[u64; 2]>,
    bytes: usize,
}

impl Footprint {
    /// Creates a footprint that conflicts with every other command.
    pub(super) const fn exclusive() -> Self {
        Self { access: Access::Clears, keys: SmallVec::new_const(), bytes: 0 }
    }

    pub(super) fn for_command(command: &Command, database: u8, arguments: &[Bytes]) -> Self {
        let mut keys = SmallVec::new();
        let qualified = command.keys.qualified(database, arguments);
        qualified.for_each(|key| keys.push(KEY_HASHER.hash_one(key)));
        Self { access: command.access, keys, bytes: arguments.iter().map(Bytes::len).sum() }
    }
}

/// Concurrently running commands, in reply order.
#[derive(Default)]
pub(super) struct Batch {
    /// Fast path for a single command, which needs neither conflict checks nor ordering.
    single: Option<(Footprint, InFlight)>,
    in_flight: FuturesOrdered<InFlight>,
    /// Responses that completed while the connection was waiting for its client.
    completed: VecDeque<Response>,
    /// The keys that these commands access, and whether they are written.
    keys: HashMap<u64, Access, RandomState>,
    has_exclusive: bool,
    bytes: usize,
    /// How many commands may run beside the first.
    extra_width: usize,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.single.is_none() && self.in_flight.is_empty() && self.completed.is_empty()
    }

    /// Whether a command may start while the others are running.
    pub(super) fn can_start(&mut self, footprint: &Footprint) -> bool {
        if self.is_empty() {
            return true;
        }
        self.spill_single();
        let conflicts = |key| match self.keys.get(key) {
            None => false,
            Some(Access::Reads) => footprint.access == Access::Writes,
            Some(_) => true,
        };
        !self.has_exclusive
            && !touches_all_keys(footprint.access)
            && self.in_flight.len() <= self.extra_width
            && self.bytes + footprint.bytes <= MAX_BYTES
            && !footprint.keys.iter().any(conflicts)
    }

    pub(super) fn add(&mut self, footprint: Footprint, command: InFlight) {
        if self.is_empty() {
            self.single = Some((footprint, command));
            return;
        }
        self.spill_single();
        self.push(footprint, command);
    }

    fn spill_single(&mut self) {
        if let Some((footprint, command)) = self.single.take() {
            self.push(footprint, command);
        }
    }

    fn push(&mut self, footprint: Footprint, command: InFlight) {
        self.has_exclusive |= touches_all_keys(footprint.access);
        self.bytes += footprint.bytes;
        for key in footprint.keys {
            self.keys.insert(key, footprint.access);
        }
        self.in_flight.push_back(command);
    }

    /// Adapts the width to the size of a reply.
    pub(super) fn record_reply(&mut self, response: &Response) {
        let is_large = response.memory.is_some()
            && response.result.as_ref().map_or(0, Reply::bytes) >= MIN_LARGE_BYTES;
        self.extra_width = if is_large { 0 } else { (self.extra_width + 1).min(MAX_COMMANDS - 1) };
    }

    /// Polls for the next response. Returns `None` once the batch is empty.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Response>> {
        if let Some((_, command)) = &mut self.single {
            let response = ready!(command.as_mut().poll(context));
            self.single = None;
            return Poll::Ready(Some(response));
        }
        let response = match self.completed.pop_front() {
            None => ready!(self.in_flight.poll_next_unpin(context)),
            completed => completed,
        };
        if self.is_empty() {
            self.keys.clear();
            (self.has_exclusive, self.bytes) = (false, 0);
        }
        Poll::Ready(response)
    }

    pub(super) fn next(&mut self) -> impl Future<Output = Option<Response>> {
        std::future::poll_fn(|context| self.poll_next(context))
    }

    /// Drives the commands until `other` completes, buffering their responses.
    pub(super) async fn drive_until<T>(&mut self, other: impl Future<Output = T>) -> T {
        self.spill_single();
        let mut other = std::pin::pin!(other);
        loop {
            tokio::select! {
                biased;
                output = &mut other => return output,
                Some(response) = self.in_flight.next() => self.completed.push_back(response),
            }
        }
    }
}

#[cfg(test)]
mod tests;
