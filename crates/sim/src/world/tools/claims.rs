//! Holds the claims of `verify`, the status and `safe-to-stop` against the disks, with the writes of the ordinary clients.

use std::time::Duration;

use stator_client::{Detail, HealthState};
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_core::time::Instant;
use stator_tool::cluster::Remote;
use stator_tool::survey::query_reports;
use stator_tool::verify::{until_safe_to_stop, wait_for_convergence};

use super::episodes::Episode;
use crate::event::{DisplayKey, Process};
use crate::history::CallOutcome;
use crate::inspect::{covers_write, is_collected, latest_object};
use crate::layout::DEFAULT_REPLICAS;
use crate::network::Direction;
use crate::rng::Chance;
use crate::world::World;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A region that lacks older writes must not be called fully replicated.
const MAX_LAG: Duration = Duration::from_secs(5);

const STOP_INTERVAL: Duration = Duration::from_secs(2);
/// Nodes report a link after about seven missed heartbeats.
const CUT_DETECTION: Duration = Duration::from_secs(10);

/// That certain nodes have the writes that were acknowledged before some time.
struct Claim {
    tool: &'static str,
    started_at: Instant,
    ring: RingVersion,
    min_age: Duration,
}

impl Claim {
    const fn new(tool: &'static str, started_at: Instant, ring: RingVersion) -> Self {
        Self { tool, started_at, ring, min_age: Duration::ZERO }
    }
}

/// When `verify` succeeds, every owner has every earlier write.
pub(super) async fn verify(episode: &Episode) -> Option<()> {
    let cluster = Remote::new(episode.connect().await);
    let started_at = cluster.instant();
    let verdict = wait_for_convergence(&cluster, TIMEOUT).await.ok()?;
    let ring = verdict.is_converged().then_some(RingVersion(verdict.ring_version))?;
    let claim = Claim::new("verify", started_at, ring);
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
        let claim = Claim { min_age: MAX_LAG, ..Claim::new("a healthy status", started_at, ring) };
        let each_region = |world: &World, key| {
            let regions = (0..=world.layout.spare_site()).map(|site| world.primaries(site, key));
            regions.filter(|owners| !owners.is_empty()).collect()
        };
        episode.terminal.in_world(move |world| world.check_claim(&claim, each_region)).await;
    }
    Some(())
}

/// When a node is safe to stop, another owner has every earlier write, and the others form a quorum.
pub(super) async fn safe_to_stop(episode: &Episode) -> Option<()> {
    // Random cuts are rarely long enough to be detected.
    if episode.terminal.rng().roll(Chance::percent(50)) {
        episode.terminal.in_world(World::cut_two_members).await;
    }
    let mut cuts = Vec::new();
    for _ in 0..TIMEOUT.as_secs() / STOP_INTERVAL.as_secs() {
        cuts.extend(episode.terminal.in_world(|world| world.cuts()).await);
        episode.terminal.sleep(STOP_INTERVAL).await;
        check_stop(episode, cuts.clone()).await;
    }
    Some(())
}

async fn check_stop(episode: &Episode, cuts: Vec<Cut>) -> Option<()> {
    let cluster = Remote::new(episode.connect().await);
    let members = cluster.members().await.ok()?;
    let member = episode.terminal.rng().pick(&members).clone();
    let started_at = cluster.instant();
    let dead = episode.terminal.in_world(|world| world.dead_processes()).await;
    let check = until_safe_to_stop(&cluster, &member.id, Duration::ZERO).await.ok()??;
    let ring = check.obstacles.is_empty().then_some(RingVersion(member.ring_version))?;
    let claim = Claim::new("safe-to-stop", started_at, ring);
    let check = move |world: &mut World| {
        let target = world.layout.nodes.iter().position(|id| id.to_string() == member.id)?;
        let other_owners = |world: &World, key: usize| {
            let sites = 0..=world.layout.spare_site();
            let mut owners: Vec<usize> =
                sites.flat_map(|site| world.primaries(site, key)).collect();
            // The command speaks only for buckets with the default number of replicas.
            let is_covered =
                owners.contains(&target) && world.layout.replicas(key) >= DEFAULT_REPLICAS;
            owners.retain(|&owner| owner != target);
            is_covered.then_some(owners).into_iter().collect()
        };
        // The command says so if the node is down already, and claims nothing about its writes.
        let groups = |world: &World, key| {
            if check.has_answered { other_owners(world, key) } else { Vec::new() }
        };
        world.check_claim(&claim, groups)?;
        let outage = Outage { dead, cuts, since: started_at };
        let violation = world.find_lost_quorum(target, &outage);
        world.history.tools.extend(violation);
        Some(())
    };
    episode.terminal.in_world(check).await
}

