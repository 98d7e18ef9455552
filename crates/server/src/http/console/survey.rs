//! Collects reports from the other nodes, concurrently ([`crate::http::peer`]).
//!
//! Unreachable nodes are marked as unreachable and never delay the other nodes' reports. Reports are cached
//! briefly, so the number of requests doesn't grow with the number of viewers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use stator_client::human::natural_order;
use stator_client::{Detail, NodeDocument, ObjectName, ReplicaDocument, StalenessQuery};
use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};
use stator_core::object::ObjectKey;
use stator_status::cluster::LocalStatus;
use stator_status::survey::ClusterReport;
use stator_status::{availability, regions};
use tokio::time::{Instant, timeout_at};

use crate::access::PeerScope;
use crate::http::api_state::ApiState;
use crate::http::cluster::plan::is_departure;
use crate::http::console_state::{NodeReport, Survey, SurveyEntry};
use crate::http::peer::{self, MAX_CONCURRENCY, call};
use crate::http::problem::Problem;
use crate::http::{node, replica, staleness};

/// How long a survey is reused.
const CACHE_TTL: Duration = Duration::from_millis(900);
/// The timeout for a node's staleness estimate. Busy nodes are slow to compute it, and would appear
/// unreachable without a separate timeout.
const STALENESS_TIMEOUT: Duration = Duration::from_millis(700);
/// The timeout for fetching the staged changes. It is short because they only refine the health advice.
const PLAN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns this node's view of the cluster, with members sorted by region, and by name in natural order.
pub(super) async fn cluster(api: &ApiState) -> Result<ClusterStatus, Problem> {
    let mut cluster = peer::cluster(api).await?;
    cluster
        .members
        .sort_by(|a, b| a.region.cmp(&b.region).then_with(|| natural_order(&a.name, &b.name)));
    Ok(cluster)
}

/// Fetches the reports of all nodes, or returns a recent cached survey.
pub(super) async fn all(api: &ApiState) -> Result<Arc<Survey>, Problem> {
    let mut cached = api.console.survey.lock().await;
    if let Some(cached) = cached.as_ref().filter(|survey| survey.fetched_at.elapsed() < CACHE_TTL) {
        return Ok(Arc::clone(cached));
    }
    let status = cluster(api).await?;
    let shards = api.backend.inspect().await.total;
    let local = LocalStatus::new(&api.backend.view(), &shards);
    let cluster = stator_status::cluster::document(&status, &local);
    let regions = regions::documents(&api.backend.view(), status.members.iter());
    let mut members = status.members;
    if status.ring.is_some_and(|ring| ring.has_several_regions()) {
        // Two regions may use the same names for zones.
        for member in &mut members {
            member.zone = format!("{}/{}", member.region, member.zone);
        }
    }
    let departing = departing(api, &members).await;
    api.console
        .retain_clients(|address| members.iter().any(|member| member.addresses.http == address));
    let requests = stream::iter(members).map(async |member: MemberStatus| {
        let report = fetch_report(api, &member).await;
        SurveyEntry { member, report }
    });
    let nodes: Vec<SurveyEntry> = requests.buffered(MAX_CONCURRENCY).collect().await;
    let reports = nodes.iter().map(|SurveyEntry { member, report }| {
        (member, report.as_ref().ok().map(|report| &report.status))
    });
    let availability = availability::document(&api.backend.view(), &reports.collect::<Vec<_>>());
    let response =
        |node: &SurveyEntry| Ok(node.report.as_ref().map_err(String::clone)?.status.clone());
    let report = ClusterReport::new(cluster, regions, nodes.iter().map(response));
    let survey =
        Arc::new(Survey { fetched_at: Instant::now(), report, nodes, departing, availability });
    *cached = Some(Arc::clone(&survey));
    Ok(survey)
}

async fn departing(api: &ApiState, members: &[MemberStatus]) -> Vec<String> {
    if members.iter().any(|member| member.state == MemberState::Down)
        && let Ok(AdminResponse::Plan(plan)) =
            api.unguarded.admin(AdminRequest::Plan, PLAN_TIMEOUT).await
    {
        let departures = plan.changes.iter().filter(|staged| is_departure(&staged.change));
        return departures.map(|staged| staged.node.to_string()).collect();
    }
    Vec::new()
}

async fn fetch_report(api: &ApiState, member: &MemberStatus) -> Result<NodeReport, String> {
    if member.id == api.backend.me() {
        let status = node::report(api, Detail::Sums).await;
        let staleness = Some(Arc::unwrap_or_clone(staleness::report(api).await));
        return Ok(NodeReport { status, history: node::history::report(api), staleness });
    }
    call(api, member, PeerScope::Status, async |client| {
        let deadline = Instant::now() + STALENESS_TIMEOUT;
        let (status, history) =
            tokio::try_join!(client.node_report(Detail::Sums), client.history())?;
        let query = StalenessQuery::default();
        let staleness =
            timeout_at(deadline, client.staleness(&query)).await.ok().and_then(Result::ok);
        Ok((status.node.id.clone(), NodeReport { status, history, staleness }))
    })
    .await
}

/// Fetches a node's status, including each of its partitions.
pub(super) async fn partitions(
    api: &ApiState,
    member: &MemberStatus,
) -> Result<NodeDocument, String> {
    if member.id == api.backend.me() {
        return Ok(node::report(api, Detail::Partitions).await.node);
    }
    call(api, member, PeerScope::Status, async |client| {
        let node = client.node(Detail::Partitions).await?;
        Ok((node.id.clone(), node))
    })
    .await
}

/// Fetches a node's local copy of an object.
pub(super) async fn replica(
    api: &ApiState,
    member: &MemberStatus,
    key: &ObjectKey,
) -> Result<ReplicaDocument, String> {
    if member.id == api.backend.me() {
        let result = replica::report(api, key.clone()).await;
        return result.map_err(|problem| problem.detail().to_owned());
    }
    let (bucket, name) = (key.bucket().as_bytes(), key.key().as_bytes());
    call(api, member, PeerScope::for_replica(key), async |client| {
        let replica = client.replica(ObjectName { bucket, key: name }).await?;
        Ok((replica.id.clone(), replica))
    })
    .await
}
