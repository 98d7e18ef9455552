//! The protocols that a load can use, and how each executes operations.

mod http;
mod native;
mod resp;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_client::Context;

use crate::ledger::Ledger;
use crate::mix::OperationKind;
use crate::tally::ErrorKind;

pub(crate) use self::http::HttpProtocol;
pub(crate) use native::NativeProtocol;
pub(crate) use resp::RespProtocol;

/// The response timeout, which is longer than any server's own timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);
/// The error for reading a missing key.
pub const NOT_FOUND: &str = "get: not found";
/// The error for a server that doesn't speak the Redis protocol.
pub(crate) const NOT_RESP: &str = "an answer that is not RESP";
/// How long to wait before trying to connect again.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// What an operation does.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Put(Bytes),
    Get,
    /// Reads the key, then writes this value with the returned context.
    Modify(Bytes),
    /// Checks whether the key exists, and records its context.
    Probe,
}

impl Task {
    /// The kind under which the task is counted.
    pub(crate) const fn kind(&self) -> OperationKind {
        match self {
            Self::Put(_) => OperationKind::Put,
            Self::Get | Self::Probe => OperationKind::Get,
            Self::Modify(_) => OperationKind::Modify,
        }
    }
}

/// One operation and its result.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) key: u32,
    pub(crate) task: Task,
    pub(crate) due: Instant,
    /// The completion time and the result.
    pub(crate) completion: Option<(Instant, Result<(), ErrorKind>)>,
}

impl Operation {
    pub(crate) const fn new(key: u32, task: Task, due: Instant) -> Self {
        Self { key, task, due, completion: None }
    }

    fn complete(&mut self, outcome: Result<(), ErrorKind>) {
        self.completion = Some((Instant::now(), outcome));
    }
}

/// A connection that is opened on first use and reopened after a failure.
pub(crate) trait Protocol {
    /// Executes a batch, setting the result of every operation.
    async fn execute(&mut self, batch: &mut [Operation]);
}

/// A protocol that sends one request at a time, and whose puts carry a causal context.
#[allow(async_fn_in_trait, reason = "workers stay on one thread, so futures need not be Send")]
pub trait CausalProtocol {
    /// Reads an object, or just its metadata if `head_only`, and returns its context. Fails with
    /// [`NOT_FOUND`] if the object is absent.
    async fn read(&mut self, key: u32, head_only: bool) -> Result<Option<Context>, ErrorKind>;

    /// Stores a value, and returns the new context.
    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind>;
}

/// A [`CausalProtocol`] whose puts take their contexts from a shared ledger.
pub(crate) struct WithLedger<P> {
    pub(crate) protocol: P,
    /// `None` if puts use no context.
    pub(crate) ledger: Option<Arc<Ledger>>,
}

impl<P: CausalProtocol> WithLedger<P> {
    async fn execute_one(&mut self, key: u32, task: &Task) -> Result<(), ErrorKind> {
        match task {
            Task::Get => drop(self.protocol.read(key, false).await?),
            Task::Probe => {
                let context = self.protocol.read(key, true).await?;
                if let (Some(ledger), Some(context)) = (&self.ledger, context) {
                    ledger.set_context(key, context);
                }
            }
            Task::Put(value) | Task::Modify(value) => {
                let Some(ledger) = &self.ledger else {
                    return self.protocol.put(key, value, None).await.map(drop);
                };
                let mut claim = ledger.claim(key);
                if matches!(task, Task::Modify(_)) {
                    claim.context = self.protocol.read(claim.key, false).await?;
                }
                claim.context = self.protocol.put(claim.key, value, claim.context.as_ref()).await?;
            }
        }
        Ok(())
    }
}

impl<P: CausalProtocol> Protocol for WithLedger<P> {
    async fn execute(&mut self, batch: &mut [Operation]) {
        for operation in batch {
            let outcome = self.execute_one(operation.key, &operation.task).await;
            operation.complete(outcome);
        }
    }
}

/// Object naming, shared by all connections.
#[derive(Clone, Debug)]
pub(crate) struct Keyspace {
    pub(crate) bucket: Arc<str>,
    pub(crate) prefix: Arc<str>,
}
