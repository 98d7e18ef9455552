//! Postpones requests that met a temporary obstacle. They start again when something has changed, or after a pause.

use super::Shard;
use crate::coordinator::RequestInfo;
use crate::coordinator::postponed::{Postponed, PostponedRequest};
use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::RequestId;
use crate::protocol::request::{ClientRequest, RequestError};
use crate::ring::RingVersion;
use crate::turn::{Env, Event};

impl Shard {
    /// Whether a connection is being made to any node that requests may need.
    fn is_connecting(&self) -> bool {
        self.other_members().any(|node| self.peers.connecting(&self.view, node))
    }

    /// The other members, also those of the previous ring while partitions move. Some are named twice.
    pub(super) fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let moves = self.view.transition.iter().filter(|moves| !moves.is_over());
        let members = self.view.ring.iter().flat_map(|ring| ring.members.keys());
        let members = members.chain(moves.flat_map(|moves| moves.from().members.keys()));
        members.copied().filter(|&node| node != self.config.me)
    }

    /// Connections or the view have changed, so all postponed requests are tried again at once, each in a
    /// step of its own.
    pub(super) fn obstacles_changed(&mut self, env: &mut Env<'_>) {
        self.is_connecting = self.is_connecting();
        for &id in self.postponed.keys() {
            env.out.push(Effect::SetTimer { at: env.now.instant, timer: Timer::Again(id) });
        }
    }

    /// Whether an obstacle is temporary. `ring` is the newest ring that is known to exist.
    pub(super) fn is_temporary(&self, obstacle: &RequestError, ring: RingVersion) -> bool {
        match obstacle {
            RequestError::NotEnoughReplicas { .. } => self.is_connecting || self.is_behind(ring),
            RequestError::Moving { .. } | RequestError::NotMember => self.is_behind(ring),
            _ => false,
        }
    }

    /// Whether this node has yet to learn of a ring.
    pub(super) fn is_behind(&self, ring: RingVersion) -> bool {
        self.view.ring_version() < ring
    }

    /// Lets a request start again after a pause, or when something has changed.
    pub(super) fn postpone(&mut self, postponed: Postponed, env: &mut Env<'_>) {
        let RequestInfo { id, deadline, .. } = postponed.info;
        let again = postponed.next_try(env.now.instant);
        for (at, timer) in [(deadline.at(), Timer::Deadline(id)), (again, Timer::Again(id))] {
            env.out.push(Effect::SetTimer { at, timer });
        }
        self.postponed.insert(id, Box::new(postponed));
    }

    /// Handles the timers of a postponed request. At its deadline, it fails with the cause of the delay.
    pub(super) fn step_postponed(&mut self, id: RequestId, event: &Event, env: &mut Env<'_>) {
        match event {
            Event::Again => self.try_again(id, env),
            Event::Deadline => {
                if let Some(postponed) = self.postponed.remove(&id) {
                    postponed.give_up(&mut self.turn(env));
                }
            }
            _ => {}
        }
    }

    /// Starts a postponed request again, under a new id, so that answers to its earlier messages are ignored.
    fn try_again(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(postponed) = self.postponed.remove(&id) else { return };
        let Postponed { info, what, ring, .. } = *postponed;
        let info = RequestInfo { id: self.ids.next(), ..info };
        match what {
            PostponedRequest::Put(origin, asked) => {
                self.begin_put(info, (origin, ring), asked, env);
            }
            PostponedRequest::Read(id, operation) => {
                let request = ClientRequest { id, operation, deadline: info.deadline };
                self.begin_client(info, request, env);
            }
        }
    }
}
