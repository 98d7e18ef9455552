//! Runs a call of [`TypedObject`], which is the code that serves real clients, one step at a time.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

use stator_core::object::{Cell, Writer};
use stator_core::protocol::request::{ClientReply, Operation, RequestError};
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::time::WallTime;
use stator_core::token::PartitionCount;
use stator_core::typed_object::{Node, TypedObject};
use stator_core::types::{Document, Head, Tally, Update};

use super::object::Object;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Read,
    Update(Update),
    Delete,
}

impl Wish {
    pub(super) fn has_id(&self) -> bool {
        matches!(self, Self::Update(update) if update.has_tally())
    }

    /// The tally with which a client can go on.
    pub(super) const fn tally(&self) -> Option<Tally> {
        if let Self::Update(Update::Tally(tally)) = self { Some(*tally) } else { None }
    }
}

/// What a read has found.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) value: Option<Document>,
    pub(super) is_folded: bool,
}

pub(super) enum Step {
    Asks(Vec<Operation>),
    Ended(Result<Shown, RequestError>),
}

/// What the world has for an attempt: the time at its node, and the replies to its last step.
type Inbox = Arc<Mutex<(WallTime, Option<Vec<ClientReply>>)>>;

struct Simulated {
    inbox: Inbox,
    asks: Sender<Vec<Operation>>,
}

impl Node for Simulated {
    async fn ask(&self, operations: Vec<Operation>) -> Vec<ClientReply> {
        self.asks.send(operations).expect("the attempt outlives its future");
        let replies = || self.inbox.lock().unwrap_or_else(PoisonError::into_inner).1.take();
        poll_fn(|_| replies().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn wall(&self) -> WallTime {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner).0
    }
}

/// One attempt to carry out a call at a node.
pub(super) struct Attempt {
    future: Pin<Box<dyn Future<Output = Result<Shown, RequestError>>>>,
    inbox: Inbox,
    asks: Receiver<Vec<Operation>>,
}

impl Attempt {
    pub(super) fn new(of: &Object, asks_all: bool, partitions: PartitionCount, wish: Wish) -> Self {
        let (inbox, (sender, asks)) = (Inbox::default(), channel());
        let node = Simulated { inbox: Arc::clone(&inbox), asks: sender };
        let quorum =
            QuorumOptions { r: asks_all.then_some(Level::All), ..QuorumOptions::default() };
        let object = TypedObject { node, key: of.key.clone(), quorum, partitions };
        Self { future: Box::pin(carry_out(object, wish)), inbox, asks }
    }

    pub(super) fn step(&mut self, wall: WallTime, replies: Vec<ClientReply>) -> Step {
        let replies = Some(replies).filter(|replies| !replies.is_empty());
        *self.inbox.lock().unwrap_or_else(PoisonError::into_inner) = (wall, replies);
        match self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Step::Ended(result),
            Poll::Pending => Step::Asks(self.asks.try_recv().expect("it waits only for replies")),
        }
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").finish_non_exhaustive()
    }
}

async fn carry_out(object: TypedObject<Simulated>, wish: Wish) -> Result<Shown, RequestError> {
    match wish {
        Wish::Read => {
            let state = object.get().await?.state;
            let is_sum =
                |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer == Writer::Folded);
            let is_folded = state.entries().iter().any(|entry| is_sum(&entry.cell));
            return Ok(Shown {
                value: object.value(&Head::of(&state), usize::MAX).await?,
                is_folded,
            });
        }
        Wish::Update(update) => drop(object.update(&update, None).await?),
        Wish::Delete => {
            let delete = Operation::Delete { key: object.key.clone(), quorum: object.quorum };
            object.node.ask(vec![delete]).await.pop().transpose()?;
        }
    }
    Ok(Shown::default())
}
