//! The tour's first step: the nodes form a cluster, and its ring is drawn.

use serde_json::{Value, json};
use stator_client::{Client, MemberDocument};
use tokio::time::Instant;

use crate::demo::narrator::Narrator;
use crate::demo::processes::Cluster;
use crate::demo::wait::{poll_until, poll_with_progress};
use crate::failure::Failure;
use crate::output;

/// The length of the longest bar in characters.
const MAX_BAR_WIDTH: f64 = 40.0;

/// Waits for all nodes to start, adds them in a single commit, and draws the ring.
pub(super) async fn form(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
) -> Result<Value, Failure> {
    let started_at = Instant::now();
    let founder = &clients[0];
    narrator.print("  n1 founds the cluster; the others start with --join, which stages them.")?;
    let view = poll_until(cluster, "n1 does not know all nodes", async || {
        let cluster = founder.cluster().await.ok()?;
        (cluster.members.len() == clients.len()).then_some(cluster)
    })
    .await?;
    if view.members.iter().any(MemberDocument::is_joining) {
        let plan = founder.plan().await?;
        founder.commit(plan.version).await?;
        narrator.print(&format!(
            "  A single `stator cluster commit --version {}` adds them all. n1 answers until they \
             have its data:",
            plan.version
        ))?;
    }
    let mut ring_version = None;
    let message = "not all nodes have the same settled ring";
    for client in clients {
        let settled = poll_with_progress(cluster, message, async |timer| {
            let cluster = client.cluster().await.ok()?;
            if let Some(transition) = &cluster.transition {
                timer.record_progress(transition.partitions_left, Instant::now());
            }
            let has_all_members = cluster.members.len() == clients.len();
            let all_up = cluster.members.iter().all(MemberDocument::is_up);
            let same_version = ring_version.is_none_or(|version| version == cluster.ring_version);
            // Until the ring settles, only the founder serves reads, as the sole owner in the previous ring.
            let is_settled = cluster.transition.is_none();
            (has_all_members
                && all_up
                && same_version
                && is_settled
                && client.ready().await.is_ok())
            .then_some(cluster)
        });
        ring_version = Some(settled.await?.ring_version);
    }
    let document = founder.cluster().await?;
    let name_and_share = |member: &MemberDocument| (member.name.clone(), member.share);
    draw(narrator, &document.members.iter().map(name_and_share).collect::<Vec<_>>())?;
    let shares: Vec<f64> = document.members.iter().map(|member| member.share).collect();
    check_balance(&shares)?;
    Ok(json!({
        "nodes": clients.len(),
        "ring_version": document.ring_version,
        "shares": shares,
        "seconds": started_at.elapsed().as_secs_f64(),
    }))
}

pub(super) fn draw(narrator: &Narrator, shares: &[(String, f64)]) -> Result<(), Failure> {
    let largest = shares.iter().map(|(_, share)| *share).fold(0.0, f64::max);
    for (name, share) in shares {
        let length = (share / largest.max(f64::MIN_POSITIVE) * MAX_BAR_WIDTH).round() as usize;
        let (bar, share) = ("█".repeat(length), output::percent(*share));
        narrator.print(&format!("  {name:>4} {bar:<40} {share} of all replicas"))?;
    }
    Ok(())
}

/// Checks that nodes of equal weight own nearly equal shares.
pub(super) fn check_balance(shares: &[f64]) -> Result<(), Failure> {
    let total: f64 = shares.iter().sum();
    let even_share = 1.0 / shares.len() as f64;
    let max_deviation = shares.iter().map(|share| (share - even_share).abs()).fold(0.0, f64::max);
    if (total - 1.0).abs() > 1e-6 {
        return Err(Failure::new(format!("the shares add up to {total}, not to 1")));
    }
    if max_deviation > even_share * 0.1 {
        return Err(Failure::new(format!(
            "a share is {max_deviation:.3} away from the even {even_share:.3}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn balance_is_checked() {
        assert!(check_balance(&[0.33, 0.34, 0.33]).is_ok());
        assert!(check_balance(&[0.5, 0.25, 0.25]).is_err());
        assert!(check_balance(&[0.3, 0.3, 0.3]).is_err());
    }
}
