//! Parses changes of the cluster that an operator wants to stage.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use stator_client::human::name_list;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, ClusterStatus, MemberState, MemberStatus};
use stator_core::ring::{MAX_REPLICAS, StagedChange, WHOLE_RING, Weight};

use crate::http::problem::{Problem, kind};

/// The members that each kind of change may have.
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
];

/// The requests that stage a document's changes: the document itself, or those in its `changes`.
pub(in crate::http) fn read(
    document: &Map<String, Value>,
    known: &ClusterStatus,
) -> Result<Vec<AdminRequest>, Problem> {
    let Some(listed) = document.get("changes") else {
        return Ok(vec![change(document, known)?]);
    };
    let listed = listed.as_array().filter(|listed| !listed.is_empty() && document.len() == 1);
    let Some(listed) = listed else {
        return Err(malformed("changes must be a list of at least one change, and stand alone"));
    };
    listed
        .iter()
        .map(|one| match one.as_object() {
            Some(one) => change(one, known),
            None => Err(malformed("a change must be a JSON object")),
        })
        .collect()
}

fn change(document: &Map<String, Value>, known: &ClusterStatus) -> Result<AdminRequest, Problem> {
    let kind = text(document, "kind")?;
    let Some((kind, params)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        let names: Vec<&str> = KINDS.iter().map(|(name, _)| *name).collect();
        let detail = format!("unknown kind of change {kind}; known kinds: {}", names.join(", "));
        return Err(malformed(&detail));
    };
    let stranger = document.keys().find(|name| *name != "kind" && !params.contains(&name.as_str()));
    if let Some(stranger) = stranger {
        return Err(malformed(&format!("{stranger} is not allowed in a change of kind {kind}")));
    }
    if !params.contains(&"node") {
        let version = known.ring.as_ref().map(|ring| ring.version).unwrap_or_default();
        let change = match *kind {
            "replicas" => StagedChange::Replicas(replicas(document)?),
            _ => StagedChange::Rebalance(version),
        };
        return Ok(AdminRequest::Stage { node: WHOLE_RING, change });
    }
    let named = text(document, "node")?;
    let prefer = if *kind == "join" { Prefer::Joining } else { Prefer::Members };
    let node = find(known, named, prefer)?;
    let change = match *kind {
        "join" => join(document, node)?,
        "leave" => StagedChange::Leave,
        "replace" => {
            let word = if document.contains_key("by") { "by" } else { "with" };
            let other = find(known, text(document, word)?, Prefer::Joining)?;
            StagedChange::ReplaceBy(other.id)
        }
        "weight" => StagedChange::Weight(weight(document)?),
        "zone" => StagedChange::Zone(text(document, "zone")?.to_owned()),
        _ if gives_up(document)?
            .iter()
            .any(|name| [named, &node.name].contains(&name.as_str())) =>
        {
            return Ok(AdminRequest::GiveUp(node.id));
        }
        _ => StagedChange::RemoveDead,
    };
    Ok(AdminRequest::Stage { node: node.id, change })
}

/// The nodes, by name or id, whose data may be lost.
pub(super) fn gives_up(document: &Map<String, Value>) -> Result<BTreeSet<String>, Problem> {
    let Some(named) = document.get("give_up") else { return Ok(BTreeSet::new()) };
    let names = named.as_array().map(|names| names.iter().map(|name| name.as_str()));
    let names = names.and_then(|names| names.map(|name| name.map(str::to_owned)).collect());
    names.ok_or_else(|| {
        let detail = "give_up must be a list of node names, such as [\"n2\"]";
        Problem::new(kind::BODY_MALFORMED, detail)
    })
}

/// A join as the node itself would stage it, except for what the operator sets.
fn join(document: &Map<String, Value>, node: &MemberStatus) -> Result<StagedChange, Problem> {
    let zone = if document.contains_key("zone") { text(document, "zone")? } else { &node.zone };
    let weight = if document.contains_key("weight") { weight(document)? } else { node.weight };
    Ok(StagedChange::Join { name: node.name.clone(), zone: zone.to_owned(), weight })
}

fn text<'a>(document: &'a Map<String, Value>, name: &str) -> Result<&'a str, Problem> {
    let text = document.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    text.ok_or_else(|| malformed(&format!("the change requires {name}, as a string")))
}

fn weight(document: &Map<String, Value>) -> Result<Weight, Problem> {
    let number = document.get("weight").and_then(Value::as_u64);
    let weight = number.and_then(|number| u32::try_from(number).ok()).and_then(Weight::new);
    weight.ok_or_else(|| {
        malformed(&format!("weight must be a whole number from 1 to {}", Weight::MAX))
    })
}

fn replicas(document: &Map<String, Value>) -> Result<u8, Problem> {
    let number = document
        .get("replicas")
        .and_then(Value::as_u64)
        .and_then(|number| u8::try_from(number).ok());
    number.filter(|replicas| (1..=MAX_REPLICAS).contains(replicas)).ok_or_else(|| {
        malformed(&format!("replicas must be a whole number from 1 to {MAX_REPLICAS}"))
    })
}

/// Which node is meant if two have the same name. This happens when a new node is to replace an old
/// one of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prefer {
    Members,
    Joining,
}

fn find<'a>(
    known: &'a ClusterStatus,
    named: &str,
    prefer: Prefer,
) -> Result<&'a MemberStatus, Problem> {
    let id = named.parse::<NodeId>().ok().filter(|_| named.len() == 16);
    let by_id = known.members.iter().find(|member| Some(member.id) == id);
    let mut by_name: Vec<_> = known.members.iter().filter(|member| member.name == named).collect();
    by_name.sort_by_key(|member| match (member.state, prefer) {
        (MemberState::Up | MemberState::Down, Prefer::Members)
        | (MemberState::Joining, Prefer::Joining) => 0,
        (MemberState::Removed, _) => 2,
        _ => 1,
    });
    by_id.or(by_name.first().copied()).ok_or_else(|| {
        let names = name_list(known.members.iter().map(|member| &member.name));
        let detail = format!("there is no node {named}; known nodes: {names}");
        Problem::new(kind::NODE_UNKNOWN, detail)
    })
}

fn malformed(detail: &str) -> Problem {
    Problem::new(kind::CHANGE_INVALID, detail)
}
