//! Frames in flight between nodes.

use std::fmt;

use stator_core::protocol::message::ShardMessage;

use super::{Fingerprint, fingerprint_of};
use crate::event::{Process, fmt_message};
use crate::payload::CallId;

/// A frame that was sent and has not arrived.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    /// The hash of the other fields.
    pub(super) fingerprint: Fingerprint,
    pub(super) from: Process,
    /// The receiving process. Later processes of the same node never see the frame.
    pub(super) to: Process,
    /// The client call that caused this frame, if the frame is a request.
    pub(super) call: Option<CallId>,
    pub(super) message: ShardMessage,
}

impl Frame {
    pub(super) fn new(
        from: Process,
        to: Process,
        call: Option<CallId>,
        message: ShardMessage,
    ) -> Self {
        let fingerprint = fingerprint_of(&(from, to, call, &message));
        Self { fingerprint, from, to, call, message }
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} to n{}: ", self.from.node + 1, self.to.node + 1)?;
        fmt_message(&self.message, f)
    }
}
