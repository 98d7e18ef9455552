//! Waits until the owners have all acknowledged writes. The feed shows a write that lies in a hint, or that a
//! returning owner has missed, only after its repair.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_client::human::name_list;
use stator_client::{Client, ClientError, Detail, MemberDocument, NodeDocument};
use stator_tool::failure::Failure;
use stator_tool::survey::query_status;
use tokio::time::{Instant, sleep};

use crate::files;
use crate::progress::Progress;

const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const UNCHECKED: &str = "writes that still lie in hints may be missing";

/// Whether a node has neither hints for a running member, nor a replica that differs from a running member's.
fn is_repaired(node: &NodeDocument, down: &[&MemberDocument]) -> bool {
    let is_down = |id| down.iter().any(|member| member.id == id);
    let has_hints = node.counting_hints
        || node.hints.iter().any(|hints| hints.objects > 0 && !is_down(&*hints.id));
    let is_behind = node
        .under_replicated
        .iter()
        .flatten()
        .any(|partition| partition.in_sync.len() + down.len() < partition.wanted as usize);
    !has_hints && !is_behind && node.silent_shards == 0
}

/// Returns once each node has been seen without pending repairs.
pub(super) async fn wait(client: &Client, progress: &impl Progress) -> Result<(), Failure> {
    let (deadline, mut repaired, mut has_noted) =
        (Instant::now() + TIMEOUT, BTreeSet::new(), false);
    loop {
        let survey = match files::retry(|| query_status(client, Detail::Sums)).await {
            Err(ClientError::Problem(problem)) if problem.status == 403 => {
                progress
                    .warn(&format!("{UNCHECKED}: checking that requires the monitor permission"));
                return Ok(());
            }
            survey => survey?,
        };
        let down: Vec<_> = survey
            .cluster
            .members
            .iter()
            .filter(|member| member.is_down() || member.is_removed())
            .collect();
        repaired.extend(
            survey.responses().filter(|node| is_repaired(node, &down)).map(|node| node.id.clone()),
        );
        let pending: Vec<_> = survey
            .nodes
            .iter()
            .filter(|node| {
                (node.member.is_up() || node.member.is_leaving())
                    && !repaired.contains(&node.member.id)
            })
            .collect();
        let names = name_list(pending.iter().map(|node| &node.member.name));
        if pending.iter().all(|node| node.response.is_err()) {
            if !pending.is_empty() {
                progress.warn(&format!("{UNCHECKED}: {names} can't be queried from here"));
            }
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(format!(
                "the copy is not complete, since repairs are pending on {names}"
            ))
            .with_advice("wait for `stator verify`, and run the copy again"));
        }
        if !std::mem::replace(&mut has_noted, true) {
            progress.note(&format!("waiting for hints and repairs on {names}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_repairs_of_running_members_are_awaited() {
        let n3: MemberDocument =
            from_value(json!({"name": "n3", "id": "3", "state": "down"})).expect("a member");
        let hints = json!({"name": "n1", "id": "1", "hints": [{"for": "n3", "id": "3", "objects": 1, "bytes": 1}]});
        let behind = json!({"name": "n1", "id": "1", "under_replicated": [{"partition": 0, "in_sync": ["n1", "n2"], "wanted": 3}]});
        for node in [hints, behind].map(|node: Value| from_value(node).expect("a report")) {
            assert_eq!((is_repaired(&node, &[]), is_repaired(&node, &[&n3])), (false, true));
        }
    }
}
