//! The members that may hold acknowledged writes which an owner lacks.

use serde::{Deserialize, Serialize};

use super::MemberDocument;
use crate::error::ClientError;
use crate::node::NodeDocument;
use crate::transport::{Call, Client};

/// The running members that have not finished their repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Repairs))]
#[non_exhaustive]
pub struct RepairsDocument {
    /// Those with hints for a running member, or with a replica that differs from a running member's.
    pub pending: Vec<String>,
    /// Those that could not be queried.
    pub unknown: Vec<String>,
    /// Whether all owners had lost a partition, and nobody has acknowledged that.
    #[serde(default)]
    pub has_lost_partitions: bool,
    /// When the whole cluster last went back to a copy of its data directories; missing if never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_rollback_unix_ms: Option<u64>,
}

impl RepairsDocument {
    /// Assesses the members from their own reports, which are in the same order.
    pub fn new<'a>(
        members: &[MemberDocument],
        reports: impl IntoIterator<Item = Option<&'a NodeDocument>>,
    ) -> Self {
        let down: Vec<_> =
            members.iter().filter(|member| member.is_down() || member.is_removed()).collect();
        let mut repairs = Self::default();
        for (member, report) in members.iter().zip(reports) {
            match report {
                _ if !member.is_up() && !member.is_leaving() => {}
                Some(node) if is_repaired(node, &down) => {}
                Some(_) => repairs.pending.push(member.name.clone()),
                None => repairs.unknown.push(member.name.clone()),
            }
        }
        repairs
    }
}

fn is_repaired(node: &NodeDocument, down: &[&MemberDocument]) -> bool {
    let has_hints = node.may_have_hints_for(|id| down.iter().all(|member| member.id != id));
    let is_behind = node
        .under_replicated
        .iter()
        .flatten()
        .any(|partition| partition.in_sync.len() + down.len() < partition.wanted as usize);
    !has_hints && !is_behind && node.silent_shards == 0
}

impl Client {
    /// Lets the node query the members for pending repairs. Any user may do that. Returns `None` if the node is
    /// too old.
    pub async fn repairs(&self) -> Result<Option<RepairsDocument>, ClientError> {
        #[derive(Deserialize)]
        struct Document {
            repairs: Option<RepairsDocument>,
        }
        match self.fetch_json(Call::get("/v1/members?repairs=true".to_owned())).await {
            Ok(Document { repairs }) => Ok(repairs),
            Err(ClientError::Problem(problem)) if matches!(problem.status, 400 | 404) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_repairs_of_running_members_are_pending() {
        let members = |n3| -> Vec<MemberDocument> {
            let member = |name, state| json!({ "name": name, "id": name, "state": state });
            from_value(json!([member("n1", "up"), member("n3", n3)])).expect("members")
        };
        let hints =
            json!({"name": "n1", "id": "n1", "hints": [{"for": "n3", "id": "n3", "objects": 1}]});
        let behind = json!({"name": "n1", "id": "n1", "under_replicated": [{"partition": 0, "in_sync": ["n1", "n2"], "wanted": 3}]});
        for node in [hints, behind].map(|node: Value| from_value(node).expect("a report")) {
            let repairs = |n3| RepairsDocument::new(&members(n3), [Some(&node), None]);
            assert_eq!([repairs("up").pending, repairs("up").unknown], [["n1"], ["n3"]]);
            assert_eq!(repairs("down"), RepairsDocument::default());
        }
    }
}
