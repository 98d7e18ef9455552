//! Fetches a page of another node's change log for a reader that is connected to this one.

use super::{Progress, RequestInfo};
use crate::identity::NodeId;
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{ClientReply, ClientRequestId, Done, RequestError};
use crate::turn::{Event, Turn};

const UNANSWERED: RequestError = RequestError::ReadTimeout { needed: 1, answered: 0 };

#[derive(Clone, Debug)]
pub struct FetchChanges {
    client: ClientRequestId,
    from: NodeId,
}

impl FetchChanges {
    pub(super) fn start(
        (info, client): (RequestInfo, ClientRequestId),
        asked: ChangesRequest,
        turn: &mut Turn<'_>,
    ) -> Result<Self, RequestError> {
        let from = asked.node;
        if !turn.peers.reachable(turn.view, from) {
            return Err(RequestError::NotEnoughReplicas { needed: 1, reachable: 0 });
        }
        turn.send(from, ShardMessage::Changes { request: info.id, asked: Box::new(asked) });
        turn.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        Ok(Self { client, from })
    }

    pub(super) fn on(&self, event: Event, turn: &mut Turn<'_>) -> Progress {
        let page = match event {
            Event::Answered(_, ShardMessage::ChangesAnswered { page, .. }) => page,
            Event::NotSent(peer) | Event::LinkDown(peer) if peer == self.from => None,
            // A silent peer is not suspected: a release without the change feed ignores the request.
            Event::Deadline => None,
            _ => return Progress::Waiting,
        };
        turn.out.push(Effect::Reply { request: self.client, reply: page_reply(page) });
        Progress::Finished
    }
}

pub fn page_reply(page: Option<Box<ChangesPage>>) -> ClientReply {
    page.map(Done::Changes).ok_or(UNANSWERED)
}
