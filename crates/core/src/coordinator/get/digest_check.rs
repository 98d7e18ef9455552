//! The first stage of most gets: this primary has read the state, and waits for another primary's digest.
//!
//! If that is equal, the quorum has one state, so there is nothing to count, merge or repair. After any other event,
//! the request continues as the [`Get`] that would have sent the same read.

use std::sync::Arc;

use super::finish::observe_finish;
use super::responses::ReadPayload;
use super::{Get, GetRequest};
use crate::coordinator::RequestInfo;
use crate::coordinator::tally::Role;
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::context::Context;
use crate::object::context::MemberSources;
use crate::object::{ObjectDigest, ObjectKey};
use crate::peers::RequestKind;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{ReadKind, ReadResponse, ShardMessage};
use crate::protocol::request::{ClientRequestId, GetResponse, ReplicaCounts, Response};
use crate::quorum::QuorumSettings;
use crate::routes::Route;
use crate::step::{Event, StepContext};
use crate::time::Instant;

#[derive(Clone, Debug)]
pub struct DigestCheck {
    info: RequestInfo,
    pub(in crate::coordinator) client: ClientRequestId,
    pub(in crate::coordinator) with_context: bool,
    key: ObjectKey,
    quorum: QuorumSettings,
    route: Arc<Route>,
    partner: NodeId,
    sent_at: Instant,
    /// This node's state, or `None` if it doesn't have the object.
    local: Option<(ObjectDigest, EncodedState)>,
    /// The collection round at which `local` was read.
    round: CollectRound,
    has_deadline_timer: bool,
}

impl DigestCheck {
    /// Reads the local state and asks for the digest. Returns `None`, and sends nothing, if the get needs more.
    #[inline]
    pub(in crate::coordinator) fn start(
        info: RequestInfo,
        client: ClientRequestId,
        with_context: bool,
        request: &GetRequest,
        route: &Arc<Route>,
        cx: &mut StepContext<'_>,
    ) -> Option<Box<Self>> {
        let partner = route.partner.filter(|_| request.members.is_none())?;
        let (local, round) = cx.readable_with_digest(&request.key).ok()?;
        cx.peers.on_read();
        let read = ShardMessage::Read {
            request: info.id,
            epoch: route.epoch,
            round: CollectRound::default(),
            key: request.key.clone(),
            members: None,
            kind: ReadKind::Digest,
        };
        cx.send(partner, read);
        let mut has_deadline_timer = true;
        if !route.targets.spare.is_empty() {
            let at = cx.peers.read_hedge_deadline(
                cx.now.instant,
                info.deadline,
                std::iter::once(partner),
            );
            cx.set_timer(at, Timer::Hedge(info.id));
            has_deadline_timer = at >= info.deadline.at();
        }
        if has_deadline_timer {
            cx.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        }
        Some(Box::new(Self {
            info,
            client,
            with_context,
            key: request.key.clone(),
            quorum: request.quorum,
            route: Arc::clone(route),
            partner,
            sent_at: cx.now.instant,
            local,
            round,
            has_deadline_timer,
        }))
    }

    /// Replies to the client if the event is the partner's equal digest. Returns whether it has.
    #[inline]
    pub(in crate::coordinator) fn try_finish(
        &self,
        event: &Event,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let Event::Response(from, ShardMessage::ReadResponse { response, round, .. }) = event
        else {
            return false;
        };
        let Some((digest, encoded)) = &self.local else { return false };
        let is_equal = matches!(response, ReadResponse::Digest(Some(theirs)) if theirs == digest);
        if *from != self.partner || *round != self.round || !is_equal {
            return false;
        }
        let Ok(state) = encoded.decode() else { return false };
        let now = cx.now.instant;
        cx.peers.record_latency(now, self.partner, RequestKind::Read, now.since(self.sent_at));
        let context = (self.with_context && !state.is_unwritten())
            .then(|| cx.sealer.seal(&self.key, Context::from_state(&state)));
        let replicas = ReplicaCounts {
            primaries: 2,
            configured: self.route.n,
            existing: self.route.primaries.len() as u8,
            ..ReplicaCounts::default()
        };
        let response = Box::new(GetResponse {
            state,
            context,
            digest: *digest,
            replicas,
            round: self.round,
            generation: Some(self.key.generation()),
            members: None,
            member_sources: MemberSources::default(),
        });
        observe_finish(&self.info, self.key.clone(), Ok(&response), cx);
        cx.out.push(Effect::Reply { request: self.client, reply: Ok(Response::Get(response)) });
        true
    }

    /// The get that has read the same state at `me`, and has sent the same read.
    pub(in crate::coordinator) fn to_get(&self, me: NodeId) -> Box<Get> {
        let request = GetRequest { key: self.key.clone(), members: None, quorum: self.quorum };
        let mut get =
            Get::new(self.info, request, Arc::clone(&self.route), CollectRound::default());
        get.tally.expect(me, Role::Primary);
        get.record_round(self.round);
        get.responses.record_response(me, self.round, ReadPayload::State(self.local.clone()));
        get.tally.mark_received(me);
        get.tally.expect(self.partner, Role::Primary);
        get.responses.record_request(self.partner, ReadKind::Digest, self.sent_at);
        get.has_deadline_timer = self.has_deadline_timer;
        get
    }
}
