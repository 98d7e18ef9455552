//! Waits until the owners have all acknowledged writes. The feed shows a write that lies in a hint, or that a
//! returning owner has missed, only after its repair.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_client::human::name_list;
use stator_client::{ClientError, Detail, MAX_REGION_LAG, MemberDocument, RepairsDocument};
use stator_status::survey::ClusterReport;

use crate::cluster::Remote;
use crate::failure::Failure;
use crate::import::is_denied;
use crate::progress::Progress;
use crate::survey::{query_reports_through, query_status};
use crate::verify::{wait_for_complete_partitions, wait_for_convergence};

const TIMEOUT: Duration = Duration::from_mins(2);
/// Long enough to detect that a member which doesn't respond is down.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(30);
const EXPORT_TIMEOUT: Duration = Duration::from_mins(1);
/// After a cut has healed, the members of other regions answer within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// The smallest default, among buckets with several replicas.
const DEFAULT_WRITE_QUORUM: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EXPORT_ADVICE: &str =
    "once `stator verify` succeeds, run it again; --partial exports what can be found now";
const SKIP_ADVICE: &str = "once `stator verify` succeeds, run the copy again with --skip-repairs";

/// A cluster whose repairs have ended.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The members whose writes may be missing.
    down: BTreeSet<String>,
    /// When the whole cluster last went back to a copy, in milliseconds since 1970.
    pub(crate) last_rollback: Option<u64>,
}

/// Returns once a read quorum finds every earlier write that a running member has.
pub(crate) async fn wait(client: &Remote, progress: &impl Progress) -> Result<Repaired, Failure> {
    let mut down = down_members(client).await?;
    loop {
        let mut final_report = wait_for_members(client, progress).await?;
        if !down.is_empty() || !down_members(client).await?.is_empty() {
            wait_for_owners(client, progress).await?;
            final_report = None;
        }
        let before = std::mem::replace(&mut down, down_members(client).await?);
        // A member that has returned meanwhile may have hints.
        if !before.is_subset(&down) {
            continue;
        }
        // The nodes report a loss only once their repairs have ended.
        let report = match final_report {
            Some(report) => report,
            None => client.retry(|| client.repairs()).await?.unwrap_or_default(),
        };
        if report.has_lost_partitions {
            return Err(Failure::new(
                "the result may lack the objects of partitions that all owners had lost: restore them or decide to do without, and run `stator cluster acknowledge-loss`",
            ));
        }
        return Ok(Repaired { down, last_rollback: report.last_rollback_unix_ms });
    }
}

async fn down_members(client: &Remote) -> Result<BTreeSet<String>, ClientError> {
    let members = client.retry(|| client.members()).await?;
    Ok(members.into_iter().filter(MemberDocument::is_down).map(|member| member.name).collect())
}

async fn wait_for_owners(client: &Remote, progress: &impl Progress) -> Result<(), Failure> {
    // For example, two fallbacks have taken a write, and one is down. The other's hint has reached only one owner.
    progress.note("waiting until the running owners agree, since a member is down");
    match wait_for_complete_partitions(client, TIMEOUT).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(unchecked("a member is down, and the others still differ")),
        Err(error) if is_denied(&error) => Err(unchecked(
            "a member is down, and only a user with the monitor permission can check the others",
        )),
        Err(error) => Err(error.into()),
    }
}

