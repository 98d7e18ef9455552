//! The table of disk space and load: a row for each node or, in a large cluster, for each zone.

use maud::{Markup, html};
use stator_client::DiskDocument;
use stator_client::zones::{by_zone, is_large};
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_status::member_state::state_name;

use super::steps::{self, LastMinute};
use super::{form, format, plot};
use crate::http::console_state::{Survey, SurveyEntry};

/// Disk usage of the nodes that responded.
pub(super) struct Disks<'a> {
    /// The total size of their stores; `None` if no node responded.
    pub(super) used: Option<u64>,
    /// The total free space; `None` if no node reports disk statistics.
    pub(super) free: Option<u64>,
    /// The node with the fullest file system, and its utilisation as a fraction.
    pub(super) fullest: Option<(&'a SurveyEntry, f64)>,
}

impl<'a> Disks<'a> {
    pub(super) fn from_nodes(nodes: &[&'a SurveyEntry]) -> Self {
        let reports = || nodes.iter().filter_map(|&node| Some((node, node.report.as_ref().ok()?)));
        let disks = || reports().filter_map(|(node, report)| Some((node, report.status.disk?)));
        let usage =
            |disk: DiskDocument| 1.0 - disk.free_bytes as f64 / disk.size_bytes.max(1) as f64;
        Self {
            used: reports()
                .map(|(_, report)| report.status.node.disk_bytes)
                .reduce(u64::saturating_add),
            free: disks().map(|(_, disk)| disk.free_bytes).reduce(u64::saturating_add),
            fullest: disks()
                .map(|(node, disk)| (node, usage(disk)))
                .min_by(|(_, a), (_, b)| b.total_cmp(a)),
        }
    }
}

/// Formats a size, or a dash if it is unknown.
pub(super) fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "–".to_owned(), format::bytes)
}

pub(super) fn table(survey: &Survey) -> Markup {
    let members: Vec<MemberStatus> = survey.nodes.iter().map(|node| node.member.clone()).collect();
    let is_by_zone = is_large(members.len());
    html! {
        div class="scroll" { table class="capacity" {
            thead { tr {
                th scope="col" { @if is_by_zone { "zone" } @else { "node" } } th scope="col" { "state" }
                th scope="col" class="number" { "used" } th scope="col" class="number" { "free" }
                th scope="col" class="fill" { @if is_by_zone { "fullest disk" } @else { "disk usage" } }
                th scope="col" class="number optional" { "requests/s" }
            } }
            tbody {
                @if is_by_zone {
                    @for (_, nodes) in by_zone(survey.nodes.iter().map(|node| (&*node.member.zone, node))) {
                        tr {
                            th scope="row" { (zone_link(&members, &nodes[0].member)) }
                            td { (state_badges(nodes.iter().map(|node| &node.member))) }
                            (stats_cells(&nodes))
                        }
                    }
                } @else {
                    @for node in &survey.nodes {
                        tr {
                            th scope="row" {
                                span class={ "swatch " (format::colour(&members, node.member.id)) } {}
                                a href={ "/console/nodes#" (node.member.id) } { (node.member.name) }
                            }
                            td { (format::badge(state_name(node.member.state))) }
                            (stats_cells(&[node]))
                        }
                    }
                }
            }
        } }
        @if is_by_zone { (problem_nodes(survey)) }
    }
}

/// Renders a member's zone as a link to the zone's nodes.
pub(super) fn zone_link(members: &[MemberStatus], member: &MemberStatus) -> Markup {
    html! {
        span class={ "swatch " (format::colour(members, member.id)) } {}
        a href={ "/console/nodes?" (form::query(&[("zone", Some(&member.zone))])) } { (member.zone) }
    }
}

/// Renders a badge with the node count for each state.
pub(super) fn state_badges<'a>(members: impl Iterator<Item = &'a MemberStatus> + Clone) -> Markup {
    use MemberState::{Down, Joining, Leaving, Removed, Up};
    html! {
        @for state in [Up, Down, Joining, Leaving, Removed] {
            @let (count, name) = (members.clone().filter(|member| member.state == state).count(), state_name(state));
            @if count > 0 { span class={ "badge " (name) } { (count) " " (name) } " " }
        }
    }
}

fn stats_cells(nodes: &[&SurveyEntry]) -> Markup {
    let (disks, minute) =
        (Disks::from_nodes(nodes), LastMinute::from_steps(&steps::aggregate(nodes)));
    html! {
        td class="number" { (size(disks.used)) }
        td class="number" { (size(disks.free)) }
        td class="fill" {
            @if let Some((node, usage)) = disks.fullest {
                (format!("{:.0}\u{a0}%", usage * 100.0))
                @if nodes.len() > 1 { " " span class="quiet" { (node.member.name) } }
                (plot::bar(usage, if node.is_low_on_disk() { "bad" } else { "first" }))
            } @else { "–" }
        }
        td class="number optional" {
            @if disks.used.is_some() { (minute.per_second(steps::requests(&minute.sum))) } @else { "–" }
        }
    }
}

/// Lists the nodes with problems, which a per-zone table would otherwise hide.
fn problem_nodes(survey: &Survey) -> Markup {
    html! {
        @for (problem, names) in survey.problems() {
            p class="attention" {
                strong { (problem) ":" }
                @for (index, name) in names.into_iter().enumerate() {
                    @if index > 0 { "," } " "
                    a href={ "/console/nodes?" (form::query(&[("node", Some(name))])) } { (name) }
                }
            }
        }
        p { a href="/console/nodes?all=yes" { "Show all " (survey.nodes.len()) " nodes" } }
    }
}
