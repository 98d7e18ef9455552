//! The releases that the nodes run, and the time of the last backup.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use stator_client::NodeReport;
use stator_client::human::name_list;
use stator_client::zones::is_large;
use stator_core::feature::DataFormat;
use stator_status::survey::Survey;

pub(super) struct Inventory {
    pub(super) releases: Vec<Release>,
    pub(super) last_backup_unix_ms: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct Release {
    version: String,
    /// `None` for builds that don't report it.
    data_format: Option<u8>,
    #[serde(skip)]
    newest_format: DataFormat,
    nodes: Vec<String>,
}

impl Inventory {
    pub(super) fn new(survey: &Survey<NodeReport>) -> Self {
        let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for NodeReport { node, data_format, newest_data_format, .. } in survey.responses() {
            // Only 0.3.0 reports a format, but not its newest one.
            let newest_format = newest_data_format.map_or(DataFormat::SECOND, DataFormat);
            let release = (node.version.clone(), *data_format, newest_format);
            groups.entry(release).or_default().push(node.name.clone());
        }
        let releases = groups.into_iter().map(|((version, data_format, newest_format), nodes)| {
            Release { version, data_format, newest_format, nodes }
        });
        let last_backup_unix_ms =
            survey.responses().filter_map(|report| report.last_backup_unix_ms).max();
        Self { releases: releases.collect(), last_backup_unix_ms }
    }

    pub(super) fn describe(&self, now_ms: u64) -> String {
        let backup = match self.last_backup_unix_ms {
            Some(time) => format!(
                "{} ago",
                humantime::format_duration(Duration::from_secs(now_ms.saturating_sub(time) / 1000))
            ),
            None if self.releases.iter().all(|release| release.data_format.is_none()) => {
                "unknown".to_owned()
            }
            None => "none recorded".to_owned(),
        };
        let releases: Vec<String> = self.releases.iter().map(Release::describe).collect();
        format!("{}\nlast backup: {backup}", releases.join("\n"))
    }
}

impl Release {
    fn describe(&self) -> String {
        let format = match self.data_format {
            None => "an earlier build".to_owned(),
            Some(number) if DataFormat(number) < self.newest_format => {
                format!("data format {number}, can be rolled back")
            }
            Some(number) => format!("data format {number}"),
        };
        let nodes = if is_large(self.nodes.len()) {
            format!("{} nodes", self.nodes.len())
        } else {
            name_list(&self.nodes)
        };
        format!("Stator {} ({format}): {nodes}", self.version)
    }
}
