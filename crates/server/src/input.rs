//! Feeds the events of real sockets into [`stator_db::input`], which keeps old input from undoing newer writes.

mod socket;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use stator_core::protocol::request::RequestError;
use stator_core::time::Instant;
use stator_db::input::{InputAge, Reading};
use stator_node::FreezeDetector;

pub(crate) use self::socket::TrackedSocket;

/// The age of the input of a listener, a connection or a request.
#[derive(Debug)]
pub(crate) struct Input {
    freezes: FreezeDetector,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    age: InputAge,
    /// The number of the first freeze that `age` doesn't know yet.
    next_freeze: u64,
}

impl Input {
    /// Input that may have waited through all freezes so far.
    pub(crate) fn since_start(freezes: &FreezeDetector) -> Self {
        Self::since_freeze(freezes, 0)
    }

    /// Input that can't have been sent before `instant`.
    pub(crate) fn since(freezes: &FreezeDetector, instant: std::time::Instant) -> Self {
        Self::since_freeze(freezes, freezes.first_after(instant))
    }

    fn since_freeze(freezes: &FreezeDetector, next_freeze: u64) -> Self {
        let age = InputAge::new(freezes.now());
        Self { freezes: freezes.clone(), state: Mutex::new(State { age, next_freeze }) }
    }

    /// The input of a buffered request that runs independently of the connection's others.
    pub(crate) fn for_request(&self) -> Arc<Self> {
        Arc::new(self.derive(InputAge::for_request))
    }

    /// The input of a connection that this listener has just accepted.
    pub(crate) fn for_connection(&self) -> Self {
        self.derive(InputAge::for_connection)
    }

    fn derive(&self, derive: impl FnOnce(&InputAge, Instant) -> InputAge) -> Self {
        let now = self.now();
        let state = self.state();
        let derived = State { age: derive(&state.age, now), next_freeze: state.next_freeze };
        Self { freezes: self.freezes.clone(), state: Mutex::new(derived) }
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        self.freezes.now()
    }

    #[inline]
    pub(crate) fn age(&self) -> MappedMutexGuard<'_, InputAge> {
        MutexGuard::map(self.state(), |state| &mut state.age)
    }

    #[inline]
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.next_freeze < self.freezes.count() {
            let State { age, next_freeze } = &mut *state;
            self.freezes.report(next_freeze, |since, duration| age.on_freeze(since, duration));
        }
        state
    }

    /// Refuses the writes among all input so far, as after a timeout.
    pub(crate) fn expire(&self) {
        let now = self.now();
        self.age().on_timeout(now);
    }

    /// Refuses a change that has waited through a timeout, or through a freeze longer than `timeout`.
    pub(crate) fn check(&self, timeout: Duration) -> Result<(), RequestError> {
        // Reading the clock detects a freeze that has just ended.
        self.now();
        self.age().check(timeout)
    }
}

/// Where an HTTP request or a native call, which has an age of its own, came from.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub(crate) input: Arc<Input>,
    /// Holds the requests that wait behind this one.
    queue: Option<Queue>,
    /// When the client abandons the request, if it has said so.
    deadline: Option<std::time::Instant>,
}

/// A connection on which requests may wait for earlier ones.
#[derive(Clone, Debug)]
pub(crate) enum Queue {
    /// Its requests run one after the other.
    Sequential(Arc<Input>),
    /// Its requests wait only while it isn't being read.
    Concurrent(Arc<Input>),
}

impl Arrival {
    pub(crate) const fn new(input: Arc<Input>, queue: Option<Queue>) -> Self {
        Self { input, queue, deadline: None }
    }

    pub(crate) fn with_deadline(self, deadline: Option<std::time::Instant>) -> Self {
        Self { deadline, ..self }
    }

    /// Like [`Input::check`], but also refuses a request that is past its deadline.
    pub(crate) fn check(&self, timeout: Duration) -> Result<(), RequestError> {
        self.write_timeout(timeout)?;
        self.input.check(timeout)
    }

    /// Shortens a timeout, so that no replica mints the write after the deadline.
    #[inline]
    pub(crate) fn write_timeout(&self, timeout: Duration) -> Result<Duration, RequestError> {
        let Some(deadline) = self.deadline else { return Ok(timeout) };
        let remaining = deadline.saturating_duration_since(std::time::Instant::now());
        if remaining.is_zero() { Err(RequestError::Expired) } else { Ok(timeout.min(remaining)) }
    }

    pub(crate) fn on_timeout(&self) {
        let connection = match &self.queue {
            Some(Queue::Sequential(connection)) => connection,
            Some(Queue::Concurrent(connection))
                if connection.age().reading() == Reading::Paused =>
            {
                connection
            }
            _ => return,
        };
        connection.expire();
    }
}

#[cfg(test)]
mod tests;
