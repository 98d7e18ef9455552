//! The protocols that a load can use, and how operations are carried out with each.

mod http;
mod native;
mod resp;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_client::Context;

use crate::ledger::Ledger;
use crate::mix::Part;
use crate::tally::ErrorKind;

pub(crate) use self::http::HttpProtocol;
pub(crate) use native::NativeProtocol;
pub(crate) use resp::RespProtocol;

/// How long an answer may take: longer than any server's timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);
/// The error for reading a missing key.
pub(crate) const NOT_FOUND: &str = "get: not found";
/// The error for a server that doesn't speak the Redis protocol.
pub(crate) const NOT_RESP: &str = "an answer that is not RESP";
/// How long to wait before trying to connect again.
const AGAIN: Duration = Duration::from_millis(50);

/// What an operation does.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Put(Bytes),
    Get,
    /// Reads, and then stores this value with the context of the read.
    Modify(Bytes),
    /// Checks whether the key exists, and learns its context.
    Look,
}

impl Task {
    /// The kind under which the task is counted.
    pub(crate) const fn part(&self) -> Part {
        match self {
            Self::Put(_) => Part::Put,
            Self::Get | Self::Look => Part::Get,
            Self::Modify(_) => Part::Modify,
        }
    }
}

/// One operation and its result.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) key: u32,
    pub(crate) task: Task,
    pub(crate) due: Instant,
    /// The result, and when it came.
    pub(crate) answer: Option<(Instant, Result<(), ErrorKind>)>,
}

impl Operation {
    pub(crate) const fn new(key: u32, task: Task, due: Instant) -> Self {
        Self { key, task, due, answer: None }
    }

    fn ends(&mut self, outcome: Result<(), ErrorKind>) {
        self.answer = Some((Instant::now(), outcome));
    }
}

/// One connection. It is opened when it is first needed, and again after it broke.
pub(crate) trait Protocol {
    /// Carries out a batch. Afterwards each operation has a result.
    async fn execute(&mut self, batch: &mut [Operation]);
}

/// A connection with one request at a time, whose puts say what they replace.
trait WithContexts {
    fn ledger(&self) -> Option<Arc<Ledger>>;

    /// Reads an object, or only its `head`, and returns its context.
    async fn read(&mut self, key: u32, head: bool) -> Result<Option<Context>, ErrorKind>;

    /// Stores a value, and returns the new context.
    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        seen: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind>;

    async fn one(&mut self, key: u32, task: &Task) -> Result<(), ErrorKind> {
        match task {
            Task::Get => drop(self.read(key, false).await?),
            Task::Look => {
                let context = self.read(key, true).await?;
                if let (Some(ledger), Some(context)) = (self.ledger(), context) {
                    ledger.learn(key, context);
                }
            }
            Task::Put(value) | Task::Modify(value) => {
                let Some(ledger) = self.ledger() else {
                    return self.put(key, value, None).await.map(drop);
                };
                let mut claim = ledger.claim(key);
                if matches!(task, Task::Modify(_)) {
                    claim.context = self.read(claim.key, false).await?;
                }
                claim.context = self.put(claim.key, value, claim.context.as_ref()).await?;
            }
        }
        Ok(())
    }
}

impl<P: WithContexts> Protocol for P {
    async fn execute(&mut self, batch: &mut [Operation]) {
        for operation in batch {
            let outcome = self.one(operation.key, &operation.task).await;
            operation.ends(outcome);
        }
    }
}

/// How objects are named, and the contexts of earlier puts: the same for all connections.
#[derive(Clone, Debug)]
pub(crate) struct Objects {
    pub(crate) bucket: Arc<str>,
    pub(crate) prefix: Arc<str>,
    /// None if puts use no context.
    pub(crate) ledger: Option<Arc<Ledger>>,
}
