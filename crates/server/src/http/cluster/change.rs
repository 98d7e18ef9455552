//! Parses the cluster changes that an operator wants to stage.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use stator_client::human::name_list;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, ClusterStatus, MemberState, MemberStatus};
use stator_core::ring::{MAX_REPLICAS, Region, StagedChange, WHOLE_RING, Weight};

use crate::http::problem::{Problem, kind};

/// The JSON fields allowed for each kind of change.
const KINDS: &[(&str, &[&str])] = &[
    ("join", &["node", "zone", "weight"]),
    ("leave", &["node"]),
    ("remove-dead", &["node", "give_up"]),
    ("remove", &["node", "give_up"]),
    ("replace", &["node", "with", "by"]),
    ("weight", &["node", "weight"]),
    ("zone", &["node", "zone"]),
    ("replicas", &["replicas"]),
    ("rebalance", &[]),
    ("rename-region", &["region"]),
];

/// Parses a single change, or a `changes` list, into staging requests.
pub(in crate::http) fn parse(
    document: &Map<String, Value>,
    cluster: &ClusterStatus,
) -> Result<Vec<AdminRequest>, Problem> {
    let Some(changes) = document.get("changes") else {
        return Ok(vec![parse_change(document, cluster)?]);
    };
    let changes = changes.as_array().filter(|changes| !changes.is_empty() && document.len() == 1);
    let Some(changes) = changes else {
        return Err(malformed("changes must be a list of at least one change, and stand alone"));
    };
    changes
        .iter()
        .map(|entry| match entry.as_object() {
            Some(entry) => parse_change(entry, cluster),
            None => Err(malformed("a change must be a JSON object")),
        })
        .collect()
}

fn parse_change(
    document: &Map<String, Value>,
    cluster: &ClusterStatus,
) -> Result<AdminRequest, Problem> {
    let kind = string_field(document, "kind")?;
    let Some((kind, params)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        let names: Vec<&str> = KINDS.iter().map(|(name, _)| *name).collect();
        let detail = format!("unknown kind of change {kind}; known kinds: {}", names.join(", "));
        return Err(malformed(&detail));
    };
    let unknown_field =
        document.keys().find(|name| *name != "kind" && !params.contains(&name.as_str()));
    if let Some(unknown_field) = unknown_field {
        return Err(malformed(&format!(
            "{unknown_field} is not allowed in a change of kind {kind}"
        )));
    }
    if !params.contains(&"node") {
        let version = cluster.ring.as_ref().map(|ring| ring.version).unwrap_or_default();
        let change = match *kind {
            "replicas" => StagedChange::Replicas(parse_replicas(document)?),
            "rename-region" => {
                StagedChange::RenameRegion(string_field(document, "region")?.to_owned(), version)
            }
            _ => StagedChange::Rebalance(version),
        };
        return Ok(AdminRequest::Stage { node: WHOLE_RING, change });
    }
    let name_or_id = string_field(document, "node")?;
    let prefer = if *kind == "join" { Prefer::Joining } else { Prefer::Members };
    let node = find_node(cluster, name_or_id, prefer)?;
    let change = match *kind {
        "join" => parse_join(document, node, cluster)?,
        "leave" => StagedChange::Leave,
        "replace" => {
            let field = if document.contains_key("by") { "by" } else { "with" };
            let replacement = find_node(cluster, string_field(document, field)?, Prefer::Joining)?;
            StagedChange::ReplaceBy(replacement.id)
        }
        "weight" => StagedChange::Weight(parse_weight(document)?),
        "zone" => StagedChange::Zone(string_field(document, "zone")?.to_owned()),
        _ if parse_give_up(document)?
            .iter()
            .any(|name| [name_or_id, &node.name].contains(&name.as_str())) =>
        {
            return Ok(AdminRequest::GiveUp(node.id));
        }
        _ => StagedChange::RemoveDead,
    };
    Ok(AdminRequest::Stage { node: node.id, change })
}

