//! Summarises a cluster's health for the on-call operator: its state, which nodes are down and for how long,
//! what still works, and what to do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stator_core::ring::{Copies, tolerance};

use super::regions::qualify_zones;
use super::{
    AvailabilityDocument, BrokenLinkDocument, ClusterDocument, EnduresDocument, LossesDocument,
    MemberDocument, RegionDocument,
};
use crate::human::natural_order;
use crate::node::{LostChoiceDocument, NodeDocument, NodeReport, UnderReplicatedDocument};
use crate::zones;

/// The default quorum of two or three replicas. It stands in for any other while a node reports no availability.
const QUORUM: usize = 2;
/// In a large cluster, a problem that affects more than this many nodes is reported with a count instead of
/// their names.
const MAX_NAMED_NODES: usize = 2;
/// A region or node that lacks older writes than this is not fully replicated.
pub const MAX_REGION_LAG: Duration = Duration::from_secs(5);
const CATCH_UP_ADVICE: &str = "Copies catch up automatically; until then, check with `stator cluster \
                               safe-to-stop` before you stop a node";

/// A cluster's health. Displays as a one-line summary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// The overall state.
    pub state: HealthState,
    /// A description of the problems, or a statement that there are none.
    pub what: String,
    /// The operations that still work.
    pub works: String,
    /// The recommended actions, or an empty string.
    pub to_do: String,
    /// The partitions that their owners report as under-replicated.
    pub under_replicated: Vec<UnderReplicatedDocument>,
    /// The losses that the cluster can still survive, if known.
    pub endures: Option<EnduresDocument>,
}

/// A cluster's overall state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthState {
    /// Every node is up and has all its data.
    Healthy,
    /// Some nodes or copies are missing, but requests succeed.
    Degraded,
    /// Requests fail.
    Failing,
}

