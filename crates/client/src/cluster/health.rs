//! A cluster's health in words, for the person on call: whether it is healthy, which nodes are down
//! and for how long, what still works, and what to do.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stator_core::ring::{Copies, tolerance};

use super::{ClusterDocument, EnduresDocument, LossesDocument, MemberDocument};
use crate::human::natural_order;
use crate::node::{NodeDocument, UnderReplicatedDocument};
use crate::zones;

/// How many replicas must answer a request by default.
const QUORUM: usize = 2;
/// In a large cluster, more nodes than this with one problem are counted instead of named.
const MAX_NAMED: usize = 2;

/// A cluster's health. Its `Display` is one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// The health in one word.
    pub state: HealthState,
    /// The problems, or that there are none.
    pub what: String,
    /// What still works.
    pub works: String,
    /// What to do; empty if there is nothing to do.
    pub to_do: String,
    /// Partitions that have fewer copies in sync than they should, as their owners report.
    pub under_replicated: Vec<UnderReplicatedDocument>,
    /// The losses that the cluster can still survive; none if unknown.
    pub endures: Option<EnduresDocument>,
}

/// A cluster's health in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthState {
    /// Every node is up and has all its data.
    Healthy,
    /// Something is missing, but requests are answered.
    Degraded,
    /// Requests fail.
    Failing,
}

impl Health {
    /// Judges a cluster as one node sees it. `said` has each member's own report, in the order of the
    /// cluster's members, or the reason why that member could not be queried.
    pub fn of<'a>(
        cluster: &ClusterDocument,
        said: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
    ) -> Self {
        Self::judge(cluster, said, Wording::default())
    }

    /// Like [`Health::of`], worded for people: outages of a large cluster are summarised by zone. `departing` has the ids
    /// of the members whose replacement or removal is staged.
    pub fn summary<'a>(
        cluster: &ClusterDocument,
        said: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
        departing: &[String],
    ) -> Self {
        Self::judge(
            cluster,
            said,
            Wording { by_zone: zones::is_large(cluster.members.len()), departing },
        )
    }

    fn judge<'a>(
        cluster: &ClusterDocument,
        said: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>,
        wording: Wording<'_>,
    ) -> Self {
        let mut members: Vec<Seen<'_>> =
            cluster.members.iter().zip(said).map(|(member, said)| Seen { member, said }).collect();
        let queried = members.iter().find(|seen| seen.member.hints.is_some());
        if let Some(removed) = queried.filter(|seen| seen.said.is_ok_and(|said| said.removed)) {
            return Self::of_removed(&removed.member.name);
        }
        members.retain(|seen| !matches!(&*seen.member.state, "joining" | "removed"));
        let lacking = under_replicated(&members);
        let under_replicated: Vec<_> = lacking.iter().map(|it| it.reported.clone()).collect();
        let endures = cluster.endures.map(|seen| lessened(seen, &members, &under_replicated));
        let is_moving = cluster.transition.is_some();
        let found = Found { members, lacking, is_moving, endures, wording };
        let (state, works) = found.works();
        let (what, to_do) = found.matters(state);
        Self { state, what, works, to_do, under_replicated, endures }
    }

    /// The queried node was removed. What it knows of the cluster is out of date.
    fn of_removed(name: &str) -> Self {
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

struct Seen<'a> {
    member: &'a MemberDocument,
    said: Result<&'a NodeDocument, &'a str>,
}

#[derive(Clone, Copy, Default)]
struct Wording<'a> {
    by_zone: bool,
    /// The ids of the members whose replacement or removal is staged.
    departing: &'a [String],
}

struct Found<'a> {
    members: Vec<Seen<'a>>,
    /// Partitions that have too few copies in sync.
    lacking: Vec<Lacking>,
    /// Whether partitions move. Reads then go to the old owners, which the new ring doesn't show.
    is_moving: bool,
    endures: Option<EnduresDocument>,
    wording: Wording<'a>,
}

