//! Cluster metrics as seen by this node: members, fault tolerance and ring changes.

use std::collections::BTreeMap;
use std::fmt;

use stator_core::membership::admin::{ChangeStatus, ClusterStatus, MemberState};
use stator_status::fault_tolerance::FaultTolerance;
use stator_status::member_state::state_name;

use super::page::{MetricsPage, flag, label, seconds};
use super::replicas::name_of;
use super::snapshot::MetricsSnapshot;

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    members(snapshot, page)?;
    peers(snapshot, page)?;
    fault_tolerance(snapshot, page)?;
    change(snapshot, page)
}

const STATES: [MemberState; 5] = [
    MemberState::Up,
    MemberState::Down,
    MemberState::Joining,
    MemberState::Leaving,
    MemberState::Removed,
];

fn members(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let ring = snapshot.view.ring.as_ref();
    page.gauge(
        "stator_ready",
        "1 if the node is ready: it is a member and has reached enough others for a put and a get.",
        flag(snapshot.is_ready),
    )?;
    page.gauge(
        "stator_ring_version",
        "Version of the newest ring that this node knows; 0 if none.",
        ring.map_or(0.0, |ring| ring.version.0 as f64),
    )?;
    page.gauge(
        "stator_ring_share_ratio",
        "The fraction of all replicas that this node owns.",
        ring.map_or(0.0, |ring| ring.share(snapshot.me)),
    )?;
    let count = |cluster: &ClusterStatus, state| {
        cluster.members.iter().filter(|member| member.state == state).count() as f64
    };
    page.gauges(
        "stator_members",
        "Nodes of the cluster as seen by this node, by state.",
        snapshot.cluster.iter().flat_map(|cluster| {
            STATES.map(|state| (label("state", state_name(state)), count(cluster, state)))
        }),
    )?;
    other_regions(snapshot, page)
}

/// A region that is gone can't report that, so the others do.
fn other_regions(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let view = &snapshot.view;
    let members = snapshot.cluster.iter().flat_map(|cluster| &cluster.members);
    let mut up = BTreeMap::new();
    let mut down = BTreeMap::new();
    for member in members.filter(|member| view.is_in_other_region(member.id)) {
        let name = view.ring.as_ref().and_then(|ring| ring.region_name(ring.region_of(member.id)?));
        let Some(name) = name else { continue };
        let is_down = member.state == MemberState::Down;
        *up.entry(name).or_default() += flag(!is_down);
        *down.entry(name).or_default() += flag(is_down);
    }
    let by_region = |counts: BTreeMap<&str, f64>| {
        let series =
            counts.into_iter().map(|(name, count)| (label("region", name.to_owned()), count));
        series.collect::<Vec<_>>()
    };
    page.gauges(
        "stator_region_members_up",
        "Members of another region that this node can reach.",
        by_region(up),
    )?;
    page.gauges(
        "stator_region_members_down",
        "Members of another region that this node considers down.",
        by_region(down),
    )
}

fn peers(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let members = snapshot.cluster.iter().flat_map(|cluster| &cluster.members);
    let others: Vec<_> = members.filter(|member| member.id != snapshot.me).collect();
    let per_peer = || others.iter().map(|member| (label("peer", member.name.clone()), *member));
    page.gauges(
        "stator_peer_up",
        "1 if this node considers the peer up.",
        per_peer().map(|(labels, member)| (labels, flag(member.state == MemberState::Up))),
    )?;
    page.gauges(
        "stator_peer_phi",
        "Suspicion by the phi-accrual detector, the worse of both directions; a peer at 8 or more \
         is considered down.",
        per_peer().map(|(labels, member)| (labels, finite(member.phi))),
    )?;
    page.gauges(
        "stator_peer_silence_seconds",
        "Time since the peer was last heard from; missing if it never was.",
        per_peer().filter_map(|(labels, member)| Some((labels, seconds(member.silent_for?)))),
    )?;
    let stats = &snapshot.stats;
    page.counter("stator_peers_down", "Times that a peer was considered down.", stats.peers_down)?;
    page.counter("stator_peers_back", "Times that a peer came back up.", stats.peers_up)?;
    page.counter(
        "stator_peer_suspicions",
        "Times that a request timed out waiting for a peer, which is then avoided for a while.",
        stats.suspicions,
    )?;
    page.gauge(
        "stator_peer_links",
        "Links of this node's shards to peers: shards times other members, if all are \
         connected. Links that were never used share a connection.",
        stats.queues.iter().map(|queues| queues.links).sum::<u64>() as f64,
    )?;
    page.counter(
        "stator_messages_not_sent",
        "Messages that could not be queued for a peer, because it was not connected or too slow.",
        stats.send_failures,
    )
}

fn fault_tolerance(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let shards = &snapshot.node_status.total;
    let summary =
        snapshot.view.ring.as_ref().map(|ring| FaultTolerance::new(ring, &snapshot.view, shards));
    let samples = |field: fn(&stator_core::ring::Tolerance) -> u32| {
        summary.iter().flat_map(move |summary| {
            [("data", &summary.data), ("quorum", &summary.quorum)]
                .map(|(keeps, tolerance)| (label("keeps", keeps), f64::from(field(tolerance))))
        })
    };
    page.gauges(
        "stator_tolerable_node_losses",
        "How many more nodes may be lost, whichever they are, while each partition keeps a copy in \
         sync (data) or a majority of its copies (quorum), as far as this node knows.",
        samples(|tolerance| tolerance.nodes),
    )?;
    page.gauges(
        "stator_tolerable_zone_losses",
        "How many more zones may be lost, by the same rules as nodes.",
        samples(|tolerance| tolerance.zones),
    )?;
    page.gauges(
        "stator_partitions_short",
        "Partitions of which no copy (data) or no majority of copies (quorum) is in sync and \
         reachable.",
        samples(|tolerance| tolerance.under_replicated),
    )?;
    page.gauge(
        "stator_partitions_under_replicated",
        "Partitions of this node that have fewer copies in sync than they should, because other \
         nodes are down, catching up or being filled.",
        summary.map_or(0.0, |summary| summary.under_replicated as f64),
    )
}

/// Writes metrics for the ring change in progress, including the nodes that are holding it up.
fn change(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let change = snapshot.cluster.as_ref().and_then(|cluster| cluster.change.as_ref());
    let value =
        |field: fn(&ChangeStatus) -> usize| change.map_or(0.0, |change| field(change) as f64);
    page.gauge(
        "stator_transition_partitions",
        "Partitions that change owners; 0 if no change of the ring is in progress.",
        value(|change| change.partitions),
    )?;
    page.gauge(
        "stator_transition_partitions_left",
        "Partitions that change owners and are not settled yet.",
        value(|change| change.partitions_left),
    )?;
    page.gauge(
        "stator_transition_replicas_left",
        "Replicas that their new owners still have to copy.",
        value(|change| change.replicas_left),
    )?;
    let awaited = change.iter().flat_map(|change| &change.waits_for);
    page.gauges(
        "stator_transition_waits_for",
        "1 for each node that the change waits for: it has partitions to copy, confirm or hand \
         over.",
        awaited.map(|&node| (label("peer", name_of(snapshot, node)), 1.0)),
    )
}

/// Replaces a non-finite phi with `f64::MAX`.
fn finite(phi: f64) -> f64 {
    if phi.is_finite() { phi } else { f64::MAX }
}
