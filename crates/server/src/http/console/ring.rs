//! The ring page: partition ownership, and a comparison of one partition's replicas.

use std::ops::Range;

use futures_util::future::join_all;
use maud::{Markup, html};
use stator_client::PartitionDocument;
use stator_client::zones::{by_zone, is_large};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ClusterStatus, MemberState, MemberStatus};
use stator_core::ring::Ring;
use stator_core::ring::transfer::MoveLevel;
use stator_core::ring::view::View;
use stator_core::token::Partition;
use stator_status::member_state::state_name;

use super::content::Content;
use super::form::{self, Form};
use super::ring_diagram::RingDiagram;
use super::{capacity, format, plot, survey};
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;

pub(super) struct RingParams {
    partition: Option<u32>,
}

impl RingParams {
    pub(super) fn parse(form: &Form) -> Result<Self, Problem> {
        Ok(Self { partition: form.number("partition")? })
    }

    pub(super) fn query(&self) -> String {
        let number = self.partition.map(|number| number.to_string());
        form::query(&[("partition", number.as_deref())])
    }
}

pub(super) async fn content(api: &ApiState, params: &RingParams) -> Result<Content, Problem> {
    let cluster = survey::cluster(api).await?;
    let view = api.backend.view();
    let content = Content::new("Ring");
    let Some(ring) = view.ring.as_deref() else {
        return Ok(content.live("ring", no_ring(&cluster)));
    };
    let selected = params.partition.filter(|number| *number < ring.partitions.get());
    let selected = selected.map(Partition::new);
    let ring_diagram = RingDiagram { ring, cluster: &cluster, view: &view, selected };
    let content = content
        .live(
            "ring",
            html! {
                div class="ring" { (ring_diagram.draw()) (owners(ring, &cluster)) }
            },
        )
        .fixed(partition_picker(ring, params));
    Ok(match (selected, params.partition) {
        (Some(partition), _) => {
            content.live("partition", partition_panel(api, &view, ring, &cluster, partition).await)
        }
        (None, Some(number)) => content.fixed(html! {
            p class="notice" { "There is no partition " (number) " in this ring." }
        }),
        (None, None) => content,
    })
}

fn no_ring(cluster: &ClusterStatus) -> Markup {
    html! {
        p class="notice" {
            "This node does not know the ring yet. If it was started to join a cluster, commit its \
             join on a member: " code { "stator cluster plan" } ", or use that member’s Ring changes page."
        }
        @if !cluster.members.is_empty() {
            ul { @for member in &cluster.members { li { (member.name) " " (format::badge(state_name(member.state))) } } }
        }
    }
}

/// Renders the share of the ring owned by each node, or by each zone in a large cluster.
fn owners(ring: &Ring, cluster: &ClusterStatus) -> Markup {
    let members = &cluster.members;
    let is_by_zone = is_large(members.len());
    let rows: Vec<Vec<&MemberStatus>> = if is_by_zone {
        by_zone(members.iter().map(|member| (&*member.zone, member)))
            .into_iter()
            .map(|(_, nodes)| nodes)
            .collect()
    } else {
        members.iter().map(|member| vec![member]).collect()
    };
    let share = |row: &[&MemberStatus]| row.iter().map(|member| member.share).sum::<f64>();
    let replicas = |row: &[&MemberStatus], ranks: Range<usize>| {
        row.iter().map(|member| count_owned(ring, member.id, ranks.clone())).sum::<usize>()
    };
    let max_share = rows.iter().map(|row| share(row)).fold(f64::MIN_POSITIVE, f64::max);
    html! {
        div class="owners" {
            table {
                caption class="quiet" {
                    "The bands show the first, second and third replica, from the outside in. Nodes that are down are pale."
                }
                thead { tr {
                    th scope="col" { @if is_by_zone { "zone" } @else { "node" } } th scope="col" { "state" }
                    th scope="col" class="number" { "replicas" }
                    th scope="col" class="number" { "first" }
                    th scope="col" colspan="2" { "share" }
                } }
                tbody {
                    @for row in &rows {
                        @let (member, colour) = (row[0], format::colour(members, row[0].id));
                        tr {
                            @if is_by_zone {
                                th scope="row" { (capacity::zone_link(members, member)) }
                                td { (capacity::state_badges(row.iter().copied())) }
                            } @else {
                                th scope="row" {
                                    span class={ "swatch " (colour) } {}
                                    a href={ "/console/nodes#" (member.id) } { (member.name) }
                                    " " span class="quiet" { (member.zone) }
                                }
                                td { (format::badge(state_name(member.state))) }
                            }
                            td class="number" { (replicas(row, 0..usize::MAX)) }
                            td class="number" { (replicas(row, 0..1)) }
                            td class="number" { (format::percent(share(row))) }
                            td class="wide" { (plot::bar(share(row) / max_share, &colour)) }
                        }
                    }
                }
            }
        }
    }
}

/// Counts the partitions where `node`'s position in the preference list is within `ranks`.
fn count_owned(ring: &Ring, node: NodeId, ranks: Range<usize>) -> usize {
    let rank_in = |owners: &Vec<NodeId>| owners.iter().position(|owner| *owner == node);
    ring.table.iter().filter_map(rank_in).filter(|rank| ranks.contains(rank)).count()
}

