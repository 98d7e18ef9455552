//! Reads a peer's connection to a shard: decodes frames into messages and passes each to the shard that
//! it is for.

use std::collections::{BTreeMap, VecDeque};
use std::iter::{from_fn, once};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use stator_core::identity::NodeId;
use stator_core::protocol::effect::Input;
use stator_core::protocol::message::ShardMessage;
use stator_wire::{WireError, proto};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::task::AbortHandle;

use super::route::{Home, home};
use crate::inbox::Inbox;
use crate::links::Incoming;
use crate::lock::lock;
use crate::mail::{AcceptedStream, ShardEvent, ShardMailbox};
use crate::me::Me;
use crate::store_writer::ShardIndex;

/// The connections that a shard reads. A peer's new connection replaces its older one on the same lane,
/// so that vanished hosts don't leave connections behind for ever.
#[derive(Debug, Default)]
pub(super) struct Readers {
    tasks: BTreeMap<(NodeId, u8), Reading>,
}

#[derive(Debug)]
struct Reading {
    task: AbortHandle,
    other_half: OtherHalf,
}

/// The half of a connection whose closing tells the peer to send no more. Closed no later than the
/// reading task ends.
#[derive(Clone, Debug, Default)]
struct OtherHalf(Arc<Mutex<Option<OwnedWriteHalf>>>);

impl OtherHalf {
    fn close(&self) {
        drop(lock(&self.0).take());
    }
}

/// Closes the half when the task ends, however it ends.
struct Closes(OtherHalf);

impl Drop for Closes {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Readers {
    pub(super) fn read(&mut self, accepted: AcceptedStream, reader: Reader) {
        let AcceptedStream { from, lane, stream, decoder } = accepted;
        let stream = match tokio::net::TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(peer = %reader.me.name_of(from), %error, "a peer's connection can't be read");
                return;
            }
        };
        let mut incoming = Incoming::new(stream, decoder);
        let other_half = OtherHalf(Arc::new(Mutex::new(incoming.take_other_half())));
        let closes = Closes(other_half.clone());
        let task = tokio::spawn(async move {
            let _closes = closes;
            reader.run(from, incoming).await;
        });
        let reading = Reading { task: task.abort_handle(), other_half };
        if let Some(older) = self.tasks.insert((from, lane), reading) {
            older.task.abort();
        }
    }

    /// Tells all peers to send no more. Messages already on their way are still read.
    pub(super) fn say_goodbye(&self) {
        self.tasks.values().for_each(|reading| reading.other_half.close());
    }

    /// Whether any peer may still send something.
    pub(super) fn are_reading(&self) -> bool {
        self.tasks.values().any(|reading| !reading.task.is_finished())
    }

    pub(super) fn stop(&mut self) {
        for reading in std::mem::take(&mut self.tasks).into_values() {
            reading.task.abort();
        }
    }
}

/// What a reading task needs.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) me: Arc<Me>,
    pub(super) shard: ShardIndex,
    pub(super) inbox: Arc<Inbox<Input>>,
    pub(super) shards: Arc<[ShardMailbox]>,
}

impl Reader {
    async fn run(self, from: NodeId, mut incoming: Incoming) {
        let (mut own, mut others) = (VecDeque::new(), Vec::new());
        loop {
            self.inbox.room().await;
            let first = match incoming.next_frame().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => {
                    tracing::debug!(peer = %self.me.name_of(from), %error, "a peer's connection is closed");
                    return;
                }
            };
            // One read usually brings all messages of the peer's turn. They are passed on together.
            let frames = once(first).chain(from_fn(|| incoming.received_frame()));
            let routed = self.route(from, frames, &mut own, &mut others);
            self.inbox.append(&mut own);
            for (ShardIndex(shard), input) in others.drain(..) {
                // The other shard's queue is bounded. Only this connection waits for it, not this shard.
                let _ = self.shards[usize::from(shard)].events.send(ShardEvent::Input(input)).await;
            }
            if let Err(error) = routed {
                tracing::warn!(peer = %self.me.name_of(from), %error, "invalid message: closing");
                return;
            }
        }
    }

    /// Decodes frames up to the first invalid one, and sorts them into this shard's inputs and those of others.
    fn route(
        &self,
        from: NodeId,
        frames: impl Iterator<Item = Bytes>,
        own: &mut VecDeque<Input>,
        others: &mut Vec<(ShardIndex, Box<Input>)>,
    ) -> Result<(), WireError> {
        let view = self.me.view.load();
        let sort = |message: ShardMessage, own: &mut VecDeque<Input>, others: &mut Vec<_>| {
            match home(message.route(), view.ring.as_deref(), self.me.shards) {
                Home::Shard(shard) if shard != self.shard => {
                    others.push((shard, Box::new(Input::Peer { from, message })));
                }
                Home::Shard(_) | Home::Any => own.push_back(Input::Peer { from, message }),
                Home::Nowhere => {
                    tracing::debug!(peer = %self.me.name_of(from), "an answer is for an unknown shard");
                }
            }
        };
        for frame in frames {
            match proto::decode_shard_frame(frame, |message| sort(message, own, others)) {
                Err(error) if error.is_from_newer_version() => {
                    tracing::debug!(peer = %self.me.name_of(from), %error, "ignoring a message");
                }
                decoded => decoded?,
            }
        }
        Ok(())
    }
}