/// A link that was seen to be cut in both directions.
#[derive(Clone, Copy)]
struct Cut {
    nodes: [usize; 2],
    seen_at: Instant,
    until: Instant,
}

/// The faults that were seen before a command began.
struct Outage {
    dead: Vec<Process>,
    cuts: Vec<Cut>,
    since: Instant,
}

impl World {
    fn primaries(&self, site: crate::network::Site, key: usize) -> Vec<usize> {
        let owners = self.layout.primaries_in(&self.layout.ring, site, key);
        owners.iter().map(|&owner| self.layout.index_of(owner)).collect()
    }

    fn dead_processes(&self) -> Vec<Process> {
        let dead = self.nodes.iter().filter(|node| !node.is_up());
        dead.map(crate::node::Node::process).collect()
    }

    fn cut_two_members(&mut self) {
        let members = self.live_members();
        let [a, b] = [(); 2].map(|()| *self.tools().rng.pick(&members));
        if a != b {
            let until = self.now.after(TIMEOUT);
            self.cut(Direction { from: a, to: b }, until);
            self.cut(Direction { from: b, to: a }, until);
        }
    }

    fn cuts(&self) -> Vec<Cut> {
        let cut_until = |from, to| self.network.cut_until(self.now, Direction { from, to });
        let pairs = (0..self.nodes.len()).flat_map(|a| (0..a).map(move |b| [a, b]));
        let cut = |nodes @ [a, b]: [usize; 2]| {
            let until = cut_until(a, b)?.min(cut_until(b, a)?);
            Some(Cut { nodes, seen_at: self.now, until })
        };
        pairs.filter_map(cut).collect()
    }

    /// Looks for a key whose other two owners in the target's region can't serve it together.
    fn find_lost_quorum(&self, target: usize, outage: &Outage) -> Option<String> {
        // A node that is dead, or whose region serves no clients, can always be stopped.
        let is_serving = |view: &View| view.is_in_service(view.region);
        if !self.nodes[target].is_up() || !self.view_of(target).is_some_and(is_serving) {
            return None;
        }
        let still_dead = self.dead_processes();
        let is_dead =
            |node| outage.dead.iter().any(|old| old.node == node && still_dead.contains(old));
        let is_lasting =
            |cut: &&Cut| cut.seen_at.after(CUT_DETECTION) <= outage.since && cut.until > self.now;
        let is_cut = |a, b| {
            outage
                .cuts
                .iter()
                .filter(is_lasting)
                .any(|cut| cut.nodes == [a, b] || cut.nodes == [b, a])
        };
        (0..self.layout.keys.len()).find_map(|key| {
            let mut owners = self.primaries(self.layout.sites[target], key);
            let has_target =
                owners.contains(&target) && self.layout.replicas(key) == DEFAULT_REPLICAS;
            owners.retain(|&owner| owner != target);
            let [a, b] = owners[..] else { return None };
            (has_target && (is_dead(a) || is_dead(b) || is_cut(a, b))).then(|| {
                let now = crate::event::DisplayTime(self.now);
                format!(
                    "n{} was safe to stop at {now}, but n{} and n{} form no quorum",
                    target + 1,
                    a + 1,
                    b + 1
                )
            })
        })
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
