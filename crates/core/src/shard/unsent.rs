//! Buffers responses to peers that this node has no connection to. Connections are one-way, so a newly
//! started peer can send a request before this node can respond.

use std::collections::VecDeque;

use crate::identity::NodeId;
use crate::protocol::message::{ReadResponse, ShardMessage};
use crate::protocol::request::StrongOutcome;
use crate::strong::PaxosResponse;

/// Maximum number of buffered responses. Beyond it, the oldest is dropped.
const MAX_RESPONSES: usize = 1_024;
/// Maximum total size of the objects in buffered responses.
const MAX_BYTES: usize = 16 << 20;

/// Responses waiting for a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsentResponses {
    responses: VecDeque<(NodeId, ShardMessage)>,
    bytes: usize,
}

impl UnsentResponses {
    pub(super) fn push(&mut self, to: NodeId, response: ShardMessage) {
        self.bytes += payload_bytes(&response);
        self.responses.push_back((to, response));
        while self.responses.len() > MAX_RESPONSES || self.bytes > MAX_BYTES {
            let (_, oldest) =
                self.responses.pop_front().expect("an empty buffer is within its limits");
            self.bytes -= payload_bytes(&oldest);
        }
    }

    /// Removes and returns all responses for a peer, in order.
    pub(super) fn take(&mut self, peer: NodeId) -> Vec<ShardMessage> {
        let (matching, rest) =
            self.responses.drain(..).partition::<Vec<_>, _>(|(to, _)| *to == peer);
        self.bytes = rest.iter().map(|(_, response)| payload_bytes(response)).sum();
        self.responses = rest.into();
        matching.into_iter().map(|(_, response)| response).collect()
    }
}

fn payload_bytes(response: &ShardMessage) -> usize {
    match response {
        ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. } => {
            state.as_bytes().len()
        }
        ShardMessage::PaxosResponse { response, .. }
            if let Ok(PaxosResponse::State { state, .. }) = &**response =>
        {
            state.bytes()
        }
        ShardMessage::StrongResponse { result, .. }
            if let Ok(StrongOutcome::State(state)) = &**result =>
        {
            state.bytes()
        }
        ShardMessage::KeysResponse { page: Some(page), .. } => {
            page.entries.iter().map(|entry| entry.key.key().as_bytes().len()).sum()
        }
        ShardMessage::ChangesResponse { page: Some(page), .. } => {
            page.entries.iter().map(|entry| entry.key.as_bytes().len()).sum()
        }
        _ => 0,
    }
}
