//! Finds the machines that need an operator: a wrong or unmeasured clock, or a disk that hangs.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use stator_client::{Client, ClientError, Detail, NodeReport};
use stator_core::time::MAX_CLOCK_SKEW;
use stator_tool::survey::{Survey, query_reports};

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub(super) enum MachineFault {
    WrongClock { node: String, offset_ms: i64 },
    DiskStalled { node: String },
    LaggingClock { node: String },
}

impl MachineFault {
    fn of(report: &NodeReport) -> impl Iterator<Item = Self> {
        let (node, offset_ms) = (|| report.node.name.clone(), report.clock_offset_ms);
        let is_wrong = Duration::from_millis(offset_ms.unsigned_abs()) > MAX_CLOCK_SKEW;
        let clock = is_wrong.then(|| Self::WrongClock { node: node(), offset_ms });
        report.disk_stalled.then(|| Self::DiskStalled { node: node() }).into_iter().chain(clock)
    }

    pub(super) fn advice(&self) -> String {
        match self {
            Self::WrongClock { node, offset_ms } => {
                let side = if *offset_ms > 0 { "ahead of" } else { "behind" };
                let seconds = (offset_ms.unsigned_abs() + 500) / 1000;
                let amount = humantime::format_duration(Duration::from_secs(seconds));
                format!(
                    "The clock of {node} is {amount} {side} the cluster's time, which {node} uses instead: check NTP"
                )
            }
            Self::LaggingClock { node } => format!(
                "Expired data is freed late, since the clock of {node} is slow or not yet measured: start or upgrade {node}, or check NTP"
            ),
            Self::DiskStalled { node } => {
                format!(
                    "The disk of {node} does not answer, so {node} is not ready: check the disk"
                )
            }
        }
    }
}

fn faults_in(reports: &[&NodeReport]) -> Vec<MachineFault> {
    let lagging: BTreeSet<&String> = reports.iter().flat_map(|it| &it.lagging_clocks).collect();
    let lagging = lagging.into_iter().map(|node| MachineFault::LaggingClock { node: node.clone() });
    reports.iter().copied().flat_map(MachineFault::of).chain(lagging).collect()
}

/// Asks all nodes for their condition.
pub(super) async fn survey(first: &Client) -> Result<(Survey, Vec<MachineFault>), ClientError> {
    let reports = query_reports(first, Detail::Sums).await?;
    let faults = faults_in(&reports.responses().collect::<Vec<_>>());
    Ok((reports.into(), faults))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lagging_clock_is_named_once_however_many_nodes_report_it() {
        let report = json!({ "name": "n1", "id": "1", "lagging_clocks": ["n3"] });
        let report: NodeReport = serde_json::from_value(report).expect("a report");
        assert_eq!(
            faults_in(&[&report, &report]),
            [MachineFault::LaggingClock { node: "n3".to_owned() }]
        );
    }

    #[test]
    fn a_clock_is_named_if_it_is_more_than_a_second_off() {
        let advice = |offset: i64| {
            let report = json!({ "name": "n3", "id": "3", "clock_offset_ms": offset });
            let report: NodeReport = serde_json::from_value(report).expect("a report");
            MachineFault::of(&report).map(|fault| fault.advice()).collect::<String>()
        };
        assert_eq!(advice(-1_000), "");
        assert!(advice(3_599_998).starts_with("The clock of n3 is 1h ahead of"));
        assert!(advice(-2_000).starts_with("The clock of n3 is 2s behind"));
    }
}
