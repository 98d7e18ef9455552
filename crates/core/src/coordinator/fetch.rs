//! Fetches a page from one shard of another node: of its change log, or of its keys.

use super::{Progress, RequestInfo};
use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{ClientReply, ClientRequestId, Done, RequestError};
use crate::turn::{Event, Turn};

const UNANSWERED: RequestError = RequestError::ReadTimeout { needed: 1, answered: 0 };

#[derive(Clone, Debug)]
pub struct Fetch {
    client: ClientRequestId,
    from: NodeId,
}

impl Fetch {
    pub(super) fn start(
        (info, client): (RequestInfo, ClientRequestId),
        (from, question): (NodeId, ShardMessage),
        turn: &mut Turn<'_>,
    ) -> Result<Self, RequestError> {
        if !turn.peers.reachable(turn.view, from) {
            return Err(RequestError::NotEnoughReplicas { needed: 1, reachable: 0 });
        }
        turn.send(from, question);
        turn.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        Ok(Self { client, from })
    }

    pub(super) fn on(&self, event: Event, turn: &mut Turn<'_>) -> Progress {
        let page = match event {
            Event::Answered(_, ShardMessage::ChangesAnswered { page, .. }) => {
                page.map(Done::Changes)
            }
            Event::Answered(_, ShardMessage::KeysAnswered { page, .. }) => page.map(Done::Keys),
            Event::NotSent(peer) | Event::LinkDown(peer) if peer == self.from => None,
            // A silent peer is not suspected: an older release ignores the request.
            Event::Deadline => None,
            _ => return Progress::Waiting,
        };
        turn.out.push(Effect::Reply { request: self.client, reply: page_reply(page) });
        Progress::Finished
    }
}

pub fn page_reply(page: Option<Done>) -> ClientReply {
    page.ok_or(UNANSWERED)
}