/// Returns once each running member has been seen without pending repairs. If one report shows all of them so, it is returned.
async fn wait_for_members(
    client: &Remote,
    progress: &impl Progress,
) -> Result<Option<RepairsDocument>, Failure> {
    let started = client.instant();
    let mut remaining = None;
    loop {
        let is_first = remaining.is_none();
        if let Some(repairs) = client.retry(|| client.repairs()).await? {
            if repairs.pending.is_empty() && repairs.unknown.is_empty() {
                return Ok(Some(repairs));
            }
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
            return Ok(None);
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

/// Whether this region has the earlier writes of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    Complete,
    /// The members that could tell don't answer.
    Unknown,
    /// Other regions still hold earlier writes for this one.
    Behind,
}

/// Fails unless an export that begins afterwards finds all earlier writes. Those of a weak bucket may be on a single disk.
pub async fn wait_for_export(
    client: &Remote,
    is_weak: bool,
    progress: &impl Progress,
) -> Result<Repaired, Failure> {
    let write_quorum = if is_weak { 1 } else { DEFAULT_WRITE_QUORUM };
    let gap = match wait_until_caught_up(client, progress).await {
        Coverage::Behind => "writes of other regions, since this one lags behind".to_owned(),
        Coverage::Unknown => "recent writes of other regions".to_owned(),
        Coverage::Complete => match client.timeout(EXPORT_TIMEOUT, wait(client, progress)).await {
            None => "writes that still lie in hints".to_owned(),
            Some(Err(failure)) => {
                return Err(Failure::new(format!(
                    "nothing was exported, since {}",
                    failure.cause()
                ))
                .with_advice(EXPORT_ADVICE));
            }
            Some(Ok(Repaired { down, .. })) if down.len() >= write_quorum => {
                format!("writes that only {} have", name_list(down))
            }
            Some(Ok(repaired)) => return Ok(repaired),
        },
    };
    Err(Failure::new(format!("nothing was exported, since it could lack {gap}"))
        .with_advice(EXPORT_ADVICE))
}

/// Waits until this region's lag is shorter than the wait. A user who may not see the lag sees only who is down.
async fn wait_until_caught_up(client: &Remote, progress: &impl Progress) -> Coverage {
    if distant_members(client).await.is_ok_and(|members| members.is_empty()) {
        return Coverage::Complete;
    }
    let started = client.instant();
    let mut is_behind = false;
    loop {
        let waited = client.elapsed(started);
        let lag = match query_reports_through(client).await {
            Ok(report) => local_lag(&report),
            Err(error) if is_denied(&error) => {
                let is_connected = distant_members(client)
                    .await
                    .is_ok_and(|members| !members.iter().any(MemberDocument::is_down));
                is_connected.then_some(Duration::ZERO)
            }
            Err(_) => None,
        };
        match lag {
            Some(lag) if lag <= waited => return Coverage::Complete,
            Some(lag) if lag > MAX_REGION_LAG && !is_behind => {
                progress.note("waiting for the writes of other regions");
                is_behind = true;
            }
            Some(_) if waited >= TIMEOUT => return Coverage::Behind,
            None if waited >= RECONNECT_TIME => return Coverage::Unknown,
            _ => {}
        }
        client.sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` if a member of another region doesn't report it, or if it may be only that of a member that is down.
fn local_lag(report: &ClusterReport) -> Option<Duration> {
    let in_service = || report.regions.iter().filter(|region| region.in_service);
    let local = in_service().find(|region| region.is_local).filter(|_| in_service().count() > 1);
    let Some(local) = local else { return Some(Duration::ZERO) };
    let mut members = report.cluster.members.iter().filter(|member| local.contains(member));
    let is_whole = !members.any(MemberDocument::is_down);
    report.lag_of(local).filter(|lag| is_whole || *lag <= MAX_REGION_LAG)
}

/// Waits until this region has the earlier writes of all others, since the feed covers only one region.
pub(crate) async fn wait_for_regions(
    client: &Remote,
    progress: &impl Progress,
) -> Result<(), Failure> {
    if distant_members(client).await?.is_empty() {
        return Ok(());
    }
    let members = client.retry(|| client.all_members()).await?;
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

/// The members of the other regions.
async fn distant_members(client: &Remote) -> Result<Vec<MemberDocument>, ClientError> {
    let mut members = client.retry(|| client.all_members()).await?;
    let local = client.retry(|| client.members()).await?;
    let is_local = |member: &MemberDocument| local.iter().any(|other| other.id == member.id);
    members.retain(|member| !member.is_joining() && !member.is_removed() && !is_local(member));
    Ok(members)
}

fn unchecked(reason: &str) -> Failure {
    Failure::new(format!("the result may lack writes that still lie in hints: {reason}"))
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
