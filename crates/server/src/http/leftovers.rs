//! The reports of removed nodes that still have data, for the cluster's status. Members refuse such a node's gossip, so
//! it reports over HTTP, for as long as it runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_client::LeftoversDocument;

/// How long a report is shown. Its node repeats it several times within this time.
const LIFETIME: Duration = Duration::from_mins(1);
const MAX_REPORTS: usize = 100;

/// The latest report of each removed node, and when it arrived.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Mutex<BTreeMap<String, (LeftoversDocument, Instant)>>);

impl Leftovers {
    pub(super) fn current(&self) -> Vec<LeftoversDocument> {
        let mut reports = self.0.lock();
        reports.retain(|_, (_, received_at)| received_at.elapsed() < LIFETIME);
        reports.values().map(|(report, _)| report.clone()).collect()
    }

    pub(super) fn insert(&self, report: LeftoversDocument) {
        let mut reports = self.0.lock();
        reports.insert(report.node.clone(), (report, Instant::now()));
        if reports.len() > MAX_REPORTS {
            reports.pop_last();
        }
    }
}
