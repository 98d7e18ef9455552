//! `stator cluster commit --wait`: waits for a ring change to finish.

use std::collections::VecDeque;
use std::time::Duration;

use stator_client::human::name_list;
use stator_client::{Client, ClientError, ClusterDocument, Endpoint, TransitionDocument};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long to keep polling while no node is reachable.
const MAX_OUTAGE: Duration = Duration::from_mins(1);
const ADVICE: &str = "the change continues; follow it with `stator cluster status --watch`";
pub(super) const CANCELLED_ADVICE: &str = "once the ring is settled, run `stator cluster rebalance` and commit the plan: \
     partitions with too few owners get no further copies until then";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeOutcome {
    Settled,
    Cancelled,
}

/// Waits until the change to ring `version` has ended. The initial node may be the one that is leaving, so
/// this fails over to the other endpoints and members.
pub(super) async fn until_ended(
    client: Client,
    endpoints: &[Endpoint],
    version: u64,
    timeout: Duration,
) -> Result<ChangeOutcome, Failure> {
    let cluster_id = client.cluster_id().await.ok().flatten();
    let mut nodes = VecDeque::from([client]);
    add_endpoints(&mut nodes, endpoints.iter().cloned(), None);
    let start = Instant::now();
    let (mut last_response, mut last_report) = (start, start);
    loop {
        let state = match nodes[0].cluster().await {
            Ok(cluster) if has_ended(&cluster, version) => {
                if cluster.ring_version > version
                    && nodes[0].cancelled_version().await? == Some(version)
                {
                    return Ok(ChangeOutcome::Cancelled);
                }
                return Ok(ChangeOutcome::Settled);
            }
            Ok(cluster) => {
                last_response = Instant::now();
                let endpoint = nodes[0].endpoint().clone();
                let members = cluster.members.iter();
                add_endpoints(
                    &mut nodes,
                    members.filter_map(|member| endpoint.of_member(&member.http).ok()),
                    cluster_id.as_deref(),
                );
                if let Some(transition) = &cluster.transition {
                    progress(transition)
                } else {
                    nodes.rotate_left(1);
                    format!("{endpoint} has not learned of it yet")
                }
            }
            Err(error) if is_denied(&error) || last_response.elapsed() >= MAX_OUTAGE => {
                let text =
                    format!("can't learn whether ring version {version} is settled: {error}");
                return Err(Failure::new(text).with_advice(ADVICE));
            }
            Err(error) => {
                nodes.rotate_left(1);
                error.to_string()
            }
        };
        if start.elapsed() >= timeout {
            let timeout = humantime::format_duration(timeout);
            let text = format!("ring version {version} is not settled after {timeout}: {state}");
            return Err(Failure::new(text).with_advice(ADVICE));
        }
        if last_report.elapsed() >= REPORT_INTERVAL {
            last_report = Instant::now();
            anstream::eprintln!("note: {state}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn add_endpoints(
    nodes: &mut VecDeque<Client>,
    endpoints: impl Iterator<Item = Endpoint>,
    cluster_id: Option<&str>,
) {
    for endpoint in endpoints {
        if nodes.iter().all(|node| node.endpoint().authority() != endpoint.authority()) {
            nodes.push_back(Client::new(endpoint).with_cluster(cluster_id));
        }
    }
}

pub(super) fn cancelled(version: u64) -> String {
    format!("the change to ring version {version} was cancelled")
}

/// Whether the change to ring `version` is over. Changes never overlap, so a later one also counts.
fn has_ended(cluster: &ClusterDocument, version: u64) -> bool {
    match &cluster.transition {
        Some(transition) => transition.version > version,
        None => cluster.ring_version >= version,
    }
}

fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if matches!(problem.status, 401 | 403))
}

fn progress(transition: &TransitionDocument) -> String {
    let TransitionDocument { partitions, partitions_left, waits_for, .. } = transition;
    let remaining = format!("{partitions_left} of {partitions} partitions are left");
    if waits_for.is_empty() {
        remaining
    } else {
        format!("{remaining}; waiting for {}", name_list(waits_for))
    }
}
