//! The JSON representation of a plan: staged changes, replica moves and each member's share of the ring.

use serde::Serialize;
use stator_core::identity::NodeId;
use stator_core::membership::admin::PlanDigest;
use stator_core::ring::transfer::estimate;
use stator_core::ring::view::View;
use stator_core::ring::{Change, Move, Plan, StagedChange};

/// What a commit of the staged changes would do.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Plan))]
pub(in crate::http) struct Document {
    /// The version that a commit of this plan must name.
    version: u64,
    /// Identifies the staged changes. A commit that names it is refused if others are staged by then.
    digest: String,
    /// The staged changes in the plan.
    changes: Vec<Staged>,
    /// Replicas that would move.
    moves: Vec<Moved>,
    /// All nodes that are members before or after the change, with their shares of the ring.
    members: Vec<Share>,
    /// The number of partitions that get other replicas, or the same ones in another order.
    partitions: usize,
    /// The number of bytes that would move, estimated from this node's own replicas.
    bytes: u64,
    /// The approximate time that this takes.
    seconds: u64,
    /// What an operator should know before a commit. Warnings that begin with `DANGER` come first.
    warnings: Vec<String>,
}

/// A staged change.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StagedChange))]
pub(super) struct Staged {
    /// `join`, `leave`, `remove-dead`, `replace`, `weight`, `zone`, `replicas`, `rebalance` or `rename-region`.
    kind: &'static str,
    /// The name of the node that changes; empty if the change concerns the whole ring.
    node: String,
    /// Its id; empty if the change concerns the whole ring.
    id: String,
    /// `replicas`: the new number of replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<u8>,
    /// `join` and `zone`: the node's zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    /// `join`: the node's region, if it has named one. `rename-region`: the new name.
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    /// `join` and `weight`: the node's capacity relative to others.
    #[serde(skip_serializing_if = "Option::is_none")]
    weight: Option<u32>,
    /// `replace`: the node that takes over.
    #[serde(skip_serializing_if = "Option::is_none")]
    with: Option<String>,
    /// True if data is lost with the node, otherwise missing. A commit must then name the node in
    /// `give_up`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    give_up: bool,
}

/// A replica that would move.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Move))]
struct Moved {
    partition: u32,
    /// The node that gives it up; null if a replica is added.
    from: Option<String>,
    to: String,
}

/// The share of the ring that a node owns before and after.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Share {
    name: String,
    id: String,
    share_before: f64,
    share_after: f64,
}

/// Builds the response to `GET /v1/cluster/plan`. The transfer size and duration are estimated from this
/// node's replica size and background budget.
pub(super) fn document(
    plan: &Plan,
    view: &View,
    replica_bytes: u64,
    bytes_per_second: u64,
) -> Document {
    let duration =
        |old_ring| estimate::duration(&plan.moves, old_ring, replica_bytes, bytes_per_second);
    Document {
        version: plan.version().0,
        digest: PlanDigest::from_plan(plan).to_string(),
        changes: changes(plan, view),
        moves: plan
            .moves
            .iter()
            .map(|replica_move| move_document(plan, view, replica_move))
            .collect(),
        members: members(plan, view),
        partitions: moving_partitions(plan, view),
        bytes: plan.moves.len() as u64 * replica_bytes,
        seconds: view.ring.as_deref().map_or(0, |old_ring| duration(old_ring).as_secs()),
        warnings: plan
            .dangers
            .iter()
            .map(ToString::to_string)
            .chain(plan.warnings.clone())
            .collect(),
    }
}

/// Counts the partitions whose replicas or replica order change.
fn moving_partitions(plan: &Plan, view: &View) -> usize {
    let before = view.ring.as_deref().map_or(&[][..], |ring| &ring.table);
    before.iter().zip(&plan.ring.table).filter(|(old, new)| old != new).count()
}

/// The staged changes in the plan.
pub(super) fn changes(plan: &Plan, view: &View) -> Vec<Staged> {
    plan.changes.iter().map(|change| change_document(plan, view, change)).collect()
}

fn change_document(plan: &Plan, view: &View, change: &Change) -> Staged {
    let node = Some(change.node).filter(|_| !change.change.slot().is_for_whole_ring());
    let base = Staged {
        kind: "leave",
        node: node.map(|node| node_name(plan, view, node)).unwrap_or_default(),
        id: node.map(|node| node.to_string()).unwrap_or_default(),
        replicas: None,
        zone: None,
        region: None,
        weight: None,
        with: None,
        give_up: is_departure(&change.change) && plan.give_up.contains(&change.node),
    };
    match &change.change {
        StagedChange::Join { name, zone, region, weight } => Staged {
            kind: "join",
            node: name.clone(),
            zone: Some(zone.clone()),
            region: region.clone(),
            weight: Some(weight.get()),
            ..base
        },
        StagedChange::Leave => base,
        StagedChange::RemoveDead => Staged { kind: "remove-dead", ..base },
        StagedChange::ReplaceBy(other) => {
            Staged { kind: "replace", with: Some(node_name(plan, view, *other)), ..base }
        }
        StagedChange::Weight(weight) => {
            Staged { kind: "weight", weight: Some(weight.get()), ..base }
        }
        StagedChange::Zone(zone) => Staged { kind: "zone", zone: Some(zone.clone()), ..base },
        StagedChange::Replicas(replicas) => {
            Staged { kind: "replicas", replicas: Some(*replicas), ..base }
        }
        StagedChange::Rebalance(_) => Staged { kind: "rebalance", ..base },
        StagedChange::RenameRegion(name, _) => {
            Staged { kind: "rename-region", region: Some(name.clone()), ..base }
        }
    }
}

pub(in crate::http) const fn is_departure(change: &StagedChange) -> bool {
    matches!(change, StagedChange::Leave | StagedChange::RemoveDead | StagedChange::ReplaceBy(_))
}

fn move_document(plan: &Plan, view: &View, replica_move: &Move) -> Moved {
    Moved {
        partition: replica_move.partition.get(),
        from: replica_move.from.map(|from| node_name(plan, view, from)),
        to: node_name(plan, view, replica_move.to),
    }
}

/// Returns the ring shares of all nodes that are members before or after the change.
fn members(plan: &Plan, view: &View) -> Vec<Share> {
    let before = view.ring.as_deref();
    let leaving = before.into_iter().flat_map(|ring| ring.members.keys());
    let leaving = leaving.filter(|node| !plan.ring.members.contains_key(node));
    let shares = plan.ring.members.keys().chain(leaving).map(|&node| Share {
        name: node_name(plan, view, node),
        id: node.to_string(),
        share_before: before.map_or(0.0, |ring| ring.share(node)),
        share_after: plan.ring.share(node),
    });
    shares.collect()
}

/// Looks up a node's name in the planned ring, then in the current ring, falling back to its id.
fn node_name(plan: &Plan, view: &View, node: NodeId) -> String {
    let current = view.ring.as_deref().and_then(|ring| ring.members.get(&node));
    let member = plan.ring.members.get(&node).or(current);
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}
