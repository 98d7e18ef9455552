//! Postpones requests that hit a transient error. They are retried after a delay, or when connections or the
//! view change.

use super::{Shard, other_members};
use crate::coordinator::RequestInfo;
use crate::coordinator::postponed::{Postponed, PostponedRequest};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::RequestId;
use crate::protocol::request::{ClientRequest, RequestError};
use crate::ring::RingVersion;
use crate::step::{Env, Event};

impl Shard {
    /// Whether this node is still connecting to any peer that requests may need.
    fn is_connecting(&self) -> bool {
        other_members(&self.shared.view)
            .any(|node| self.shared.peers.is_connecting(&self.shared.view, node))
    }

    /// Retries all postponed requests immediately, each in its own step. Called when connections or the view
    /// change.
    pub(super) fn wake_postponed(&mut self, env: &mut Env<'_>) {
        self.is_connecting = self.is_connecting();
        for &id in self.postponed.keys() {
            env.out.push(Effect::SetTimer { at: env.now.instant, timer: Timer::Retry(id) });
        }
    }

    /// Whether an error is transient. `ring` is the newest ring known to exist.
    pub(super) fn is_transient(&self, error: &RequestError, ring: RingVersion) -> bool {
        match error {
            RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. } => {
                self.is_connecting || self.is_behind(ring)
            }
            RequestError::Moving { .. } | RequestError::NotMember => self.is_behind(ring),
            _ => false,
        }
    }

    /// Whether this node's ring is older than `ring`.
    pub(super) fn is_behind(&self, ring: RingVersion) -> bool {
        self.shared.view.ring_version() < ring
    }

    /// Schedules a request to be retried after a delay, or earlier if conditions change.
    pub(super) fn postpone(&mut self, postponed: Postponed, env: &mut Env<'_>) {
        let RequestInfo { id, deadline, .. } = postponed.info;
        let retry_at = postponed.next_retry(env.now.instant);
        for (at, timer) in [(deadline.at(), Timer::Deadline(id)), (retry_at, Timer::Retry(id))] {
            env.out.push(Effect::SetTimer { at, timer });
        }
        self.postponed.insert(id, Box::new(postponed));
    }

    /// Handles a postponed request's timers. At the deadline, fails the request with the error that caused it
    /// to be postponed.
    pub(super) fn step_postponed(&mut self, id: RequestId, event: &Event, env: &mut Env<'_>) {
        match event {
            Event::Retry => self.retry_postponed(id, env),
            Event::Deadline => {
                if let Some(postponed) = self.postponed.remove(&id) {
                    postponed.give_up(&mut self.shared.context(env));
                }
            }
            _ => {}
        }
    }

    /// Retries a postponed request under a new id, so that responses to its earlier messages are ignored.
    fn retry_postponed(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(postponed) = self.postponed.remove(&id) else { return };
        let Postponed { info, request, ring, .. } = *postponed;
        let info = RequestInfo { id: self.shared.ids.next(), ..info };
        match request {
            PostponedRequest::Put(origin, put) => {
                self.start_admitted_put(info, origin, ring, put, env);
            }
            PostponedRequest::Read(id, operation) => {
                let request = ClientRequest { id, operation, deadline: info.deadline };
                self.start_client_request(info, request, env);
            }
        }
    }
}
