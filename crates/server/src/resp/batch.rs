//! Runs pipelined commands concurrently and returns their replies in order.
//!
//! To the client, commands must appear to run sequentially. So two commands run concurrently only if neither
//! writes a key that the other accesses.
//!
//! A reply's size is known only when it arrives. So a connection starts with one command at a time, widens by one
//! with each small reply, and narrows to one after a large reply. It then holds about one large value.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::hash::BuildHasher;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use foldhash::fast::RandomState;
use futures_util::stream::{FuturesUnordered, StreamExt};
use smallvec::SmallVec;
use stator_core::admission::MIN_LARGE_BYTES;
use stator_redis::{Access, Command, CommandResult, Reply};

use super::executor::Started;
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

/// The future of the command with this number.
struct Numbered(usize, InFlight);

impl Future for Numbered {
    type Output = (usize, Response);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.1.as_mut().poll(context).map(|response| (self.0, response))
    }
}

/// Concurrently running commands, in reply order.
#[derive(Default)]
pub(super) struct Batch<'a> {
    /// A slot is `None` while its command is among `futures`.
    slots: VecDeque<Option<Started<'a>>>,
    /// The number of the command in the first slot.
    first: usize,
    /// The futures that run beside others. Only those that were woken are polled.
    futures: FuturesUnordered<Numbered>,
    /// The keys that these commands access, and whether they are written.
    keys: HashMap<u64, Access, RandomState>,
    has_exclusive: bool,
    bytes: usize,
    /// How many commands may run beside the first.
    extra_width: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether a command may start while the others are running.
    #[inline]
    pub(super) fn can_start(&self, footprint: &Footprint) -> bool {
        if self.is_empty() {
            return true;
        }
        let conflicts = |key| match self.keys.get(key) {
            None => false,
            Some(Access::Reads) => footprint.access == Access::Writes,
            Some(_) => true,
        };
        !self.has_exclusive
            && !touches_all_keys(footprint.access)
            && self.slots.len() <= self.extra_width
            && self.bytes + footprint.bytes <= MAX_BYTES
            && !footprint.keys.iter().any(conflicts)
    }

    #[inline]
    pub(super) fn add(&mut self, footprint: &Footprint, command: Started<'a>) {
        self.has_exclusive |= touches_all_keys(footprint.access);
        self.bytes += footprint.bytes;
        for &key in &footprint.keys {
            self.keys.insert(key, footprint.access);
        }
        self.slots.push_back(Some(command));
    }

    /// Adapts the width to the size of a reply.
    pub(super) fn record_reply(&mut self, response: &Response) {
        let is_large = response.memory.is_some()
            && response.result.as_ref().map_or(0, Reply::bytes) >= MIN_LARGE_BYTES;
        self.extra_width = if is_large { 0 } else { (self.extra_width + 1).min(MAX_COMMANDS - 1) };
    }

    /// Polls for the next response. Returns `None` once the batch is empty.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Response>> {
        if self.is_empty() {
            return Poll::Ready(None);
        }
        self.poll_slot(0, context);
        if !matches!(self.slots[0], Some(Started::Done(_))) {
            self.poll_from(1, context);
        }
        let is_done = |slot: &mut Option<Started<'_>>| matches!(slot, Some(Started::Done(_)));
        let Some(Some(Started::Done(response))) = self.slots.pop_front_if(is_done) else {
            return Poll::Pending;
        };
        self.first = self.first.wrapping_add(1);
        if self.is_empty() {
            self.keys.clear();
            self.has_exclusive = false;
            self.bytes = 0;
        }
        Poll::Ready(Some(response))
    }

    /// Polls the futures, and the slots from `start` on. A large response must not wait for its turn unseen, since it
    /// has no memory reserved.
    #[inline]
    fn poll_from(&mut self, start: usize, context: &mut Context<'_>) {
        for index in start..self.slots.len() {
            self.poll_slot(index, context);
        }
        while !self.futures.is_empty()
            && let Poll::Ready(Some((number, response))) = self.futures.poll_next_unpin(context)
        {
            self.slots[number.wrapping_sub(self.first)] = Some(Started::Done(response));
        }
    }

    fn poll_slot(&mut self, index: usize, context: &mut Context<'_>) {
        let is_alone = self.slots.len() == 1;
        let slot = &mut self.slots[index];
        if let Some(Started::Simple(command)) = slot {
            let Poll::Ready(ending) = command.poll(context) else { return };
            let Some(Started::Simple(command)) = slot.take() else { unreachable!("it was polled") };
            *slot = Some(command.finish(ending));
        }
        let Some(Started::Future(future)) = slot else { return };
        if is_alone {
            if let Poll::Ready(response) = future.as_mut().poll(context) {
                *slot = Some(Started::Done(response));
            }
        } else if let Some(Started::Future(future)) = slot.take() {
            self.futures.push(Numbered(self.first.wrapping_add(index), future));
        }
    }

    pub(super) fn next(&mut self) -> impl Future<Output = Option<Response>> {
        poll_fn(|context| self.poll_next(context))
    }

    /// Drives the commands until `other` completes, buffering their responses.
    pub(super) async fn drive_until<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        poll_fn(|context| {
            let output = other.as_mut().poll(context);
            if output.is_pending() {
                self.poll_from(0, context);
            }
            output
        })
        .await
    }
}

#[cfg(test)]
mod tests;
