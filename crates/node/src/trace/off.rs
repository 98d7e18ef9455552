//! No-op stubs for builds without the `otlp` feature.

use std::sync::Arc;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Input, Ticket, Timer};
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::request::{ClientRequestId, ClientResult};

use crate::me::Me;
use crate::slow::FinishedRequest;
use crate::span::{Traced, Traces};

#[derive(Debug)]
pub(crate) struct ShardTracer;

#[expect(clippy::unused_self, reason = "the same calls as in a build with spans")]
impl Traces {
    pub(crate) fn record_request(&self, _: &Me, _: &FinishedRequest, _: Option<&ObjectKey>) {}
}

#[expect(clippy::unused_self, reason = "the same calls as in a build with spans")]
impl ShardTracer {
    pub(crate) fn new(_: &Arc<Me>) -> Self {
        Self
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        false
    }

    pub(crate) fn on_input(&mut self, _: &Input) {}

    pub(crate) fn on_send(&mut self, _: NodeId, _: &ShardMessage) {}

    pub(crate) fn on_write(&mut self, _: Ticket) {}

    pub(crate) fn on_set_timer(&mut self, _: Timer) {}

    pub(crate) fn on_reply(&mut self, _: ClientRequestId, _: &ClientResult) -> Option<Traced> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stubs_are_zero_sized() {
        assert_eq!((size_of::<Traces>(), size_of::<ShardTracer>()), (0, 0));
    }
}
