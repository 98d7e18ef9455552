//! The rescue that a removed node runs by itself (rule 33).
//!
//! Beyond a cut, the node may have acknowledged writes until it learnt of its removal. It sends only what needs no
//! operator's judgement: ordinary rows that aren't doubtful, from an intact store, to a cluster whose history has gone on
//! unbroken. Everything stays in its directory.

use std::time::Duration;

use stator_client::human::counted;
use stator_client::{ClientError, RescueRequest, RescueSource};
use stator_core::object::ObjectKey;
use stator_core::offline::OfflineRows;
use stator_core::protocol::store::StoreError;
use stator_core::types::Seen;

use super::{MAX_LISTED_BUCKETS, Mode, Notice, Totals, find_source, read_error, rescue};
use crate::cluster::Remote;
use crate::failure::Failure;

/// How long the check of the store runs without a pause, in which the node can stop it.
const MAX_BLOCKING_TIME: Duration = Duration::from_millis(100);

/// How a handover has ended. Another attempt would do no more.
pub enum Outcome {
    Sent(Totals),
    Withheld(Obstacle),
}

/// Why a removed node sends nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("it was removed before all members ran this release")]
    OldFormat,
    #[error("its store is damaged or incomplete")]
    Damage,
    #[error("it has forced a ring of its own")]
    Diverged,
    #[error("the cluster has had a forced recovery, a restore, an import or a bulk deletion since")]
    NewHistory,
}

impl Outcome {
    /// Describes the data that the cluster may lack, as the rest of a sentence that begins with the node's name. It names no
    /// keys, since they may be secret.
    pub fn leftovers(&self) -> Option<String> {
        let totals = match self {
            Self::Withheld(obstacle) => {
                return Some(format!("has handed nothing over, since {obstacle}"));
            }
            Self::Sent(totals) => totals,
        };
        let kinds = [
            (
                totals.doubtful,
                "object",
                "that the cluster may have deleted or that need an operator, as strong keys do",
            ),
            (totals.failed, "object", "in conflict"),
            (totals.not_deleted, "delete", "of its own"),
        ];
        let left: Vec<String> = (kinds.into_iter().filter(|&(count, ..)| count > 0))
            .map(|(count, noun, reason)| format!("{} {reason}", counted(count, noun)))
            .collect();
        let buckets: Vec<String> =
            totals.differing_buckets.iter().map(ToString::to_string).collect();
        let example = if buckets.len() < MAX_LISTED_BUCKETS { "" } else { "for example " };
        (!left.is_empty()).then(|| {
            format!(
                "has handed over all but {} ({example}in {})",
                left.join(", and "),
                buckets.join(", ")
            )
        })
    }
}

/// Sends the rows of the removed node of this name, which `open` reads from their start. After a failure, the caller
/// tries again.
pub async fn run(
    client: &Remote,
    name: &str,
    open: &dyn Fn() -> Result<OfflineRows, StoreError>,
    tell: &dyn Fn(Notice),
) -> Result<Outcome, Failure> {
    let mut rows = open().map_err(read_error)?;
    if let Some(obstacle) = find_obstacle(client, name, &mut rows).await? {
        return Ok(Outcome::Withheld(obstacle));
    }
    let mut rows = open().map_err(read_error)?;
    let mode = Mode::Handover(rows.last_ring_as_member());
    let rescued = rescue(client, &mut rows, RescueSource::Member, mode, tell).await?;
    if rescued.has_failed_request {
        return Err(Failure::new("the cluster has not taken all objects"));
    }
    Ok(Outcome::Sent(rescued.totals))
}

async fn find_obstacle(
    client: &Remote,
    name: &str,
    rows: &mut OfflineRows,
) -> Result<Option<Obstacle>, Failure> {
    match find_source(client, name, rows).await? {
        RescueSource::Member => {}
        RescueSource::Diverged => return Ok(Some(Obstacle::Diverged)),
        _ => return Err(Failure::new("a node of another cluster answers at a member's address")),
    }
    if !rows.has_recorded_restores() {
        return Ok(Some(Obstacle::OldFormat));
    }
    let key = ObjectKey::from_names("default", "probe").expect("both names are valid");
    let mut probe = RescueRequest::new(&key, &Seen::default());
    probe.handover_from = Some(rows.last_ring_as_member().0);
    match client.retry(|| client.rescue(&probe)).await {
        Err(ClientError::Problem(problem)) if problem.status == 409 => {
            return Ok(Some(Obstacle::NewHistory));
        }
        result => result?,
    };
    Ok(is_damaged(client, rows).await.map_err(read_error)?.then_some(Obstacle::Damage))
}

/// Reads all rows before any is sent, since damage may hide the removal that makes an earlier row doubtful.
async fn is_damaged(client: &Remote, rows: &mut OfflineRows) -> Result<bool, StoreError> {
    if rows.has_known_loss()? {
        return Ok(true);
    }
    let mut paused_at = client.instant();
    loop {
        let batch = rows.next_batch()?;
        if rows.has_missed_rows() || batch.iter().any(|object| object.state.is_err()) {
            return Ok(true);
        }
        if batch.is_empty() {
            return Ok(false);
        }
        if client.elapsed(paused_at) > MAX_BLOCKING_TIME {
            client.sleep(Duration::from_millis(1)).await;
            paused_at = client.instant();
        }
    }
}
