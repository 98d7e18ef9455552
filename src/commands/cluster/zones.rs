//! The `stator cluster status` summary for large clusters: one row per zone, followed by the nodes that need
//! attention.

use stator_client::zones::by_zone;
use stator_client::{MemberDocument, NodeDocument, needing_attention};
use stator_status::survey::SurveyEntry;

use crate::output;

pub(super) fn summary(nodes: &[SurveyEntry]) -> String {
    let mut table = output::table(["zone", "nodes", "up", "down", "share", "on disk", "hints"]);
    for (zone, nodes) in by_zone(nodes.iter().map(|node| (&*node.member.zone, node))) {
        table.add_row(row(zone, &nodes));
    }
    let mut lines = vec![table.trim_fmt(), String::new()];
    let reports =
        nodes.iter().map(|node| (&node.member, node.response.as_ref().map_err(String::as_str)));
    for (problem, names) in needing_attention(reports) {
        lines.push(format!("{problem}: {}", names.join(", ")));
    }
    lines.push(format!("--all lists each of the {} nodes", nodes.len()));
    lines.join("\n")
}

fn row(zone: &str, nodes: &[&SurveyEntry]) -> [String; 7] {
    let count = |is_in_state: fn(&MemberDocument) -> bool| {
        nodes.iter().filter(|node| is_in_state(&node.member)).count()
    };
    let total = |metric: fn(&NodeDocument) -> u64, render: fn(u64) -> String| {
        let values = nodes.iter().filter_map(|node| node.response.as_ref().ok()).map(metric);
        values.reduce(u64::saturating_add).map_or_else(|| "?".to_owned(), render)
    };
    [
        zone.to_owned(),
        nodes.len().to_string(),
        count(MemberDocument::is_up).to_string(),
        count(MemberDocument::is_down).to_string(),
        output::percent(nodes.iter().map(|node| node.member.share).sum()),
        total(|node| node.disk_bytes, output::size),
        total(|node| node.hints.iter().map(|hints| hints.objects).sum(), |hints| hints.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn summary_totals_zones_and_lists_problem_nodes() {
        let node = |number: usize| {
            let zone = ["c", "a", "b"][number % 3];
            let is_down = zone == "b" || number == 10;
            let member = json!({
                "name": format!("n{number}"), "id": number.to_string(), "zone": zone, "share": 1.0 / 15.0,
                "state": if is_down { "down" } else { "up" },
            });
            let report = NodeDocument {
                disk_bytes: 100,
                disk_reserved: number == 3,
                ..NodeDocument::default()
            };
            let response = if is_down { Err("refused".to_owned()) } else { Ok(report) };
            SurveyEntry { member: serde_json::from_value(member).expect("a member"), response }
        };
        let nodes: Vec<SurveyEntry> = (1..=15).map(node).collect();
        assert_eq!(
            summary(&nodes).lines().collect::<Vec<_>>(),
            [
                "ZONE  NODES  UP  DOWN  SHARE   ON DISK  HINTS",
                "a     5      4   1     33.3 %  400 B    0",
                "b     5      0   5     33.3 %  ?        ?",
                "c     5      5   0     33.3 %  500 B    0",
                "",
                "down: n2, n5, n8, n10, n11, n14",
                "disk nearly full: n3",
                "--all lists each of the 15 nodes",
            ]
        );
    }
}
