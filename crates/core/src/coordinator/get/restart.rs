//! Restarts a get: at a later epoch while its partition moves (rule 17), or at a later collection round (rule 13).
//!
//! A state read before a round may contain data that the round has since removed. Merging it with a state
//! read after the round would resurrect that data
//! (`docs/internals/decisions/0005-collection-rounds-are-lines-in-time.md`).

use std::sync::Arc;

use super::{Get, GetProgress};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::RequestId;
use crate::protocol::request::RequestError;
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::routes::{Lookup, Route};
use crate::step::StepContext;

impl Get {
    /// Restarts the get at the required epoch and collection round. It uses a new id, so that responses to
    /// the old requests are ignored.
    pub(in crate::coordinator) fn restart(
        &self,
        id: RequestId,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Result<(Box<Self>, GetProgress), RequestError> {
        let info = RequestInfo { id, ..self.info };
        let required = self.required_epoch.filter(|required| required.ring <= ring.version);
        let lookup = Lookup::new(&self.key, &self.quorum, ring);
        let request = self.to_request();
        let region = request.region().unwrap_or(cx.view.region);
        let route = Route::choose(lookup, region, required, cx.view, cx.peers, cx.now.instant)?;
        Ok(Self::start(info, request, &Arc::new(route), self.min_round, cx))
    }

    /// Restarts the get if the new view has the ring that it was waiting for.
    pub(super) fn on_view_changed(&self, ring: &Ring) -> GetProgress {
        match self.required_epoch {
            Some(required) if required.ring <= ring.version => GetProgress::Restart,
            Some(_) | None => GetProgress::Waiting,
        }
    }

    /// Handles a replica's response that the get's epoch is stale.
    pub(super) fn on_behind(
        &mut self,
        from: NodeId,
        required: Epoch,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> GetProgress {
        if required <= self.route.epoch {
            self.fail(from);
            return self.advance(cx);
        }
        self.required_epoch = self.required_epoch.max(Some(required));
        if required.ring > ring.version {
            cx.request_newer_ring(from);
        }
        self.on_view_changed(ring)
    }

    /// Returns the round to restart at if the responses straddle a collection round, that is, if a state from
    /// an earlier round matches no response from the latest round.
    ///
    /// Returns `None` if the get has already requested the latest round. A replica that still responds from
    /// an earlier round doesn't support that request field, so its response is accepted as is.
    pub(super) fn crossed_round(&self) -> Option<CollectRound> {
        let latest = self.responses.iter().map(|(_, round, _)| round).max()?;
        if latest <= self.min_round {
            return None;
        }
        let is_known_at_latest = |digest| {
            let mut at_latest = self.responses.iter().filter(|(_, round, _)| *round == latest);
            at_latest.any(|(_, _, payload)| payload.digest() == Some(digest))
        };
        let earlier = self.responses.iter().filter(|(_, round, _)| *round < latest);
        let mut digests = earlier.filter_map(|(_, _, payload)| payload.digest());
        digests.any(|digest| !is_known_at_latest(digest)).then_some(latest)
    }
}
