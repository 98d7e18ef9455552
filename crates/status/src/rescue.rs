//! A node's response to one row of `stator cluster rescue`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_client::{RescueRequest, RescueResponse, RescueSource};
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::collect::CollectRound;
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_core::time::WallTime;
use stator_db::{Db, DoubtfulPolicy, Error, RescueConflict, RescueOutcome, RescuedRow, RowSource};

pub struct Request {
    pub key: ObjectKey,
    row: RescuedRow,
    policy: DoubtfulPolicy,
    /// Earlier releases send no source, and can't parse the newer responses.
    has_source: bool,
    check_delete: bool,
    handover_from: Option<RingVersion>,
}

impl Request {
    pub fn parse(request: &RescueRequest) -> Result<Self, Box<dyn std::error::Error>> {
        let decode = |text: &str| STANDARD.decode(text).map(Bytes::from);
        let key =
            ObjectKey::from_encoded_parts(decode(&request.name[0])?, decode(&request.name[1])?)?;
        let state = ObjectState::decode(&decode(&request.state)?)?;
        if key.bucket().is_strong() && (key.is_member() || !state.entries().is_empty()) {
            return Err("a strong key has no typed rows".into());
        }
        let row = RescuedRow {
            state,
            round: CollectRound(request.round),
            removals: request.removals,
            source: match request.source {
                None | Some(RescueSource::Member) => RowSource::Member,
                Some(RescueSource::Diverged) => RowSource::Diverged,
                Some(RescueSource::Foreign) => RowSource::Foreign,
                Some(_) => return Err("its source is unknown".into()),
            },
            fence: request.fence,
            cluster_round: request.cluster_round.map(CollectRound),
            head_expires_at: request.head_expires_at.map(WallTime::from_millis),
            is_empty: request.is_empty,
            is_replaced: request.is_replaced,
            has_ignored_removal: request.has_ignored_removal,
            is_orphaned: request.is_orphaned,
        };
        let policy =
            if request.with_doubtful { DoubtfulPolicy::Merge } else { DoubtfulPolicy::Skip };
        Ok(Self {
            key,
            row,
            policy,
            has_source: request.source.is_some(),
            check_delete: request.check_delete,
            handover_from: request.handover_from.map(RingVersion),
        })
    }

    /// The command sends an empty row to find a node that accepts its requests.
    pub fn is_probe(&self) -> bool {
        self.row.state.is_unwritten()
    }

    pub async fn execute(
        &self,
        db: &Db<'_>,
        view: &View,
    ) -> Result<Result<RescueResponse, RescueConflict>, Error> {
        if self.handover_from.is_some_and(|ring| view.has_new_history_since(ring)) {
            return Ok(Err(RescueConflict::NewHistory));
        }
        if self.is_probe() {
            return Ok(Ok(RescueResponse::Known));
        }
        let outcome = if self.check_delete {
            db.check_delete(&self.key, &self.row.state).await?
        } else {
            db.rescue(&self.key, &self.row, self.policy).await?
        };
        Ok(Ok(match outcome {
            RescueOutcome::Superseded if self.has_source => RescueResponse::Superseded,
            RescueOutcome::DeleteIgnored if self.has_source => RescueResponse::DeleteIgnored,
            RescueOutcome::Known | RescueOutcome::Superseded | RescueOutcome::DeleteIgnored => {
                RescueResponse::Known
            }
            RescueOutcome::Doubtful => RescueResponse::Doubtful,
            RescueOutcome::MayBeCounted => RescueResponse::MayBeCounted,
            RescueOutcome::Merged => RescueResponse::Merged,
            RescueOutcome::Conflict(conflict) => return Ok(Err(conflict)),
        }))
    }
}