/// Renders a form for selecting a partition with the keyboard.
fn partition_picker(ring: &Ring, params: &RingParams) -> Markup {
    let last = ring.partitions.get() - 1;
    html! {
        form class="line" action="/console/ring" method="get" {
            label for="choose" { "Partition" }
            input id="choose" name="partition" type="number" min="0" max=(last) required
                value=[params.partition];
            button { "Show" }
            @if let Some(number) = params.partition {
                a class="button" href={ "/console/ring?partition=" (number.checked_sub(1).unwrap_or(last)) } { "Before" }
                a class="button" href={ "/console/ring?partition=" (if number >= last { 0 } else { number + 1 }) } { "Next" }
            } @else {
                span class="quiet" { "or click the ring; to find the partition of a key, use the " a href="/console/key" { "Key" } " page." }
            }
        }
    }
}

async fn partition_panel(
    api: &ApiState,
    view: &View,
    ring: &Ring,
    cluster: &ClusterStatus,
    partition: Partition,
) -> Markup {
    let (first, last) = ring.partitions.range_of(partition);
    let level = view.transition.as_ref().filter(|_| view.is_moving(partition));
    let level = level.and_then(|transition| transition.level(partition));
    let owners: Vec<(NodeId, Option<&MemberStatus>)> = ring.table[partition.index()]
        .iter()
        .map(|node| (*node, cluster.members.iter().find(|member| member.id == *node)))
        .collect();
    let requests = owners.iter().map(async |(_, member)| match member {
        Some(member) => fetch_partition(api, member, partition).await,
        None => Err("the node is unknown".to_owned()),
    });
    let reports = join_all(requests).await;
    let fallbacks =
        ring.regions.iter().flat_map(|region| ring.fallbacks(region.id, partition, ring.replicas));
    let fallbacks: Vec<NodeId> = fallbacks.copied().collect();
    html! {
        section class="panel" {
            h2 { "Partition " (partition.get()) " " (agreement_badge(&reports)) }
            p class="quiet" {
                "tokens " code { (format::short_hex(&first.to_string())) "…" } " to " code { (format::short_hex(&last.to_string())) "…" }
            }
            @if let Some(level) = level { p class="notice" { "Moving: " (describe_move(level)) } }
            div class="scroll" { table {
                thead { tr {
                    th scope="col" { "" } th scope="col" { "node" } th scope="col" { "state" } th scope="col" { "Merkle root" }
                    th scope="col" class="number" { "bytes" } th scope="col" class="number" { "round" } th scope="col" { "readable" }
                } }
                tbody {
                    @for (index, ((node, member), report)) in owners.iter().zip(&reports).enumerate() {
                        tr {
                            th scope="row" { (index + 1) }
                            td class="name" {
                                span class={ "swatch " (format::colour(&cluster.members, *node)) } {}
                                @match member { Some(member) => (member.name), None => (node) }
                            }
                            td { (format::badge(state_name(member.map_or(MemberState::Down, |member| member.state)))) }
                            (replica_cells(report))
                        }
                    }
                }
            } }
            p {
                "Fallbacks, in order: "
                @if fallbacks.is_empty() { "none" }
                @for (index, node) in fallbacks.iter().enumerate() {
                    @if index > 0 { ", " }
                    @match cluster.members.iter().find(|member| member.id == *node) {
                        Some(member) => {
                            (member.name)
                            @if member.state == MemberState::Down { " (down)" }
                        },
                        None => (node),
                    }
                }
                "."
            }
        }
    }
}

fn replica_cells(report: &Result<PartitionDocument, String>) -> Markup {
    html! {
        @match report {
            Ok(replica) => {
                td {
                    @match &replica.root {
                        Some(root) => code { (format::short_hex(root)) },
                        None => span class="quiet" { "being built" },
                    }
                    @if replica.set_aside > 0 { " " span class="bad" { (replica.set_aside) " damaged" } }
                }
                td class="number" { (format::bytes(replica.bytes)) }
                td class="number" { (replica.round) }
                td { @if replica.counts { "yes" } @else { span class="bad" { "not until refilled" } } }
            },
            Err(reason) => td class="quiet" colspan="4" { (reason) },
        }
    }
}

/// Renders a badge that shows whether the replicas that responded have the same Merkle root.
fn agreement_badge(reports: &[Result<PartitionDocument, String>]) -> Markup {
    let roots: Vec<_> =
        reports.iter().filter_map(|report| report.as_ref().ok()?.root.as_ref()).collect();
    let all_equal = roots.windows(2).all(|pair| pair[0] == pair[1]);
    html! {
        @if !all_equal { span class="badge down" { "replicas differ" } }
        @else if roots.len() == reports.len() { span class="badge up" { "replicas agree" } }
        @else { span class="badge joining" { (roots.len()) " of " (reports.len()) " answered" @if roots.len() > 1 { ", and they agree" } } }
    }
}

async fn fetch_partition(
    api: &ApiState,
    member: &MemberStatus,
    partition: Partition,
) -> Result<PartitionDocument, String> {
    let report = survey::partitions(api, member).await?;
    let mut matching =
        report.partitions.into_iter().filter(|entry| entry.partition == partition.get());
    matching.next().ok_or_else(|| "it has no copy of the partition".to_owned())
}

const fn describe_move(level: MoveLevel) -> &'static str {
    match level {
        MoveLevel::Old => "reads and writes still use the old ring.",
        MoveLevel::Both => "writes go to old and new owners, reads to the old ones.",
        MoveLevel::ReadNew => "writes go to old and new owners, reads to the new ones.",
        MoveLevel::New => {
            "reads and writes go to the new owners; the old ones hand over what is left."
        }
    }
}
