//! Waits until the owners have all acknowledged writes. The feed shows a write that lies in a hint, or that a
//! returning owner has missed, only after its repair.

use std::time::Duration;

use stator_client::human::name_list;
use stator_client::{ClientError, Detail, MemberDocument, RepairsDocument};

use crate::cluster::Remote;
use crate::failure::Failure;
use crate::import::is_denied;
use crate::progress::Progress;
use crate::survey::query_status;
use crate::verify::wait_for_convergence;

const TIMEOUT: Duration = Duration::from_mins(2);
/// Long enough to detect that a member which doesn't respond is down.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(30);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SKIP_ADVICE: &str = "once `stator verify` succeeds, run the copy again with --skip-repairs";

/// Returns once each running member has been seen without pending repairs.
pub(crate) async fn wait(client: &Remote, progress: &impl Progress) -> Result<(), Failure> {
    let started = client.instant();
    let mut remaining = None;
    loop {
        let is_first = remaining.is_none();
        if let Some(repairs) = client.retry(|| client.repairs()).await? {
            narrow(&mut remaining, repairs);
        }
        // The node is too old, or can't reach its peers' HTTP ports.
        if remaining.as_ref().is_none_or(|repairs| !repairs.unknown.is_empty())
            && let Some(repairs) = query_members(client).await?
        {
            narrow(&mut remaining, repairs);
        }
        let Some(RepairsDocument { pending, unknown, .. }) = &remaining else {
            return Err(unchecked("older nodes show them only with the monitor permission"));
        };
        let names = name_list(pending.iter().chain(unknown));
        if names.is_empty() {
            return Ok(());
        }
        if pending.is_empty() && client.elapsed(started) >= UNKNOWN_TIMEOUT {
            return Err(unchecked(&format!("{names} can't be queried over HTTP")));
        }
        if client.elapsed(started) >= TIMEOUT {
            let message = format!("the copy is not complete, since repairs are pending on {names}");
            return Err(Failure::new(message)
                .with_advice("wait for `stator verify`, and run the copy again"));
        }
        if is_first {
            progress.note(&format!("waiting for hints and repairs on {names}"));
        }
        client.sleep(POLL_INTERVAL).await;
    }
}

/// Waits before an export. That is of use even without some writes, so this only warns.
pub async fn wait_or_warn(client: &Remote, progress: &impl Progress) {
    let is_pending = match client.timeout(EXPORT_TIMEOUT, wait(client, progress)).await {
        Some(result) => result.is_err(),
        None => true,
    };
    if is_pending {
        progress.warn("the export may lack writes that still lie in hints: once `stator verify` succeeds, run it again");
    }
}

/// Waits until this region has the earlier writes of all others, since the feed covers only one region.
pub(crate) async fn wait_for_regions(
    client: &Remote,
    progress: &impl Progress,
) -> Result<(), Failure> {
    let members = client.retry(|| client.all_members()).await?;
    let local = client.retry(|| client.members()).await?;
    let is_local = |member: &MemberDocument| local.iter().any(|other| other.id == member.id);
    if members.iter().all(|member| member.is_joining() || member.is_removed() || is_local(member)) {
        return Ok(());
    }
    progress.note("waiting for the writes of other regions");
    let timeout =
        if members.iter().any(MemberDocument::is_down) { Duration::ZERO } else { TIMEOUT };
    let reason = match wait_for_convergence(client, timeout).await {
        Ok(verdict) if verdict.is_converged() => return Ok(()),
        Ok(verdict) => verdict.reasons[0].to_string(),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(format!("the copy may lack writes from other regions: {reason}"))
        .with_advice(SKIP_ADVICE))
}

fn unchecked(reason: &str) -> Failure {
    Failure::new(format!("the copy may lack writes that still lie in hints: {reason}"))
        .with_advice(SKIP_ADVICE)
}

/// Returns `None` if the user may not do this.
async fn query_members(client: &Remote) -> Result<Option<RepairsDocument>, ClientError> {
    let survey = match client.retry(|| query_status(client, Detail::Sums)).await {
        Err(error) if is_denied(&error) => return Ok(None),
        survey => survey?,
    };
    let reports = survey.nodes.iter().map(|node| node.response.as_ref().ok());
    Ok(Some(RepairsDocument::new(&survey.cluster.members, reports)))
}

/// Drops the members that were once seen without repairs. Under load, all of them may never be so at once.
fn narrow(remaining: &mut Option<RepairsDocument>, mut latest: RepairsDocument) {
    if let Some(RepairsDocument { pending, unknown, .. }) = remaining {
        let is_left = |name: &String| pending.contains(name) || unknown.contains(name);
        latest.pending.retain(is_left);
        latest.unknown.retain(is_left);
        // A member that one way of querying can't reach still has the repairs that the other has found.
        latest.pending.extend(latest.unknown.extract_if(.., |name| pending.contains(name)));
    }
    *remaining = Some(latest);
}
