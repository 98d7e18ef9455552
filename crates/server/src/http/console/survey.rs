//! Collects what only the other nodes know ([`crate::http::peer`]). All are asked at the same time.
//!
//! A node that can't be queried is shown as such and never delays the others. All answers are kept for a moment, so
//! that many readers cause no more requests than one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use stator_client::human::natural_order;
use stator_client::{
    Detail, NodeCapacity, NodeDocument, ObjectName, ReplicaDocument, StalenessQuery,
};
use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};
use stator_core::object::ObjectKey;
use tokio::time::{Instant, timeout_at};

use crate::access::Shown;
use crate::http::cluster::plan::is_departure;
use crate::http::cluster::status as told;
use crate::http::console_state::{Said, Survey, Surveyed};
use crate::http::front::Front;
use crate::http::peer::{self, AT_ONCE, ask};
use crate::http::problem::Problem;
use crate::http::{node, replica, staleness};

/// How long an answer is used.
const GOOD_FOR: Duration = Duration::from_millis(900);
/// The estimate of staleness takes a busy node a while, which must not make it count as silent.
const STALENESS_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a page waits for the staged changes, which only refine its advice.
const PLAN_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster as this node sees it, with the members in the natural order of their names.
pub(super) async fn cluster(front: &Front) -> Result<ClusterStatus, Problem> {
    let mut cluster = peer::cluster(front).await?;
    cluster.members.sort_by(|one, other| natural_order(&one.name, &other.name));
    Ok(cluster)
}

/// Asks all nodes for their reports, unless that has just been done.
pub(super) async fn all(front: &Front) -> Result<Arc<Survey>, Problem> {
    let mut last = front.console.survey.lock().await;
    if let Some(last) = last.as_ref().filter(|survey| survey.asked.elapsed() < GOOD_FOR) {
        return Ok(Arc::clone(last));
    }
    let status = cluster(front).await?;
    let shards = front.backend.inspect().await.total;
    let own = told::Own::of(&front.backend.view(), &shards);
    let cluster = told::document(&status, &own);
    let members = status.members;
    let departing = departing(front, &members).await;
    front
        .console
        .keep_clients(|address| members.iter().any(|member| member.addresses.http == address));
    let asked = stream::iter(members).map(async |member: MemberStatus| {
        let said = condition(front, &member).await;
        Surveyed { member, said }
    });
    let nodes = asked.buffered(AT_ONCE).collect().await;
    let survey = Arc::new(Survey { asked: Instant::now(), cluster, nodes, departing });
    *last = Some(Arc::clone(&survey));
    Ok(survey)
}

async fn departing(front: &Front, members: &[MemberStatus]) -> Vec<String> {
    if members.iter().any(|member| member.state == MemberState::Down)
        && let Ok(AdminResponse::Plan(plan)) =
            front.unguarded.admin(AdminRequest::Plan, PLAN_TIMEOUT).await
    {
        let departures = plan.changes.iter().filter(|staged| is_departure(&staged.change));
        return departures.map(|staged| staged.node.to_string()).collect();
    }
    Vec::new()
}

async fn condition(front: &Front, member: &MemberStatus) -> Result<Said, String> {
    if member.id == front.backend.me() {
        let node = node::told(front, node::Listed::No).await;
        let staleness = Some(Arc::unwrap_or_clone(staleness::told(front).await));
        return Ok(Said {
            node,
            disk: node::disk(front),
            history: node::history::told(front),
            staleness,
        });
    }
    ask(front, member, Shown::Condition, async |client| {
        let deadline = Instant::now() + STALENESS_TIMEOUT;
        let (NodeCapacity { node, disk, .. }, history) =
            tokio::try_join!(client.node_capacity(), client.history())?;
        let query = StalenessQuery::default();
        let staleness =
            timeout_at(deadline, client.staleness(&query)).await.ok().and_then(Result::ok);
        Ok((node.id.clone(), Said { node, disk, history, staleness }))
    })
    .await
}

/// Asks a node for its condition, including each of its partitions.
pub(super) async fn partitions(
    front: &Front,
    member: &MemberStatus,
) -> Result<NodeDocument, String> {
    if member.id == front.backend.me() {
        return Ok(node::told(front, node::Listed::Yes).await);
    }
    ask(front, member, Shown::Condition, async |client| {
        let node = client.node(Detail::Partitions).await?;
        Ok((node.id.clone(), node))
    })
    .await
}

/// Asks a node for its own copy of an object.
pub(super) async fn replica(
    front: &Front,
    member: &MemberStatus,
    key: &ObjectKey,
) -> Result<ReplicaDocument, String> {
    if member.id == front.backend.me() {
        let told = replica::told(front, key.clone()).await;
        return told.map_err(|problem| problem.detail().to_owned());
    }
    let (bucket, name) = (key.bucket().as_bytes(), key.key().as_bytes());
    ask(front, member, Shown::copy(key), async |client| {
        let replica = client.replica(ObjectName { bucket, key: name }).await?;
        Ok((replica.id.clone(), replica))
    })
    .await
}