impl Found<'_> {
    /// The cluster's state, and what still works.
    fn works(&self) -> (HealthState, String) {
        let up = self.members.iter().filter(|seen| seen.member.state != "down").count();
        let needed = QUORUM.min(self.members.len());
        let without_copy = self.endures.map_or(0, |endures| endures.data.partitions_short);
        if self.members.is_empty() {
            return (HealthState::Failing, "Nothing can be stored or read here".to_owned());
        }
        if up < needed {
            let works = format!("Reads and writes that require {needed} nodes (the default) fail");
            return (HealthState::Failing, works);
        }
        let with_room = self.members.iter().filter(|seen| {
            seen.member.state != "down" && !seen.said.is_ok_and(|said| said.disk_reserved)
        });
        let has_room = with_room.count() >= needed;
        let writes = if has_room { "Writes work" } else { "New values are refused" };
        if without_copy > 0 {
            let works = format!(
                "{writes}; objects in {without_copy} of {} partitions can't be read, because no \
                 reachable node has a complete copy",
                self.partitions()
            );
            return (HealthState::Failing, works);
        }
        // Every other node that is up answers, as an owner or as a fallback.
        let unreadable = self.lacking.iter().filter(|lacking| {
            let needed = QUORUM.min(lacking.reported.wanted as usize);
            up.saturating_sub(lacking.unreadable) < needed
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
        if !has_room {
            let works = "Reads and deletes work; new values are refused".to_owned();
            return (HealthState::Failing, works);
        }
        let is_whole = self.down().next().is_none()
            && self.silent().next().is_none()
            && self.full().next().is_none()
            && self.lacking.is_empty();
        let state = if is_whole { HealthState::Healthy } else { HealthState::Degraded };
        // No fallback votes for an owner of a strong key.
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

    /// The problems, worst first, and what to do about them.
    fn matters(&self, state: HealthState) -> (String, String) {
        if self.members.is_empty() {
            let to_do = "To let this node join one, run `stator cluster plan` on a member and \
                         commit the plan";
            return ("this node is not a member of a cluster".to_owned(), to_do.to_owned());
        }
        let mut what = Vec::new();
        let mut to_do = Vec::new();
        let down: Vec<&Seen<'_>> = self.down().collect();
        if !down.is_empty() {
            what.push(self.outage(&down));
            to_do.extend(self.remedies(&down));
        }
        let silent: Vec<String> = self.silent().collect();
        if self.wording.by_zone && silent.len() > MAX_NAMED {
            what.push(format!("{} nodes can't be queried from here", silent.len()));
        } else if !silent.is_empty() {
            what.push(format!("{} can't be queried from here", listed(silent)));
        }
        let full: Vec<String> = self.full().collect();
        if !full.is_empty() {
            let names = listed(full);
            what.push(format!(
                "the disk of {names} is nearly full, so new values are refused there"
            ));
            to_do.push(format!("Free disk space on {names}"));
        }
        // While a node is down, missing copies are no news.
        if !self.lacking.is_empty() && down.is_empty() {
            let (lacking, all) = (self.lacking.len(), self.partitions());
            what.push(format!(
                "{lacking} of {all} partitions have fewer copies in sync than they should"
            ));
            let wait = "They catch up automatically; until then, check with `stator cluster \
                        safe-to-stop` before you stop a node";
            to_do.push(wait.to_owned());
            if !self.is_moving && self.lacking.iter().any(|lacking| lacking.unreadable > 1) {
                let lost = "If that has not begun after a minute, several nodes have lost their data \
                            at once: see \"A lost store\" in the manual";
                to_do.push(lost.to_owned());
            }
        }
        if state == HealthState::Healthy {
            what.push(match self.members.len() {
                1 => "the only node is up and has the only copy of all data".to_owned(),
                nodes => format!("all {nodes} nodes are up, and everything has all its copies"),
            });
        }
        if what.is_empty() {
            what.push("some partitions have no complete copy".to_owned());
        }
        (what.join("; "), to_do.join(". "))
    }

    /// Which nodes are down, and for how long.
    fn outage(&self, down: &[&Seen<'_>]) -> String {
        if !self.wording.by_zone || down.len() <= MAX_NAMED {
            return listed(down.iter().map(|seen| {
                let since = seen.member.silent_ms.map(lasted);
                let name = &seen.member.name;
                since.map_or_else(
                    || format!("{name} is down"),
                    |since| format!("{name} has been down for {since}"),
                )
            }));
        }
        let count = format!("{} of {} nodes", down.len(), self.members.len());
        let mut text = match down.iter().filter_map(|seen| seen.member.silent_ms).max() {
            Some(longest) => format!("{count} have been down for up to {}", lasted(longest)),
            None => format!("{count} are down"),
        };
        let groups = zones::by_zone(down.iter().map(|seen| (&*seen.member.zone, seen)));
        if self.members.iter().any(|seen| seen.member.zone != down[0].member.zone) {
            let each = groups.iter().map(|(zone, nodes)| {
                let amount = if self.is_whole(zone, nodes.len()) {
                    "all of".to_owned()
                } else {
                    format!("{} in", nodes.len())
                };
                format!("{amount} zone {zone}")
            });
            text = format!("{text} ({})", each.collect::<Vec<_>>().join(", "));
        }
        text
    }

    /// What to do about nodes that are down.
    fn remedies(&self, down: &[&Seen<'_>]) -> Vec<String> {
        // A node that answers this client is running: only its peers can't reach it.
        let (cut_off, dead): (Vec<&Seen<'_>>, _) =
            down.iter().copied().partition(|seen| seen.said.is_ok());
        // Members are removed by a majority of all.
        let has_majority = 2 * dead.len() < self.members.len();
        let (departing, dead): (Vec<&Seen<'_>>, _) = dead
            .into_iter()
            .partition(|seen| has_majority && self.wording.departing.contains(&seen.member.id));
        let mut to_do = Vec::new();
        if !departing.is_empty() {
            to_do.push(format!(
                "A change that takes {} out of the ring is staged: review it with `stator cluster plan`, and \
                 commit it",
                self.names(&departing)
            ));
        }
        if !dead.is_empty() {
            let way = if has_majority { "remove" } else { "recover" };
            to_do.push(format!(
                "Start {} again on the same data; if that is lost for good, see `stator cluster {way} --help`",
                self.names(&dead)
            ));
        }
        if !cut_off.is_empty() {
            let names = self.names(&cut_off);
            let names = names
                .strip_prefix("the ")
                .map_or_else(|| names.clone(), |rest| format!("The {rest}"));
            to_do.push(format!(
                "{names} can be reached from here, so check the network between the nodes' peer ports"
            ));
        }
        to_do
    }

    /// The names of nodes. In a large cluster, a zone stands for all of its nodes.
    fn names(&self, nodes: &[&Seen<'_>]) -> String {
        let groups =
            zones::by_zone(nodes.iter().map(|seen| (&*seen.member.zone, &seen.member.name)));
        listed(groups.into_iter().flat_map(|(zone, names)| {
            if self.wording.by_zone && names.len() > MAX_NAMED && self.is_whole(zone, names.len()) {
                vec![format!("the nodes of zone {zone}")]
            } else {
                names.into_iter().cloned().collect()
            }
        }))
    }

    /// Whether a zone has no more than this many nodes.
    fn is_whole(&self, zone: &str, nodes: usize) -> bool {
        self.members.iter().filter(|seen| seen.member.zone == zone).count() == nodes
    }

    fn partitions(&self) -> u64 {
        let said = self.members.iter().filter_map(|seen| seen.said.ok());
        said.map(|said| said.ring_partitions).max().unwrap_or_default()
    }

    fn down(&self) -> impl Iterator<Item = &Seen<'_>> {
        self.members.iter().filter(|seen| seen.member.state == "down")
    }

    /// Members that are up but could not be queried.
    fn silent(&self) -> impl Iterator<Item = String> {
        let silent = self.members.iter().filter(|s| s.member.state != "down" && s.said.is_err());
        silent.map(|seen| seen.member.name.clone())
    }

    fn full(&self) -> impl Iterator<Item = String> {
        let full = self.members.iter().filter(|s| s.said.is_ok_and(|said| said.disk_reserved));
        full.map(|seen| seen.member.name.clone())
    }
}

/// A partition that has too few copies in sync.
struct Lacking {
    reported: UnderReplicatedDocument,
    /// How many owners are up but don't answer reads of it, because they lost data. A copy may be readable
    /// and not be in sync yet.
    unreadable: usize,
}

/// The owners' reports of partitions that lack copies. If owners disagree, the one that knows of most
/// copies is right, since a node that has just come back knows only of its own. But each node knows best
/// whether its own copy is readable.
fn under_replicated(members: &[Seen<'_>]) -> Vec<Lacking> {
    let mut reports: BTreeMap<u32, Vec<(&MemberDocument, &UnderReplicatedDocument)>> =
        BTreeMap::new();
    for seen in members {
        let said = seen.said.ok().and_then(|said| said.under_replicated.as_ref());
        for reported in said.into_iter().flatten() {
            reports.entry(reported.partition).or_default().push((seen.member, reported));
        }
    }
    let judged = reports.into_values().filter_map(|reports| {
        let lacks_itself = |(node, report): &&(&MemberDocument, &UnderReplicatedDocument)| {
            !report.in_sync.contains(&node.name)
        };
        let unreadable: Vec<&MemberDocument> =
            reports.iter().filter(lacks_itself).map(|(node, _)| *node).collect();
        let longest =
            reports.iter().map(|(_, report)| *report).max_by_key(|it| it.in_sync.len())?;
        let mut reported = longest.clone();
        reported.in_sync.retain(|name| !unreadable.iter().any(|node| node.name == *name));
        let unreadable = unreadable.iter().filter(|node| node.state != "down").count();
        Some(Lacking { reported, unreadable })
    });
    judged.collect()
}

/// The tolerable losses as one node reports them, lowered by what the partitions' owners know better.
fn lessened(
    seen: EnduresDocument,
    members: &[Seen<'_>],
    lacking: &[UnderReplicatedDocument],
) -> EnduresDocument {
    if lacking.is_empty() {
        return seen;
    }
    let zones: BTreeMap<&str, &str> =
        members.iter().map(|seen| (&*seen.member.name, &*seen.member.zone)).collect();
    let copies = || {
        lacking.iter().map(|lacking| Copies {
            zones: lacking.in_sync.iter().filter_map(|node| zones.get(&**node).copied()).collect(),
            target: lacking.wanted as usize,
        })
    };
    let queried = members.iter().find(|seen| seen.member.hints.is_some());
    let own = queried.and_then(|seen| seen.said.ok()?.under_replicated.as_ref());
    let less = |seen: LossesDocument, needed: u8| {
        let found = tolerance(copies(), needed);
        // Of its own partitions, the queried node may know less than the other owners.
        let is_short = |own: &&UnderReplicatedDocument| {
            own.in_sync.len() < usize::from(needed).min(own.wanted as usize)
        };
        let own_short = own.into_iter().flatten().filter(is_short).count() as u32;
        LossesDocument {
            nodes: seen.nodes.min(found.nodes),
            zones: seen.zones.min(found.zones),
            partitions_short: seen
                .partitions_short
                .saturating_sub(own_short)
                .max(found.under_replicated),
        }
    };
    let wanted = lacking.iter().map(|lacking| lacking.wanted).max().unwrap_or(1);
    EnduresDocument { data: less(seen.data, 1), quorum: less(seen.quorum, (wanted / 2 + 1) as u8) }
}

/// `n1`, `n1 and n2`, `n1, n2 and n3`, without duplicates.
fn listed(names: impl IntoIterator<Item = String>) -> String {
    let mut names: Vec<String> = names.into_iter().collect();
    names.sort_by(|one, other| natural_order(one, other));
    names.dedup();
    let Some(last) = names.pop() else { return String::new() };
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}

fn lasted(millis: u64) -> String {
    humantime::format_duration(Duration::from_secs(millis / 1000)).to_string()
}

#[cfg(test)]
mod tests;
