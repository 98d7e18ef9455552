//! Queries every member of a cluster. One node lists the members, and each is then queried directly, since
//! only a node knows its own state.
//!
//! An unreachable node is reported as such, and doesn't fail the survey.

use std::time::Duration;

use futures_util::future::join_all;
use stator_client::{ClusterOverview, Detail, MemberDocument, NodeReport, RegionDocument};
use stator_status::survey::{ClusterReport, Survey};

use crate::cluster::{Remote, Reply};

/// The timeout for each node's response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the members through `seed`, then fetches the status of each.
pub async fn query_status(seed: &Remote, detail: Detail) -> Reply<Survey> {
    query_reports(seed, detail).await.map(Survey::from)
}

/// Like [`query_status`], but includes each machine's clock and disk health.
pub async fn query_reports(seed: &Remote, detail: Detail) -> Reply<ClusterReport> {
    query_all(seed, |node| async move { node.node_report(detail).await }, identify_report).await
}

/// Like [`query_reports`] with all partitions, but lets `seed` ask its peers, so that it works through a tunnel. Only
/// the members that `seed` gets no report from are queried directly.
pub async fn query_reports_through(seed: &Remote) -> Reply<ClusterReport> {
    let mut overview = seed.overview_with_reports().await?;
    let known = std::mem::take(&mut overview.reports).into_iter().flatten().collect();
    let query = |node: Remote| async move { node.node_report(Detail::Partitions).await };
    Ok(complete(seed, overview, known, query, identify_report).await)
}

/// Whether no member of a region can be reached.
pub(crate) fn is_away(region: &RegionDocument, members: &[MemberDocument]) -> bool {
    let mut members = members.iter().filter(|member| region.contains(member));
    members.clone().any(MemberDocument::is_down) && !members.any(MemberDocument::is_up)
}

fn identify_report(report: &NodeReport) -> (&str, &str) {
    (&report.node.id, &report.node.name)
}

/// Lists the members through `seed`, then runs `query` on all of them concurrently. `identify` extracts the
/// node's id and name from a response, to detect the wrong node at an address.
pub async fn query_all<T: Clone, F: Future<Output = Reply<T>>>(
    seed: &Remote,
    query: impl Fn(Remote) -> F,
    identify: fn(&T) -> (&str, &str),
) -> Reply<Survey<T>> {
    Ok(complete(seed, seed.overview().await?, Vec::new(), query, identify).await)
}

/// Queries the members whose responses are not `known` yet.
async fn complete<T: Clone, F: Future<Output = Reply<T>>>(
    seed: &Remote,
    overview: ClusterOverview,
    mut known: Vec<T>,
    query: impl Fn(Remote) -> F,
    identify: fn(&T) -> (&str, &str),
) -> Survey<T> {
    if known.is_empty() {
        // Query the seed at the given address, since its advertised one may be unreachable from this machine.
        known.extend(query_node(seed, &query).await);
    }
    let mut queries = Vec::new();
    for member in &overview.cluster.members {
        let response = known.iter().find(|response| identify(response).0 == member.id).cloned();
        queries.push(query_member(seed, member, response, &query, identify));
    }
    let responses = join_all(queries).await;
    Survey::new(overview.cluster, overview.regions, responses)
}

async fn query_member<T, F: Future<Output = Reply<T>>>(
    seed: &Remote,
    member: &MemberDocument,
    known: Option<T>,
    query: &impl Fn(Remote) -> F,
    identify: fn(&T) -> (&str, &str),
) -> Result<T, String> {
    if let Some(response) = known {
        return Ok(response);
    }
    if member.http.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let endpoint = seed.endpoint().of_member(&member.http).map_err(|error| error.to_string())?;
    let response = query_node(&seed.at(endpoint, None), query).await?;
    let (id, name) = identify(&response);
    if id != member.id {
        return Err(format!("another node, {name}, answers at its address, {}", member.http));
    }
    Ok(response)
}

async fn query_node<T, F: Future<Output = Reply<T>>>(
    node: &Remote,
    query: &impl Fn(Remote) -> F,
) -> Result<T, String> {
    node.await_address().await.map_err(|error| error.to_string())?;
    match node.timeout(TIMEOUT, query(node.clone())).await {
        Some(response) => response.map_err(|error| error.to_string()),
        None => Err(format!("{} did not answer within {} s", node.endpoint(), TIMEOUT.as_secs())),
    }
}
