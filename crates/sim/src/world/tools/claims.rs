//! Holds the claims of `verify`, the status and `safe-to-stop` against the disks, with the writes of the ordinary clients.

use std::time::Duration;

use stator_client::{Detail, HealthState};
use stator_core::ring::RingVersion;
use stator_core::time::Instant;
use stator_tool::cluster::Remote;
use stator_tool::survey::query_reports;
use stator_tool::verify::{until_safe_to_stop, wait_for_convergence};

use super::episodes::Episode;
use crate::event::DisplayKey;
use crate::history::CallOutcome;
use crate::inspect::{covers_write, is_collected, latest_object};
use crate::layout::DEFAULT_REPLICAS;
use crate::world::World;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A region that lacks older writes must not be called fully replicated.
const MAX_LAG: Duration = Duration::from_secs(5);

/// That certain nodes have the writes that were acknowledged before some time.
struct Claim {
    tool: &'static str,
    started_at: Instant,
    ring: RingVersion,
    min_age: Duration,
}

/// When `verify` succeeds, every owner has every earlier write.
pub(super) async fn verify(episode: &Episode) -> Option<()> {
    let cluster = Remote::new(episode.connect().await);
    let started_at = cluster.instant();
    let verdict = wait_for_convergence(&cluster, TIMEOUT).await.ok()?;
    let ring = verdict.is_converged().then_some(RingVersion(verdict.ring_version))?;
    let claim = Claim { tool: "verify", started_at, ring, min_age: Duration::ZERO };
    let each_owner = |world: &World, key| {
        let sites = 0..=world.layout.spare_site();
        sites.flat_map(|site| world.primaries(site, key)).map(|owner| vec![owner]).collect()
    };
    episode.terminal.in_world(move |world| world.check_claim(&claim, each_owner)).await
}

/// While the status is healthy, every region has every write that is not recent.
pub(super) async fn status(episode: &Episode) -> Option<()> {
    for _ in 0..TIMEOUT.as_secs() {
        episode.terminal.sleep(Duration::from_secs(1)).await;
        let cluster = Remote::new(episode.connect().await);
        let started_at = cluster.instant();
        let Ok(report) = query_reports(&cluster, Detail::Sums).await else { continue };
        if report.health(None, None).state != HealthState::Healthy
            || report.cluster.transition.is_some()
        {
            continue;
        }
        let ring = RingVersion(report.cluster.ring_version);
        let claim = Claim { tool: "a healthy status", started_at, ring, min_age: MAX_LAG };
        let each_region = |world: &World, key| {
            let regions = (0..=world.layout.spare_site()).map(|site| world.primaries(site, key));
            regions.filter(|owners| !owners.is_empty()).collect()
        };
        episode.terminal.in_world(move |world| world.check_claim(&claim, each_region)).await;
    }
    Some(())
}

/// When a node is safe to stop, another owner has every earlier write.
pub(super) async fn safe_to_stop(episode: &Episode) -> Option<()> {
    let cluster = Remote::new(episode.connect().await);
    let members = cluster.members().await.ok()?;
    let member = episode.terminal.rng().pick(&members).clone();
    let started_at = cluster.instant();
    let check = until_safe_to_stop(&cluster, &member.id, TIMEOUT).await.ok()??;
    let ring = check.obstacles.is_empty().then_some(RingVersion(member.ring_version))?;
    let claim = Claim { tool: "safe-to-stop", started_at, ring, min_age: Duration::ZERO };
    let other_owners = move |world: &World, key: usize| {
        let mut owners: Vec<usize> =
            (0..=world.layout.spare_site()).flat_map(|site| world.primaries(site, key)).collect();
        let count = owners.len();
        owners.retain(|&owner| world.layout.nodes[owner].to_string() != member.id);
        // The command speaks only for buckets with the default number of replicas.
        let is_covered = owners.len() < count && world.layout.replicas(key) >= DEFAULT_REPLICAS;
        is_covered.then_some(owners).into_iter().collect()
    };
    episode.terminal.in_world(move |world| world.check_claim(&claim, other_owners)).await
}

impl World {
    fn primaries(&self, site: crate::network::Site, key: usize) -> Vec<usize> {
        let owners = self.layout.primaries_in(&self.layout.ring, site, key);
        owners.iter().map(|&owner| self.layout.index_of(owner)).collect()
    }

    /// Checks that one node in each of a key's groups has its writes. Returns `None` if a later event voids the claim.
    fn check_claim(
        &mut self,
        claim: &Claim,
        groups: impl Fn(&Self, usize) -> Vec<Vec<usize>>,
    ) -> Option<()> {
        if self.data_loss_at > claim.started_at
            || self.rings_in_use().any(|ring| ring.version != claim.ring)
        {
            return None;
        }
        self.stats.claims_checked += 1;
        let violation = (0..self.layout.keys.len()).find_map(|key| {
            groups(self, key).iter().find_map(|group| self.find_missing_write(claim, key, group))
        });
        self.history.tools.extend(violation);
        Some(())
    }

    fn find_missing_write(&self, claim: &Claim, key: usize, nodes: &[usize]) -> Option<String> {
        let history = &self.history.keys[key];
        let states =
            nodes.iter().filter_map(|&node| latest_object(&self.nodes[node].disk, &history.name));
        let states: Vec<_> = states.filter_map(|state| state.decode().ok()).collect();
        let (_, write) = history.writes.iter().enumerate().find(|(index, write)| {
            let call = self.history.call(write.call);
            call.outcome == CallOutcome::Done
                && call.ended_at.is_some_and(|at| at.after(claim.min_age) <= claim.started_at)
                && write.quorum.dw > 0
                && !write.destroyed
                && !write.mints.is_empty()
                && !states.iter().any(|state| covers_write(history, *index, state))
                && !is_collected(history, *index)
        })?;
        let names: Vec<String> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
        Some(format!(
            "after {} at {}, call #{} to {} is not on {}",
            claim.tool,
            crate::event::DisplayTime(self.now),
            write.call.0,
            DisplayKey(&history.name),
            names.join(" or ")
        ))
    }
}
