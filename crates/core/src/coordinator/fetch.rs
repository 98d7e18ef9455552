//! Fetches a page of changes or keys from one shard of another node.

use super::{Progress, RequestInfo};
use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{ClientRequestId, ClientResult, RequestError, Response};
use crate::step::{Event, StepContext};

const NO_RESPONSE: RequestError = RequestError::ReadTimeout { needed: 1, received: 0 };

#[derive(Clone, Debug)]
pub struct Fetch {
    client: ClientRequestId,
    target: NodeId,
}

impl Fetch {
    pub(super) fn start(
        info: RequestInfo,
        client: ClientRequestId,
        target: NodeId,
        message: ShardMessage,
        cx: &mut StepContext<'_>,
    ) -> Result<Self, RequestError> {
        if !cx.peers.is_reachable(cx.view, target) {
            return Err(RequestError::NotEnoughReplicas { needed: 1, reachable: 0 });
        }
        cx.send(target, message);
        cx.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        Ok(Self { client, target })
    }

    pub(super) fn on_event(&self, event: Event, cx: &mut StepContext<'_>) -> Progress {
        let page = match event {
            Event::Response(_, ShardMessage::ChangesResponse { page, .. }) => {
                page.map(Response::Changes)
            }
            Event::Response(_, ShardMessage::KeysResponse { page, .. }) => page.map(Response::Keys),
            Event::NotSent(peer) | Event::LinkDown(peer) if peer == self.target => None,
            // Don't suspect a silent peer, because older releases ignore this request.
            Event::Deadline => None,
            _ => return Progress::Waiting,
        };
        cx.out.push(Effect::Reply { request: self.client, reply: page_result(page) });
        Progress::Finished
    }
}

pub fn page_result(page: Option<Response>) -> ClientResult {
    page.ok_or(NO_RESPONSE)
}