/// Parses `give_up`: the names or ids of the nodes whose data may be lost.
pub(super) fn parse_give_up(document: &Map<String, Value>) -> Result<BTreeSet<String>, Problem> {
    let Some(value) = document.get("give_up") else { return Ok(BTreeSet::new()) };
    let names = value.as_array().map(|names| names.iter().map(|name| name.as_str()));
    let names = names.and_then(|names| names.map(|name| name.map(str::to_owned)).collect());
    names.ok_or_else(|| {
        let detail = "give_up must be a list of node names, such as [\"n2\"]";
        Problem::new(kind::BODY_MALFORMED, detail)
    })
}

/// Parses a join. The zone and weight default to those that the node advertises.
fn parse_join(
    document: &Map<String, Value>,
    node: &MemberStatus,
    cluster: &ClusterStatus,
) -> Result<StagedChange, Problem> {
    let zone =
        if document.contains_key("zone") { string_field(document, "zone")? } else { &node.zone };
    let weight =
        if document.contains_key("weight") { parse_weight(document)? } else { node.weight };
    // Older members don't know the field, so it is left out while the cluster has only the default region.
    let uses_regions = cluster.ring.as_ref().is_some_and(|ring| ring.uses_regions());
    let region = Some(node.region.clone())
        .filter(|name| !name.is_empty() && (uses_regions || name != Region::DEFAULT_NAME));
    Ok(StagedChange::Join { name: node.name.clone(), zone: zone.to_owned(), region, weight })
}

fn string_field<'a>(document: &'a Map<String, Value>, name: &str) -> Result<&'a str, Problem> {
    let text = document.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    text.ok_or_else(|| malformed(&format!("the change requires {name}, as a string")))
}

fn parse_weight(document: &Map<String, Value>) -> Result<Weight, Problem> {
    let number = document.get("weight").and_then(Value::as_u64);
    let weight = number.and_then(|number| u32::try_from(number).ok()).and_then(Weight::new);
    weight.ok_or_else(|| {
        malformed(&format!("weight must be a whole number from 1 to {}", Weight::MAX))
    })
}

fn parse_replicas(document: &Map<String, Value>) -> Result<u8, Problem> {
    let number = document
        .get("replicas")
        .and_then(Value::as_u64)
        .and_then(|number| u8::try_from(number).ok());
    number.filter(|replicas| (1..=MAX_REPLICAS).contains(replicas)).ok_or_else(|| {
        malformed(&format!("replicas must be a whole number from 1 to {MAX_REPLICAS}"))
    })
}

/// Which node to pick if two share a name, as when a new node replaces an old one of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prefer {
    Members,
    Joining,
}

fn find_node<'a>(
    cluster: &'a ClusterStatus,
    name_or_id: &str,
    prefer: Prefer,
) -> Result<&'a MemberStatus, Problem> {
    let id = name_or_id.parse::<NodeId>().ok().filter(|_| name_or_id.len() == 16);
    let by_id = cluster.members.iter().find(|member| Some(member.id) == id);
    let mut by_name: Vec<_> =
        cluster.members.iter().filter(|member| member.name == name_or_id).collect();
    by_name.sort_by_key(|member| match (member.state, prefer) {
        (MemberState::Up | MemberState::Down, Prefer::Members)
        | (MemberState::Joining, Prefer::Joining) => 0,
        (MemberState::Removed, _) => 2,
        _ => 1,
    });
    by_id.or(by_name.first().copied()).ok_or_else(|| {
        let names = name_list(cluster.members.iter().map(|member| &member.name));
        let detail = format!("there is no node {name_or_id}; known nodes: {names}");
        Problem::new(kind::NODE_UNKNOWN, detail)
    })
}

fn malformed(detail: &str) -> Problem {
    Problem::new(kind::CHANGE_INVALID, detail)
}
