//! Finds machine faults that need an operator's attention: a wrong or unmeasured clock, or a stalled or low disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use stator_client::{MemberDocument, NodeReport};
use stator_core::time::MAX_CLOCK_SKEW;
use stator_status::survey::Survey;

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub(super) enum MachineFault {
    WrongClock {
        node: String,
        offset_ms: i64,
    },
    DiskStalled {
        node: String,
    },
    LaggingClock {
        node: String,
        #[serde(skip)]
        is_down: bool,
    },
    MovePaused {
        node: String,
    },
    ChangeNeedsSpace {
        node: String,
    },
    Leftovers {
        node: String,
        summary: String,
    },
}

impl MachineFault {
    fn from_report(report: &NodeReport) -> impl Iterator<Item = Self> {
        let (node, offset_ms) = (|| report.node.name.clone(), report.clock_offset_ms);
        let is_wrong = Duration::from_millis(offset_ms.unsigned_abs()) > MAX_CLOCK_SKEW;
        let clock = is_wrong.then(|| Self::WrongClock { node: node(), offset_ms });
        report.disk_stalled.then(|| Self::DiskStalled { node: node() }).into_iter().chain(clock)
    }

    pub(super) fn advice(&self) -> String {
        match self {
            Self::WrongClock { node, offset_ms } => {
                let direction = if *offset_ms > 0 { "ahead of" } else { "behind" };
                let seconds = (offset_ms.unsigned_abs() + 500) / 1000;
                let amount = humantime::format_duration(Duration::from_secs(seconds));
                format!(
                    "The clock of {node} is {amount} {direction} the cluster's time, which {node} uses instead: check NTP"
                )
            }
            Self::LaggingClock { node, is_down: true } => {
                format!("Expired data is freed late while {node} is down")
            }
            Self::LaggingClock { node, .. } => format!(
                "Expired data is freed late, since the clock of {node} is slow or not yet measured: start or upgrade {node}, or check NTP"
            ),
            Self::MovePaused { node } => format!(
                "The move to {node} is paused, since its disk is nearly full: free some space, or run `stator cluster cancel`"
            ),
            Self::ChangeNeedsSpace { node } => format!(
                "The change waits for {node}, which needs space for the writes that it has missed: if there is no progress, free some, or move its data directory to a larger disk"
            ),
            Self::Leftovers { node, summary } => format!("The removed node {node} {summary}"),
            Self::DiskStalled { node } => {
                format!(
                    "The disk of {node} does not answer, so {node} is not ready: check the disk"
                )
            }
        }
    }
}

fn faults_in(reports: &[&NodeReport], members: &[MemberDocument]) -> Vec<MachineFault> {
    let member = |name: &String| members.iter().find(|member| member.name == *name);
    // A node can't measure a clock beyond a cut, and the status names the cut anyway.
    let is_cut_off = |report: &NodeReport, name| {
        member(name)
            .is_some_and(|member| !member.is_down() && report.silent_peers.contains(&member.id))
    };
    let lagging: BTreeSet<&String> = reports
        .iter()
        .flat_map(|report| report.lagging_clocks.iter().filter(|name| !is_cut_off(report, name)))
        .collect();
    let lagging = lagging.into_iter().map(|node| {
        let is_down = member(node).is_some_and(MemberDocument::is_down);
        MachineFault::LaggingClock { node: node.clone(), is_down }
    });
    let leftovers: BTreeMap<&String, &String> =
        (reports.iter().flat_map(|report| &report.leftovers))
            .map(|leftovers| (&leftovers.node, &leftovers.summary))
            .collect();
    let leftovers = (leftovers.into_iter()).map(|(node, summary)| MachineFault::Leftovers {
        node: node.clone(),
        summary: summary.clone(),
    });
    reports
        .iter()
        .copied()
        .flat_map(MachineFault::from_report)
        .chain(lagging)
        .chain(leftovers)
        .collect()
}

pub(super) fn faults(reports: &Survey<NodeReport>, is_cancelled: bool) -> Vec<MachineFault> {
    let mut faults = faults_in(&reports.responses().collect::<Vec<_>>(), &reports.cluster.members);
    if let Some(change) = &reports.cluster.transition {
        let low = reports
            .responses()
            .filter(|report| report.disk.is_some_and(|disk| disk.bytes_for_moves() == 0));
        for report in low.filter(|report| change.waits_for.contains(&report.node.name)) {
            let node = report.node.name.clone();
            if report.node.not_counting > 0 && !is_cancelled {
                faults.push(MachineFault::MovePaused { node });
            } else if report.node.disk_reserved {
                faults.push(MachineFault::ChangeNeedsSpace { node });
            }
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lagging_clock_is_reported_once() {
        let report = json!({ "name": "n1", "id": "1", "lagging_clocks": ["n3"] });
        let report: NodeReport = serde_json::from_value(report).expect("a report");
        for (state, mentions_ntp) in [("up", true), ("down", false)] {
            let member = serde_json::from_value(json!({ "name": "n3", "id": "3", "state": state }));
            let faults = faults_in(&[&report, &report], &[member.expect("a member")]);
            assert_eq!(faults.len(), 1);
            assert_eq!(faults[0].advice().contains("NTP"), mentions_ntp);
        }
    }

    #[test]
    fn clock_beyond_a_cut_is_no_fault() {
        let report =
            json!({ "name": "n1", "id": "1", "lagging_clocks": ["n3"], "silent_peers": ["3"] });
        let report: NodeReport = serde_json::from_value(report).expect("a report");
        let member = serde_json::from_value(json!({ "name": "n3", "id": "3", "state": "up" }));
        assert!(faults_in(&[&report], &[member.expect("a member")]).is_empty());
    }

    #[test]
    fn reports_clock_offset_above_one_second() {
        let advice = |offset: i64| {
            let report = json!({ "name": "n3", "id": "3", "clock_offset_ms": offset });
            let report: NodeReport = serde_json::from_value(report).expect("a report");
            MachineFault::from_report(&report).map(|fault| fault.advice()).collect::<String>()
        };
        assert_eq!(advice(-1_000), "");
        assert!(advice(3_599_998).starts_with("The clock of n3 is 1h ahead of"));
        assert!(advice(-2_000).starts_with("The clock of n3 is 2s behind"));
    }
}
