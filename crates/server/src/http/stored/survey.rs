//! Sums the storage counts of all nodes ([`stator_core::protocol::stored`]).
//!
//! Each partition is counted by its first responsive primary. If a node is down or its version doesn't report
//! usage, the query is repeated without it, so that other replicas count its partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use stator_client::{BucketPartDocument, StoredPartReport};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::stored::{BucketPart, PartialUsage, StorageUsage};
use stator_status::regions::local_members;
use tokio::time::Instant;

use crate::access::PeerScope;
use crate::http::api_state::ApiState;
use crate::http::path;
use crate::http::peer::{self, MAX_CONCURRENCY};
use crate::http::problem::Problem;
use crate::http::usage_snapshot::UsageSnapshot;

/// How long a result is cached, so that the number of requests doesn't grow with the number of readers.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// Queries all nodes, or returns a recent cached result.
pub(in crate::http) async fn all(api: &ApiState) -> Result<Arc<UsageSnapshot>, Problem> {
    let mut cached = api.usage.lock().await;
    if let Some(cached) =
        cached.as_ref().filter(|snapshot| snapshot.fetched_at.elapsed() < CACHE_TTL)
    {
        return Ok(Arc::clone(cached));
    }
    // Each region has all objects.
    let members = peer::cluster(api).await?.members;
    let members: Vec<_> = local_members(&api.backend.view(), &members).cloned().collect();
    let unavailable = members.iter().filter(|member| peer::is_unavailable(member));
    let mut excluded: BTreeSet<NodeId> = unavailable.map(|member| member.id).collect();
    let mut sum = query_members(api, &members, &excluded).await;
    if !sum.unresponsive.is_empty() {
        excluded.extend(sum.unresponsive);
        sum = query_members(api, &members, &excluded).await;
    }
    let Sum { part, omits_names, unresponsive } = sum;
    excluded.extend(unresponsive);
    // Removed nodes no longer hold objects, so don't report them as unreachable.
    let is_missing = |member: &&MemberStatus| {
        excluded.contains(&member.id) && member.state != MemberState::Removed
    };
    let unreachable = members.iter().filter(is_missing).map(|member| member.name.clone()).collect();
    let view = api.backend.view();
    let partitions = view.ring.as_ref().map_or(0, |ring| ring.partitions.get().into());
    let fetched_at = Instant::now();
    let snapshot =
        Arc::new(UsageSnapshot { fetched_at, part, partitions, omits_names, unreachable });
    *cached = Some(Arc::clone(&snapshot));
    Ok(snapshot)
}

/// The combined reports of several nodes.
#[derive(Default)]
struct Sum {
    part: PartialUsage,
    omits_names: bool,
    /// The nodes that did not respond.
    unresponsive: BTreeSet<NodeId>,
}

/// Queries all members except those in `excluded`.
async fn query_members(
    api: &ApiState,
    members: &[MemberStatus],
    excluded: &BTreeSet<NodeId>,
) -> Sum {
    let ids: Vec<String> = excluded.iter().map(NodeId::to_string).collect();
    let targets = members.iter().filter(|member| !excluded.contains(&member.id)).cloned();
    let targets: Vec<MemberStatus> = targets.collect();
    let responses = stream::iter(targets).map(async |member: MemberStatus| {
        if member.id == api.backend.me() {
            let query = Query::Stored { excluded: excluded.clone() };
            let part = api.unguarded.query(query).await.into_stored();
            return Sum { part, ..Sum::default() };
        }
        let report = peer::call(api, &member, PeerScope::BucketSizes, async |client| {
            let report = client.stored_part_report(&ids).await?;
            Ok((report.part.id.clone(), report))
        });
        let unresponsive = || Sum { unresponsive: [member.id].into(), ..Sum::default() };
        report.await.ok().and_then(parse_report).unwrap_or_else(unresponsive)
    });
    let responses: Vec<Sum> = responses.buffered(MAX_CONCURRENCY).collect().await;
    let mut sum = Sum::default();
    for response in responses {
        sum.part.merge(&response.part);
        sum.omits_names |= response.omits_names;
        sum.unresponsive.extend(response.unresponsive);
    }
    sum
}

/// Parses another node's report. Returns `None` if it is malformed.
fn parse_report(report: StoredPartReport) -> Option<Sum> {
    let bucket = |part: BucketPartDocument| {
        let usage = StorageUsage {
            objects: part.stored.objects,
            conflicts: part.stored.conflicts,
            deletions: part.stored.deletions,
            bytes: part.stored.bytes,
        };
        let name = path::bucket(part.bucket.as_bytes()).ok()?;
        Some((name, BucketPart { usage, partitions: part.partitions }))
    };
    let buckets = report.part.buckets.into_iter().map(bucket).collect::<Option<_>>()?;
    let part = PartialUsage { buckets, complete_partitions: report.part.others_empty };
    Some(Sum { part, omits_names: !report.counts_names, unresponsive: BTreeSet::new() })
}