impl Health {
    /// Assesses a cluster from one node's view. `reports` holds each member's own report, or the reason why
    /// it could not be queried, in member order.
    pub fn of<'a>(
        cluster: &ClusterDocument,
        reports: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
    ) -> Self {
        Self::with_availability(cluster, reports, None, None)
    }

    /// Like [`Health::of`], but worded for human readers: outages in a large cluster are summarised by zone.
    /// `departing` lists the ids of members that are staged for replacement or removal.
    pub fn summary<'a>(
        cluster: &ClusterDocument,
        reports: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
        departing: &[String],
    ) -> Self {
        Self::with_availability(cluster, reports, None, Some(departing))
    }

    /// Like [`Health::of`], or like [`Health::summary`] if `departing` is given, but takes the requests that work
    /// from [`Client::availability`](crate::Client::availability). Without it, they are estimated as if the ring
    /// were settled.
    pub fn with_availability<'a>(
        cluster: &ClusterDocument,
        reports: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
        availability: Option<&AvailabilityDocument>,
        departing: Option<&[String]>,
    ) -> Self {
        let by_zone = departing.is_some() && zones::is_large(cluster.members.len());
        let wording = Wording { by_zone, departing: departing.unwrap_or_default() };
        let regions = availability.map_or(&[][..], |availability| &availability.regions);
        let members = qualify_zones(&cluster.members, regions);
        let mut members: Vec<MemberReport<'_>> = members
            .iter()
            .zip(reports)
            .map(|(member, report)| MemberReport { member, report })
            .collect();
        let queried = members.iter().find(|node| node.member.hints.is_some());
        if let Some(removed) = queried.filter(|node| node.report.is_ok_and(|report| report.removed))
        {
            return Self::for_removed_node(&removed.member.name);
        }
        let queried = queried.map(|node| node.member);
        let has_later_ring = |node: &MemberReport<'_>| {
            node.member.is_down()
                && node.report.is_ok_and(|report| report.ring_version > cluster.ring_version)
        };
        if let Some(departed) = queried.filter(|member| member.is_removed())
            && members.iter().any(has_later_ring)
        {
            return Self::for_departed_node(&departed.name);
        }
        let dead =
            cluster.members.iter().filter(|member| member.is_removed() && member.share > 0.0);
        let dead_owners = dead.map(|member| member.name.clone()).collect();
        members.retain(|node| !node.member.is_joining() && !node.member.is_removed());
        let degraded = under_replicated(&members);
        let under_replicated: Vec<_> =
            degraded.iter().map(|partition| partition.report.clone()).collect();
        let is_moving = cluster.transition.is_some();
        let endures = cluster.endures.map(|reported| {
            let adjusted = adjust_tolerance(reported, &members, &under_replicated);
            // The owners' reports want the copies of the new ring, but a majority of the old one may still be enough.
            if is_moving {
                EnduresDocument { quorum: reported.quorum, ..adjusted }
            } else {
                adjusted
            }
        });
        let assessment = Assessment {
            members,
            dead_owners,
            degraded,
            is_moving,
            endures,
            availability,
            wording,
        };
        let (state, mut works) = assessment.state();
        if let Some(joiner) = queried.filter(|member| member.is_joining())
            && !assessment.members.is_empty()
        {
            works = format!(
                "{works}. {} itself refuses requests until its join is committed",
                joiner.name
            );
        }
        let (problems, actions) = assessment.diagnose(state);
        Self { state, what: problems, works, to_do: actions, under_replicated, endures }
    }

    /// Adds the regions that lag behind, from the members' own reports.
    #[must_use]
    pub fn with_region_lags<'a>(
        mut self,
        reports: impl IntoIterator<Item = &'a NodeReport>,
    ) -> Self {
        let mut lags: BTreeMap<&String, u64> = BTreeMap::new();
        for (region, &millis) in reports.into_iter().flat_map(|report| &report.region_lags_ms) {
            let lag = lags.entry(region).or_default();
            *lag = millis.max(*lag);
        }
        for (region, millis) in lags.into_iter().rev() {
            let action = "If the lag grows, check the link between the regions. Wait for `stator verify` before you move clients";
            self.add_lag(&format!("region {region} lacks"), Duration::from_millis(millis), action);
        }
        self
    }

    /// Adds running members that lack writes, with the age of the oldest of each. Other problems already imply that.
    #[must_use]
    pub fn with_member_lags<'a>(
        mut self,
        lags: impl IntoIterator<Item = (&'a MemberDocument, Duration)>,
    ) -> Self {
        let worst = lags.into_iter().max_by_key(|(_, lag)| *lag);
        if let Some((member, lag)) = worst.filter(|_| self.state == HealthState::Healthy) {
            self.add_lag(&format!("{} may lack", member.name), lag, CATCH_UP_ADVICE);
        }
        self
    }

    fn add_lag(&mut self, finding: &str, lag: Duration, action: &str) {
        if lag <= MAX_REGION_LAG {
            return;
        }
        let age = format_millis(lag.as_millis() as u64);
        let problem = format!("{finding} writes that are up to {age} old");
        if self.state == HealthState::Healthy {
            self.add_problem(problem, action);
        } else {
            // The other problems explain it, and have their own advice.
            self.what = format!("{}; {problem}", self.what);
        }
    }

    /// Adds the partitions that all owners had lost, from the members' own reports.
    #[must_use]
    pub fn with_losses<'a>(mut self, reports: impl IntoIterator<Item = &'a NodeReport>) -> Self {
        let (mut lost, mut total) = (BTreeSet::<u32>::new(), 0);
        for report in reports {
            lost.extend(&report.lost_partitions);
            total = report.node.ring_partitions.max(total);
        }
        if lost.is_empty() {
            return self;
        }
        let problem = format!(
            "all owners had lost {} of {total} partitions, so objects may be missing",
            lost.len()
        );
        let action = "Keep any store that was set aside, restore a backup from before the loss, and then \
                      run `stator cluster acknowledge-loss`";
        self.add_problem(problem, action);
        self
    }

    /// Adds the acknowledged bucket properties that have lost in a split, from the members' own reports.
    #[must_use]
    pub fn with_lost_choices<'a>(
        mut self,
        reports: impl IntoIterator<Item = &'a NodeReport>,
    ) -> Self {
        let lost: BTreeSet<&LostChoiceDocument> =
            reports.into_iter().flat_map(|report| &report.lost_choices).collect();
        if lost.is_empty() {
            return self;
        }
        let describe =
            |LostChoiceDocument { bucket, property, chosen, actual }: &LostChoiceDocument| {
                format!(
                    "bucket {bucket} has {property}={actual} instead of the acknowledged {property}={chosen}"
                )
            };
        let buckets: Vec<String> = lost.into_iter().map(describe).collect();
        let problem =
            format!("{}, since an unreachable node had created it first", buckets.join(", and "));
        let action = "Copy such a bucket with `stator bucket copy` and drop it, or accept the property by \
                      setting its present value with `stator bucket set`";
        self.add_problem(problem, action);
        self
    }

    /// Adds the nodes that refuse requests because of their clocks, from the members' own reports.
    #[must_use]
    pub fn with_clock_refusals<'a>(
        mut self,
        reports: impl IntoIterator<Item = &'a NodeReport>,
    ) -> Self {
        let mut reports: Vec<&NodeReport> = reports.into_iter().collect();
        reports.retain(|report| report.refuses_expired_keys || report.refuses_expired_strong_keys);
        if reports.is_empty() {
            return self;
        }
        let misses_peers = reports.iter().all(|report| !report.silent_peers.is_empty());
        let name = |report: &&NodeReport| report.node.name.clone();
        let names = join_names(reports.iter().map(name));
        self.works =
            format!("{}. Requests for expired strong keys are refused on {names}", self.works);
        reports.retain(|report| report.refuses_expired_keys);
        if !reports.is_empty() {
            let names = join_names(reports.iter().map(name));
            self.works = format!(
                "{}, and updates of expired counters, sets and maps on {names}",
                self.works
            );
        }
        let problem = format!("no majority confirms the time of {names}");
        let action = "To confirm the time, reconnect a majority of the members";
        self.add_problem(
            problem,
            &format!("{action}{}", if misses_peers { "" } else { ", and check NTP" }),
        );
        self
    }

    fn add_problem(&mut self, problem: String, action: &str) {
        if self.state == HealthState::Healthy {
            (self.state, self.what) = (HealthState::Degraded, problem);
        } else {
            self.what = format!("{problem}; {}", self.what);
        }
        self.to_do = if self.to_do.is_empty() {
            action.to_owned()
        } else {
            format!("{}. {action}", self.to_do)
        };
    }

    /// The health to report when the queried node has been removed and its view of the cluster is therefore
    /// stale.
    fn for_removed_node(name: &str) -> Self {
        Self {
            state: HealthState::Failing,
            what: format!("{name} was removed from the cluster"),
            works: format!("{name} refuses all requests, and the other nodes are not affected"),
            to_do: format!(
                "Ask another node. If {name} has data that the cluster lacks, see `stator cluster \
                 rescue --help`. To let it join again, start it with an empty data directory"
            ),
            under_replicated: Vec::new(),
            endures: None,
        }
    }

    /// The health to report when the queried node has left, and the members have forgotten it.
    fn for_departed_node(name: &str) -> Self {
        Self {
            what: format!("{name} has left the cluster"),
            to_do: format!("Ask another node, and stop {name}"),
            ..Self::for_removed_node(name)
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            HealthState::Healthy => "Healthy",
            HealthState::Degraded => "Degraded",
            HealthState::Failing => "Failing",
        };
        write!(f, "{state}: {}. {}.", self.what, self.works)?;
        if self.to_do.is_empty() { Ok(()) } else { write!(f, " {}.", self.to_do) }
    }
}

