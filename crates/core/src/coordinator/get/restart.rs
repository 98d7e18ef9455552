//! Restarts a get: at a later epoch while its partition moves (rule 17), or at a later collection round (rule 13).
//!
//! A state that was read before a round may contain what the round has removed from states that were read
//! after it. Merging the two would bring that back into the reply
//! (`docs/internals/decisions/0005-collection-rounds-are-lines-in-time.md`).

use super::{Get, GetProgress};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::RequestId;
use crate::protocol::request::RequestError;
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::turn::Turn;

impl Get {
    /// Asks all replicas again, at the epoch and collection round that the answers require. The get has a new
    /// id, so that answers to the old requests don't count.
    pub(in crate::coordinator) fn again(
        &self,
        id: RequestId,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<(Box<Self>, GetProgress), RequestError> {
        let info = RequestInfo { id, ..self.info };
        let required = self.required.filter(|required| required.ring <= ring.version);
        Self::start_at(required, self.at_least, info, self.key.clone(), &self.quorum, ring, turn)
    }

    /// The view has changed: restarts the get if the ring that it waits for is known now.
    pub(super) fn on_view_changed(&self, ring: &Ring) -> GetProgress {
        match self.required {
            Some(required) if required.ring <= ring.version => GetProgress::AskAgain,
            Some(_) | None => GetProgress::Waiting,
        }
    }

    /// A replica requires a later epoch.
    pub(super) fn on_behind(
        &mut self,
        from: NodeId,
        required: Epoch,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> GetProgress {
        if required <= self.epoch {
            self.fail(from);
            return self.advance(turn);
        }
        self.required = self.required.max(Some(required));
        if required.ring > ring.version {
            turn.ask_for_newer_ring(from);
        }
        self.on_view_changed(ring)
    }

    /// The latest round of any answer, if an earlier answer differs from those read at that round. `None` if
    /// replicas were already asked to read at that round: a replica that still answers from an earlier one
    /// doesn't know that request field, and its answer is accepted as it is.
    pub(super) fn crossed_round(&self) -> Option<CollectRound> {
        let latest = self.replies.heard().map(|(_, round, _)| round).max()?;
        if latest <= self.at_least {
            return None;
        }
        let is_known_at_latest = |digest| {
            let mut at_latest = self.replies.heard().filter(|(_, round, _)| *round == latest);
            at_latest.any(|(_, _, heard)| heard.digest() == Some(digest))
        };
        let earlier = self.replies.heard().filter(|(_, round, _)| *round < latest);
        let mut seen = earlier.filter_map(|(_, _, heard)| heard.digest());
        seen.any(|digest| !is_known_at_latest(digest)).then_some(latest)
    }
}
