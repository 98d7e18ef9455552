//! Finds the nodes that need attention, which a summary by zone must still name.

use std::collections::BTreeMap;

use super::MemberDocument;
use crate::human::natural_order;
use crate::node::NodeDocument;

/// A member and its own report, or the reason why it could not be queried.
type Reported<'a> = (&'a MemberDocument, Result<&'a NodeDocument, &'a str>);

/// Each problem that some node has, worst first, with the names of those nodes in natural order.
pub fn needing_attention<'a>(
    nodes: impl IntoIterator<Item = Reported<'a>>,
) -> Vec<(&'static str, Vec<&'a str>)> {
    let mut found: BTreeMap<(usize, &'static str), Vec<&str>> = BTreeMap::new();
    for node in nodes {
        for (rank, (problem, applies)) in checks(node).into_iter().enumerate() {
            if applies {
                found.entry((rank, problem)).or_default().push(&node.0.name);
            }
        }
    }
    let sorted = found.into_iter().map(|((_, problem), mut names)| {
        names.sort_by(|one, other| natural_order(one, other));
        (problem, names)
    });
    sorted.collect()
}

fn checks((member, report): Reported<'_>) -> [(&'static str, bool); 9] {
    let state = member.state.as_str();
    let reports = |check: fn(&NodeDocument) -> bool| report.is_ok_and(check);
    [
        ("down", state == "down"),
        ("can't be queried", report.is_err() && !matches!(state, "down" | "removed")),
        ("disk nearly full", reports(|node| node.disk_reserved)),
        ("shards don't answer", reports(|node| node.silent_shards > 0)),
        ("damaged objects", reports(|node| node.set_aside > 0)),
        ("being filled", reports(|node| node.not_counting > 0)),
        ("joining", state == "joining"),
        ("leaving", state == "leaving"),
        ("removed", state == "removed"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_node_with_a_problem_is_named_and_no_other() {
        let well = NodeDocument::default;
        let nodes = [
            ("n1", "up", Some(well())),
            ("n10", "down", None),
            ("n2", "down", Some(well())),
            ("n3", "joining", Some(well())),
            ("n4", "up", None),
            ("n5", "up", Some(NodeDocument { disk_reserved: true, set_aside: 1, ..well() })),
            ("n6", "up", Some(NodeDocument { not_counting: 1, silent_shards: 1, ..well() })),
            ("n7", "leaving", Some(well())),
            ("n8", "removed", None),
        ]
        .map(|(name, state, report)| {
            let member = json!({ "name": name, "id": name, "state": state });
            (serde_json::from_value::<MemberDocument>(member).expect("a member"), report)
        });
        let reported =
            nodes.iter().map(|(member, report)| (member, report.as_ref().ok_or("refused")));
        assert_eq!(
            needing_attention(reported),
            [
                ("down", vec!["n2", "n10"]),
                ("can't be queried", vec!["n4"]),
                ("disk nearly full", vec!["n5"]),
                ("shards don't answer", vec!["n6"]),
                ("damaged objects", vec!["n5"]),
                ("being filled", vec!["n6"]),
                ("joining", vec!["n3"]),
                ("leaving", vec!["n7"]),
                ("removed", vec!["n8"]),
            ]
        );
    }
}