struct MemberReport<'a> {
    member: &'a MemberDocument,
    report: Result<&'a NodeDocument, &'a str>,
}

#[derive(Clone, Copy)]
struct Wording<'a> {
    by_zone: bool,
    /// The ids of the members whose replacement or removal is staged.
    departing: &'a [String],
}

struct Assessment<'a> {
    members: Vec<MemberReport<'a>>,
    /// The members that were declared dead during a ring change, and stay in the ring until the next one.
    dead_owners: Vec<String>,
    /// Partitions that have too few copies in sync.
    degraded: Vec<DegradedPartition>,
    /// Whether partitions are moving. Reads then go to the old owners, which are not in the new ring.
    is_moving: bool,
    endures: Option<EnduresDocument>,
    availability: Option<&'a AvailabilityDocument>,
    wording: Wording<'a>,
}

impl Assessment<'_> {
    /// The cluster's state, and what still works.
    fn state(&self) -> (HealthState, String) {
        let Some(availability) = self.availability else { return self.estimate() };
        let (state, works) =
            availability.describe(self.has_space() || self.down().next().is_some());
        if state == HealthState::Healthy && self.is_healthy() {
            return (state, works);
        }
        let state = if state == HealthState::Healthy { HealthState::Degraded } else { state };
        if availability.unqueried.is_empty() || state == HealthState::Failing {
            return (state, works);
        }
        // This client may have reports that the queried node could not get.
        if let failing @ (HealthState::Failing, _) = self.estimate() {
            return failing;
        }
        let names = join_names(availability.unqueried.iter().cloned());
        (
            state,
            format!("{works}, as far as the queried node can tell: it gets no report from {names}"),
        )
    }

    fn is_healthy(&self) -> bool {
        self.down().next().is_none()
            && self.silent().next().is_none()
            && self.full().next().is_none()
            && self.damaged().next().is_none()
            && self.degraded.is_empty()
            && self.stuck_procedures().next().is_none()
            && self.broken_links().is_empty()
    }

    fn broken_links(&self) -> &[BrokenLinkDocument] {
        self.availability.map_or(&[], |availability| &availability.broken_links)
    }

    /// The problems that only a command ends, each with that command.
    fn stuck_procedures(&self) -> impl Iterator<Item = (String, String)> {
        let procedures = self.availability.into_iter().flat_map(AvailabilityDocument::problems);
        let dead = self.dead_owners.iter().map(|name| {
            let problem = format!("{name} was declared dead, but still owns partitions");
            let when = if self.is_moving { "Once the ring is settled, run" } else { "Run" };
            (problem, format!("{when} `stator cluster remove --dead {name}`, and commit the plan"))
        });
        procedures.map(|(problem, action)| (problem.to_owned(), action.to_owned())).chain(dead)
    }

    fn has_space(&self) -> bool {
        let with_space = self.members.iter().filter(|node| {
            !node.member.is_down() && !node.report.is_ok_and(|report| report.disk_reserved)
        });
        with_space.count() >= QUORUM.min(self.members.len())
    }

    /// Like [`Self::state`], for nodes that don't report their availability.
    fn estimate(&self) -> (HealthState, String) {
        let up = self.members.iter().filter(|node| !node.member.is_down()).count();
        let needed = QUORUM.min(self.members.len());
        let without_copy = self.endures.map_or(0, |endures| endures.data.partitions_short);
        if self.members.is_empty() {
            return (HealthState::Failing, "Nothing can be stored or read here".to_owned());
        }
        if up < needed {
            let works = format!("Reads and writes that require {needed} nodes (the default) fail");
            return (HealthState::Failing, works);
        }
        let has_space = self.has_space();
        let writes = if has_space { "Writes work" } else { "New values are refused" };
        if without_copy > 0 {
            let works = format!(
                "{writes}; objects in {without_copy} of {} partitions can't be read, because no \
                 reachable node has a complete copy",
                self.partitions()
            );
            return (HealthState::Failing, works);
        }
        // Every other live node can respond, as an owner or as a fallback.
        let unreadable = self.degraded.iter().filter(|partition| {
            let needed = QUORUM.min(partition.report.wanted as usize);
            up.saturating_sub(partition.unreadable) < needed
        });
        let unreadable = unreadable.count();
        if unreadable > 0 && !self.is_moving {
            let works = format!(
                "{writes}; reads that require {needed} nodes (the default) fail for objects in \
                 {unreadable} of {} partitions, until lost data has been refilled",
                self.partitions()
            );
            return (HealthState::Failing, works);
        }
        if !has_space {
            let works = "Reads and deletes work; new values are refused".to_owned();
            return (HealthState::Failing, works);
        }
        let state = if self.is_healthy() { HealthState::Healthy } else { HealthState::Degraded };
        // Fallbacks can't vote on strong keys.
        let without_majority = self.endures.map_or(0, |endures| endures.quorum.partitions_short);
        if without_majority > 0 && self.down().next().is_some() {
            let works = format!(
                "Reads and writes work, except for strong keys in {without_majority} of {} partitions, which \
                 need a majority of their owners",
                self.partitions()
            );
            return (state, works);
        }
        (state, "Reads and writes work".to_owned())
    }

    /// Returns the problems, worst first, and the recommended actions.
    fn diagnose(&self, state: HealthState) -> (String, String) {
        if self.members.is_empty() {
            let action = "To let this node join one, run `stator cluster plan` on a member and \
                         commit the plan";
            return ("this node is not a member of a cluster".to_owned(), action.to_owned());
        }
        let (mut problems, mut actions): (Vec<String>, Vec<String>) =
            self.stuck_procedures().unzip();
        let mut down: Vec<&MemberReport<'_>> = self.down().collect();
        for region in self.unreachable_regions() {
            problems.push(format!("region {} can't be reached", region.name));
            actions.push(format!(
                "Check the network to region {}; if it is lost for good, see `stator cluster {} --help`",
                region.name,
                if 2 * self.down().count() < self.members.len() { "remove" } else { "recover" }
            ));
            down.retain(|node| !region.contains(node.member));
        }
        if !down.is_empty() {
            problems.push(self.outage(&down));
            actions.extend(self.remedies(&down));
        }
        if !self.broken_links().is_empty() {
            problems.push(describe_links(self.broken_links()));
            actions.push("Check the network between their peer ports".to_owned());
        }
        let silent: Vec<String> = self.silent().collect();
        if self.wording.by_zone && silent.len() > MAX_NAMED_NODES {
            problems.push(format!("{} nodes can't be queried from here", silent.len()));
        } else if !silent.is_empty() {
            problems.push(format!("{} can't be queried from here", join_names(silent)));
        }
        let full: Vec<String> = self.full().collect();
        if !full.is_empty() {
            let names = join_names(full);
            problems.push(format!(
                "the disk of {names} is nearly full, so new values are refused there"
            ));
            actions.push(format!("Free disk space on {names}"));
        }
        let damaged: Vec<String> = self.damaged().collect();
        if !damaged.is_empty() {
            problems.push(format!("there are damaged objects on {}", join_names(damaged)));
            let advice =
                "If the objects are not healed within a minute, see \"Damaged data\" in the manual";
            actions.push(advice.to_owned());
        }
        // Missing copies are expected while a node is unreachable, so don't report them.
        let is_connected = self.down().next().is_none() && self.broken_links().is_empty();
        if !self.degraded.is_empty() && is_connected && self.stuck_procedures().next().is_none() {
            let (degraded, total) = (self.degraded.len(), self.partitions());
            problems.push(format!(
                "{degraded} of {total} partitions have fewer copies in sync than they should"
            ));
            // A refill also waits for another owner's damaged objects.
            let has_damage = self.damaged().next().is_some();
            let has_two_losses =
                |partition: &DegradedPartition| partition.unreadable > usize::from(!has_damage);
            if !self.is_moving && self.degraded.iter().any(has_two_losses) {
                let advice = "Stop no node. If no copy has caught up after a minute, several nodes have \
                            lost data at once, and `stator cluster replace` is needed: see \"A lost \
                            store\" in the manual";
                actions.push(advice.to_owned());
            } else if self.full().next().is_none() {
                // A full disk would take no copies.
                actions.push(CATCH_UP_ADVICE.to_owned());
            }
        }
        if state == HealthState::Healthy {
            problems.push(match self.members.len() {
                1 => "the only node is up and has the only copy of all data".to_owned(),
                nodes => format!("all {nodes} nodes are up, and all data is fully replicated"),
            });
        }
        if problems.is_empty()
            && self.availability.is_some_and(|availability| !availability.buckets.is_empty())
        {
            problems
                .push("some buckets ask for more replicas or regions than there are".to_owned());
            actions.push(
                "Lower their quorums or `region_confirms` with `stator bucket set`".to_owned(),
            );
        } else if problems.is_empty() {
            problems.push("some partitions have no complete copy".to_owned());
        }
        (problems.join("; "), actions.join(". "))
    }

    /// The names of the nodes that have quarantined objects.
    fn damaged(&self) -> impl Iterator<Item = String> {
        let nodes =
            self.members.iter().filter(|node| node.report.is_ok_and(|report| report.set_aside > 0));
        nodes.map(|node| node.member.name.clone())
    }

    /// The regions whose members are all down.
    fn unreachable_regions(&self) -> impl Iterator<Item = &RegionDocument> {
        self.availability.into_iter().flat_map(|availability| &availability.regions).filter(
            |region| {
                let mut members =
                    self.members.iter().filter(|node| region.contains(node.member)).peekable();
                members.peek().is_some() && members.all(|node| node.member.is_down())
            },
        )
    }

    /// Describes which nodes are down, and for how long.
    fn outage(&self, down: &[&MemberReport<'_>]) -> String {
        if !self.wording.by_zone || down.len() <= MAX_NAMED_NODES {
            return join_names(down.iter().map(|node| {
                let MemberDocument { name, phi, silent_ms, .. } = node.member;
                // Its heartbeats arrive, but they echo none of the queried node's.
                if *phi >= MemberDocument::SILENT_PHI && silent_ms.is_some_and(|ms| ms < 3_000) {
                    return format!("{name} sends messages, but receives none");
                }
                let downtime = silent_ms.map(format_millis);
                downtime.map_or_else(
                    || format!("{name} is down"),
                    |downtime| format!("{name} has been down for {downtime}"),
                )
            }));
        }
        let count = format!("{} of {} nodes", down.len(), self.members.len());
        let mut text = match down.iter().filter_map(|node| node.member.silent_ms).max() {
            Some(max_downtime) => {
                format!("{count} have been down for up to {}", format_millis(max_downtime))
            }
            None => format!("{count} are down"),
        };
        let groups = zones::by_zone(down.iter().map(|node| (&*node.member.zone, node)));
        if self.members.iter().any(|node| node.member.zone != down[0].member.zone) {
            let per_zone = groups.iter().map(|(zone, nodes)| {
                let amount = if self.is_entire_zone(zone, nodes.len()) {
                    "all of".to_owned()
                } else {
                    format!("{} in", nodes.len())
                };
                format!("{amount} zone {zone}")
            });
            text = format!("{text} ({})", per_zone.collect::<Vec<_>>().join(", "));
        }
        text
    }

    /// Recommends actions for the nodes that are down.
    fn remedies(&self, down: &[&MemberReport<'_>]) -> Vec<String> {
        // A node that responded to this client is still running, but is cut off from its peers.
        let (isolated, dead): (Vec<&MemberReport<'_>>, _) =
            down.iter().copied().partition(|node| node.report.is_ok());
        // Removing a member requires a majority of all members.
        let has_majority = 2 * dead.len() < self.members.len();
        let (departing, dead): (Vec<&MemberReport<'_>>, _) = dead
            .into_iter()
            .partition(|node| has_majority && self.wording.departing.contains(&node.member.id));
        let mut actions = Vec::new();
        if !departing.is_empty() {
            actions.push(format!(
                "A change that takes {} out of the ring is staged: review it with `stator cluster plan`, and \
                 commit it",
                self.names(&departing)
            ));
        }
        if !dead.is_empty() {
            let subcommand = if has_majority { "remove" } else { "recover" };
            actions.push(format!(
                "Start {} again on the same data; if that is lost for good, see `stator cluster {subcommand} --help`",
                self.names(&dead)
            ));
        }
        if !isolated.is_empty() {
            let names = self.names(&isolated);
            let names = names
                .strip_prefix("the ")
                .map_or_else(|| names.clone(), |rest| format!("The {rest}"));
            actions.push(format!(
                "{names} can be reached from here, so check the network between the nodes' peer ports"
            ));
        }
        actions
    }

    /// Lists the nodes by name. In a large cluster, a fully affected zone is named instead of its nodes.
    fn names(&self, nodes: &[&MemberReport<'_>]) -> String {
        let groups =
            zones::by_zone(nodes.iter().map(|node| (&*node.member.zone, &node.member.name)));
        join_names(groups.into_iter().flat_map(|(zone, names)| {
            if self.wording.by_zone
                && names.len() > MAX_NAMED_NODES
                && self.is_entire_zone(zone, names.len())
            {
                vec![format!("the nodes of zone {zone}")]
            } else {
                names.into_iter().cloned().collect()
            }
        }))
    }

    /// Whether `node_count` nodes make up the entire zone.
    fn is_entire_zone(&self, zone: &str, node_count: usize) -> bool {
        self.members.iter().filter(|node| node.member.zone == zone).count() == node_count
    }

    fn partitions(&self) -> u64 {
        let reports = self.members.iter().filter_map(|node| node.report.ok());
        reports.map(|report| report.ring_partitions).max().unwrap_or_default()
    }

    fn down(&self) -> impl Iterator<Item = &MemberReport<'_>> {
        self.members.iter().filter(|node| node.member.is_down())
    }

    /// Members that are up but could not be queried.
    fn silent(&self) -> impl Iterator<Item = String> {
        let silent =
            self.members.iter().filter(|node| !node.member.is_down() && node.report.is_err());
        silent.map(|node| node.member.name.clone())
    }

    fn full(&self) -> impl Iterator<Item = String> {
        let full =
            self.members.iter().filter(|s| s.report.is_ok_and(|report| report.disk_reserved));
        full.map(|node| node.member.name.clone())
    }
}

/// A partition that has too few copies in sync.
struct DegradedPartition {
    report: UnderReplicatedDocument,
    /// The number of live owners that can't serve reads because they lost data. A copy can be readable before
    /// it is in sync.
    unreadable: usize,
}

/// Merges the owners' reports of under-replicated partitions. The report that lists the most copies wins,
/// since a restarted node only knows about its own copy. However, each node is authoritative on whether its
/// own copy is readable.
fn under_replicated(members: &[MemberReport<'_>]) -> Vec<DegradedPartition> {
    let mut reports: BTreeMap<u32, Vec<(&MemberDocument, &UnderReplicatedDocument)>> =
        BTreeMap::new();
    for node in members {
        let partitions =
            node.report.ok().and_then(|partitions| partitions.under_replicated.as_ref());
        for report in partitions.into_iter().flatten() {
            reports.entry(report.partition).or_default().push((node.member, report));
        }
    }
    let partitions = reports.into_values().filter_map(|reports| {
        let omits_self = |(node, report): &&(&MemberDocument, &UnderReplicatedDocument)| {
            !report.in_sync.contains(&node.name)
        };
        let unreadable: Vec<&MemberDocument> =
            reports.iter().filter(omits_self).map(|(node, _)| *node).collect();
        // In a split, each side lists itself. Take the side of the queried node.
        let (_, best) =
            *reports.iter().max_by_key(|(node, report)| (!node.is_down(), report.in_sync.len()))?;
        let mut report = best.clone();
        report.in_sync.retain(|name| !unreadable.iter().any(|node| node.name == *name));
        let unreadable = unreadable.iter().filter(|node| !node.is_down()).count();
        Some(DegradedPartition { report, unreadable })
    });
    partitions.collect()
}

/// Lowers one node's estimate of the tolerable losses using the owners' more accurate reports.
fn adjust_tolerance(
    reported: EnduresDocument,
    members: &[MemberReport<'_>],
    degraded: &[UnderReplicatedDocument],
) -> EnduresDocument {
    if degraded.is_empty() {
        return reported;
    }
    let zones: BTreeMap<&str, &str> =
        members.iter().map(|node| (&*node.member.name, &*node.member.zone)).collect();
    let copies = || {
        degraded.iter().map(|partition| Copies {
            zones: partition
                .in_sync
                .iter()
                .filter_map(|node| zones.get(&**node).copied())
                .collect(),
            target: partition.wanted as usize,
        })
    };
    let queried = members.iter().find(|node| node.member.hints.is_some());
    let local_reports = queried.and_then(|node| node.report.ok()?.under_replicated.as_ref());
    let adjust = |reported: LossesDocument, needed: u8| {
        let computed = tolerance(copies(), needed);
        // The queried node may know less about its own partitions than their other owners do.
        let is_short = |report: &&UnderReplicatedDocument| {
            report.in_sync.len() < usize::from(needed).min(report.wanted as usize)
        };
        let local_short = local_reports.into_iter().flatten().filter(is_short).count() as u32;
        LossesDocument {
            nodes: reported.nodes.min(computed.nodes),
            zones: reported.zones.min(computed.zones),
            partitions_short: reported
                .partitions_short
                .saturating_sub(local_short)
                .max(computed.under_replicated),
        }
    };
    let replicas = degraded.iter().map(|partition| partition.wanted).max().unwrap_or(1);
    EnduresDocument {
        data: adjust(reported.data, 1),
        quorum: adjust(reported.quorum, (replicas / 2 + 1) as u8),
    }
}

/// Names each broken link once, although both ends report it.
fn describe_links(links: &[BrokenLinkDocument]) -> String {
    let mut links: Vec<&BrokenLinkDocument> = links.iter().collect();
    links.sort_by_key(|link| Reverse(link.peers.len()));
    let describe = |(index, link): (usize, &&BrokenLinkDocument)| {
        let is_named = |peer: &&String| {
            links[..index]
                .iter()
                .any(|other| other.node == **peer && other.peers.contains(&link.node))
        };
        let peers = join_names(link.peers.iter().filter(|peer| !is_named(peer)).cloned());
        (!peers.is_empty()).then(|| format!("{} has no contact with {peers}", link.node))
    };
    links.iter().enumerate().filter_map(describe).collect::<Vec<_>>().join("; ")
}

/// Sorts and deduplicates names, and joins them as in `n1, n2 and n3`.
fn join_names(names: impl IntoIterator<Item = String>) -> String {
    let mut names: Vec<String> = names.into_iter().collect();
    names.sort_by(|a, b| natural_order(a, b));
    names.dedup();
    let Some(last) = names.pop() else { return String::new() };
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}

fn format_millis(millis: u64) -> String {
    humantime::format_duration(Duration::from_secs(millis / 1000)).to_string()
}

#[cfg(test)]
mod tests;
