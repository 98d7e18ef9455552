//! Answers to peers that this node has no connection to. A connection carries messages one way, so a peer
//! that has just started can ask before this node can answer.

use std::collections::VecDeque;

use crate::identity::NodeId;
use crate::protocol::message::{ReadAnswer, ShardMessage};
use crate::protocol::request::StrongReply;
use crate::strong::Answer;

/// How many answers can wait. When there are more, the oldest is dropped.
const MOST: usize = 1_024;
/// How many bytes of objects the answers may contain.
const MOST_BYTES: usize = 16 << 20;

/// Answers that wait for a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingAnswers {
    answers: VecDeque<(NodeId, ShardMessage)>,
    bytes: usize,
}

impl WaitingAnswers {
    pub(super) fn keep(&mut self, to: NodeId, answer: ShardMessage) {
        self.bytes += bytes_of(&answer);
        self.answers.push_back((to, answer));
        while self.answers.len() > MOST || self.bytes > MOST_BYTES {
            let oldest = self.answers.pop_front();
            self.bytes -= oldest.map_or(0, |(_, answer)| bytes_of(&answer));
        }
    }

    /// Removes and returns all answers for one peer, in their order.
    pub(super) fn take(&mut self, peer: NodeId) -> Vec<ShardMessage> {
        let (taken, left) = self.answers.drain(..).partition::<Vec<_>, _>(|(to, _)| *to == peer);
        self.bytes = left.iter().map(|(_, answer)| bytes_of(answer)).sum();
        self.answers = left.into();
        taken.into_iter().map(|(_, answer)| answer).collect()
    }
}

fn bytes_of(answer: &ShardMessage) -> usize {
    match answer {
        ShardMessage::ReadAnswered { answer: ReadAnswer::State(Some(state)), .. } => {
            state.as_bytes().len()
        }
        ShardMessage::StrongAnswered { answer, .. }
            if let Ok(Answer::Has { state, .. }) = &**answer =>
        {
            state.bytes()
        }
        ShardMessage::StrongReplied { result, .. }
            if let Ok(StrongReply::State(state)) = &**result =>
        {
            state.bytes()
        }
        ShardMessage::KeysAnswered { page: Some(page), .. } => {
            page.entries.iter().map(|entry| entry.key.key().as_bytes().len()).sum()
        }
        ShardMessage::ChangesAnswered { page: Some(page), .. } => {
            page.entries.iter().map(|entry| entry.key.as_bytes().len()).sum()
        }
        _ => 0,
    }
}
