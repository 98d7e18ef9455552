//! Keeps the versions of strong keys rising across a restore, an import, a copy or a rescue, since they serve as fencing tokens.

use futures_util::future::try_join_all;
use stator_client::{ClientError, Detail, MemberDocument};
use stator_core::protocol::collect::CollectRound;

use crate::cluster::Remote;
use crate::failure::Failure;
use crate::survey::query_status;

/// An upper bound on how far a strong key's version can have advanced since the backup. A node that has lost
/// its store skips ahead by 2^40 (safety rule 21). The margin is no multiple of that, since a rescue takes such a jump for
/// proof that no tombstones were collected.
pub(crate) const VERSION_MARGIN: u64 = (1 << 40) + (1 << 32);

/// The highest floor that a node accepts.
const MAX_FLOOR: u64 = CollectRound::MAX_REQUESTED.0;

/// Why a member's versions were not raised.
pub(crate) struct RaiseError {
    node: String,
    pub(crate) cause: ClientError,
}

/// Makes every member give out only versions above `floor`.
pub(crate) async fn raise(cluster: &Remote, floor: u64) -> Result<(), RaiseError> {
    let at_endpoint = |cause| RaiseError { node: cluster.endpoint().to_string(), cause };
    let members = cluster.all_members().await.map_err(at_endpoint)?;
    let id = cluster.cluster_id().await.map_err(at_endpoint)?;
    let raise_at = async |member: &MemberDocument| {
        let at_member = |cause| RaiseError { node: member.name.clone(), cause };
        // The endpoint itself may be a load balancer, which could pass the request to any node.
        let node = if members.len() == 1 {
            Ok(cluster.clone())
        } else {
            cluster.member(member, id.as_deref())
        };
        node.map_err(at_member)?.raise_versions(floor.min(MAX_FLOOR)).await.map_err(at_member)
    };
    try_join_all(members.iter().filter(|member| is_owner(member)).map(raise_at)).await.map(drop)
}

fn is_owner(member: &MemberDocument) -> bool {
    !member.is_joining() && !member.is_removed()
}

/// A bound on the versions of all strong keys that were deleted and collected.
pub(crate) async fn highest_round(cluster: &Remote) -> Result<u64, ClientError> {
    let survey = query_status(cluster, Detail::Partitions).await?;
    let partitions = survey.responses().flat_map(|node| &node.partitions);
    Ok(partitions.map(|partition| partition.round).max().unwrap_or(0))
}

/// Makes new versions begin well above `max_version`. Returns a warning if that is too high.
pub(crate) async fn raise_with_margin(
    cluster: &Remote,
    max_version: u64,
) -> Result<Option<String>, Failure> {
    let prepare_error = |name: &str, reason: &str| {
        Failure::new(format!("{name} can't be prepared for strong keys: {reason}")).with_advice(
            "start all nodes and run the command again, or name only buckets that are not strong",
        )
    };
    // Check all members first, since a raise counts as a collection round for a later rescue.
    for node in query_status(cluster, Detail::Sums).await?.nodes {
        if let (true, Err(reason)) = (node.member.is_down(), &node.response) {
            return Err(prepare_error(&node.member.name, reason));
        }
    }
    let floor = max_version.saturating_add(VERSION_MARGIN);
    raise(cluster, floor)
        .await
        .map_err(|error| prepare_error(&error.node, &error.cause.to_string()))?;
    Ok((floor > MAX_FLOOR).then(|| {
        format!(
            "the restored keys have versions or fences up to {max_version}, but new versions begin at {MAX_FLOOR}: reset \
             the fencing tokens that other systems remember"
        )
    }))
}
