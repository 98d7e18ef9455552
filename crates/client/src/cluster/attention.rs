//! Finds the nodes that need attention, so that a per-zone summary can still name them.

use std::collections::BTreeMap;

use super::MemberDocument;
use crate::human::natural_order;
use crate::node::NodeDocument;

/// A member and its own report, or the reason why it could not be queried.
type MemberReport<'a> = (&'a MemberDocument, Result<&'a NodeDocument, &'a str>);

/// Lists the problems, worst first, each with the names of the affected nodes in natural order.
pub fn needing_attention<'a>(
    nodes: impl IntoIterator<Item = MemberReport<'a>>,
) -> Vec<(&'static str, Vec<&'a str>)> {
    let mut by_problem: BTreeMap<(usize, &'static str), Vec<&str>> = BTreeMap::new();
    for (member, report) in nodes {
        for (rank, (problem, applies)) in checks(member, report).into_iter().enumerate() {
            if applies {
                by_problem.entry((rank, problem)).or_default().push(&member.name);
            }
        }
    }
    let sorted = by_problem.into_iter().map(|((_, problem), mut names)| {
        names.sort_by(|a, b| natural_order(a, b));
        (problem, names)
    });
    sorted.collect()
}

fn checks(
    member: &MemberDocument,
    report: Result<&NodeDocument, &str>,
) -> [(&'static str, bool); 9] {
    let reports = |check: fn(&NodeDocument) -> bool| report.is_ok_and(check);
    [
        ("down", member.is_down()),
        ("can't be queried", report.is_err() && !member.is_down() && !member.is_removed()),
        ("disk nearly full", reports(|node| node.disk_reserved)),
        ("shards don't answer", reports(|node| node.silent_shards > 0)),
        ("damaged objects", reports(|node| node.set_aside > 0)),
        ("being filled", reports(|node| node.not_counting > 0)),
        ("joining", member.is_joining()),
        ("leaving", member.is_leaving()),
        ("removed", member.is_removed()),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_only_nodes_with_problems() {
        let healthy = NodeDocument::default;
        let nodes = [
            ("n1", "up", Some(healthy())),
            ("n10", "down", None),
            ("n2", "down", Some(healthy())),
            ("n3", "joining", Some(healthy())),
            ("n4", "up", None),
            ("n5", "up", Some(NodeDocument { disk_reserved: true, set_aside: 1, ..healthy() })),
            ("n6", "up", Some(NodeDocument { not_counting: 1, silent_shards: 1, ..healthy() })),
            ("n7", "leaving", Some(healthy())),
            ("n8", "removed", None),
        ]
        .map(|(name, state, report)| {
            let member = json!({ "name": name, "id": name, "state": state });
            (serde_json::from_value::<MemberDocument>(member).expect("a member"), report)
        });
        let reports =
            nodes.iter().map(|(member, report)| (member, report.as_ref().ok_or("refused")));
        assert_eq!(
            needing_attention(reports),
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
