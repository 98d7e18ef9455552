//! Decides which writes a restore must not replace, although its reads may miss them.
//!
//! The restore's writes are dated back to this horizon. The backup's own time would be too early: a tombstone that was
//! collected since may remain on a node that went down at that moment, and would win when the node returns.

use std::time::{Duration, UNIX_EPOCH};

use stator_client::Detail;
use stator_status::survey::ClusterReport;

use crate::backup::format::Backup;
use crate::cluster::{Horizon, Remote};
use crate::survey::query_reports;

/// Covers a request's timeout and the skew of clocks. A tombstone stays for at least 30 seconds.
pub(super) const MARGIN: Duration = Duration::from_secs(10);

pub(super) async fn find(cluster: &Remote, backup: &Backup) -> Horizon {
    let now = cluster.now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let backup_age = now.saturating_sub(backup.started_at().since_epoch());
    // The user may not be allowed to see the members' state.
    let report = query_reports(cluster, Detail::Sums).await.ok();
    let unseen =
        report.map_or(Duration::ZERO, |report| oldest_unseen_write(&report, now, backup_age));
    Horizon::new(&**cluster, unseen + MARGIN)
}

/// The age of the oldest write that may be only beyond a cut, in another region, or in a hint.
fn oldest_unseen_write(report: &ClusterReport, now: Duration, backup_age: Duration) -> Duration {
    // A member counts as down only after some 18 s of silence.
    let members =
        report.cluster.members.iter().filter(|member| !member.is_joining() && !member.is_removed());
    let silences = members.filter_map(|member| {
        member.silent_ms.map(Duration::from_millis).or(member.is_down().then_some(backup_age))
    });
    let lags = report.regions.iter().filter_map(|region| report.lag_of(region));
    let hints = report.responses().flat_map(|report| &report.node.hints);
    let hints = hints.filter_map(|hints| hints.oldest_unix_ms);
    let hint_ages = hints.map(|stored_at| now.saturating_sub(Duration::from_millis(stored_at)));
    silences.chain(lags).chain(hint_ages).max().unwrap_or_default()
}
