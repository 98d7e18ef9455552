//! Reads a peer's connection to a shard: decodes frames into messages and routes each to its target shard.

use std::collections::{BTreeMap, VecDeque};
use std::iter::{from_fn, once};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::protocol::effect::Input;
use stator_core::protocol::message::ShardMessage;
use stator_wire::{WireError, proto};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::task::AbortHandle;

use super::route::{RouteTarget, resolve_route};
use crate::inbox::Inbox;
use crate::links::Incoming;
use crate::mail::{AcceptedStream, ShardEvent, ShardMailbox};
use crate::me::Me;
use crate::store_writer::ShardIndex;

/// The connections that a shard reads. A peer's new connection replaces its previous one on the same lane, so
/// that dead hosts don't leak connections.
#[derive(Debug, Default)]
pub(super) struct Readers {
    tasks: BTreeMap<(NodeId, u8), ReaderTask>,
}

#[derive(Debug)]
struct ReaderTask {
    task: AbortHandle,
    write_half: SharedWriteHalf,
}

/// A connection's write half. Closing it tells the peer to stop sending. It is closed when the reader task
/// ends, if not before.
#[derive(Clone, Debug, Default)]
struct SharedWriteHalf(Arc<Mutex<Option<OwnedWriteHalf>>>);

impl SharedWriteHalf {
    fn close(&self) {
        drop(self.0.lock().take());
    }
}

/// Closes the write half when the task ends, even if it is aborted.
struct CloseGuard(SharedWriteHalf);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Readers {
    pub(super) fn spawn(&mut self, accepted: AcceptedStream, reader: Reader) {
        let AcceptedStream { from, lane, stream, decoder } = accepted;
        let stream = match tokio::net::TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(peer = %reader.me.name_of(from), %error, "a peer's connection can't be read");
                return;
            }
        };
        let mut incoming = Incoming::new(stream, decoder);
        let write_half = SharedWriteHalf(Arc::new(Mutex::new(incoming.take_write_half())));
        let guard = CloseGuard(write_half.clone());
        let task = tokio::spawn(async move {
            let _guard = guard;
            reader.run(from, incoming).await;
        });
        let entry = ReaderTask { task: task.abort_handle(), write_half };
        if let Some(previous) = self.tasks.insert((from, lane), entry) {
            previous.task.abort();
        }
    }

    /// Signals all peers to stop sending. Messages in flight are still read.
    pub(super) fn half_close_all(&self) {
        self.tasks.values().for_each(|entry| entry.write_half.close());
    }

    /// Whether any peer may still send something.
    pub(super) fn any_active(&self) -> bool {
        self.tasks.values().any(|entry| !entry.task.is_finished())
    }

    pub(super) fn stop(&mut self) {
        for entry in std::mem::take(&mut self.tasks).into_values() {
            entry.task.abort();
        }
    }
}

/// The context of a reader task.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) me: Arc<Me>,
    pub(super) shard: ShardIndex,
    pub(super) inbox: Arc<Inbox<Input>>,
    pub(super) shards: Arc<[ShardMailbox]>,
}

impl Reader {
    async fn run(self, from: NodeId, mut incoming: Incoming) {
        let (mut local_inputs, mut foreign_inputs) = (VecDeque::new(), Vec::new());
        loop {
            self.inbox.wait_for_capacity().await;
            let first = match incoming.next_frame().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => {
                    tracing::debug!(peer = %self.me.name_of(from), %error, "a peer's connection is closed");
                    return;
                }
            };
            // One read usually contains everything that the peer flushed, so route those messages as a batch.
            let frames = once(first).chain(from_fn(|| incoming.try_next_frame()));
            let result = self.route(from, frames, &mut local_inputs, &mut foreign_inputs);
            self.inbox.append(&mut local_inputs);
            for (ShardIndex(shard), input) in foreign_inputs.drain(..) {
                // If the other shard's queue is full, this blocks only this connection, not the whole shard.
                let _ = self.shards[usize::from(shard)].events.send(ShardEvent::Input(input)).await;
            }
            if let Err(error) = result {
                tracing::warn!(peer = %self.me.name_of(from), %error, "invalid message: closing");
                return;
            }
        }
    }

    /// Decodes frames and splits their messages into inputs for this shard and for other shards. Stops at the
    /// first invalid frame.
    fn route(
        &self,
        from: NodeId,
        frames: impl Iterator<Item = Bytes>,
        local_inputs: &mut VecDeque<Input>,
        foreign_inputs: &mut Vec<(ShardIndex, Box<Input>)>,
    ) -> Result<(), WireError> {
        let view = self.me.view.load();
        let dispatch = |message: ShardMessage,
                        local_inputs: &mut VecDeque<Input>,
                        foreign_inputs: &mut Vec<_>| {
            match resolve_route(message.route(), view.ring.as_deref(), self.me.shards) {
                RouteTarget::Shard(shard) if shard != self.shard => {
                    foreign_inputs.push((shard, Box::new(Input::Peer { from, message })));
                }
                RouteTarget::Shard(_) | RouteTarget::Any => {
                    local_inputs.push_back(Input::Peer { from, message });
                }
                RouteTarget::Unknown => {
                    tracing::debug!(peer = %self.me.name_of(from), "dropping a response for an unknown shard");
                }
            }
        };
        for frame in frames {
            match proto::decode_shard_frame(frame, |message| {
                dispatch(message, local_inputs, foreign_inputs);
            }) {
                Err(error) if error.is_from_newer_version() => {
                    tracing::debug!(peer = %self.me.name_of(from), %error, "ignoring a message");
                }
                result => result?,
            }
        }
        Ok(())
    }
}
