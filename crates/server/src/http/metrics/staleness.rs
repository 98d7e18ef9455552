//! Metrics for the node's estimate of read staleness.

use std::fmt;

use stator_client::EstimateDocument;

use super::page::{Labels, MetricsPage};
use super::snapshot::MetricsSnapshot;

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let report = &snapshot.staleness;
    page.gauges(
        "stator_staleness_probability",
        "The probability that a get through another node misses a put through this one that was \
         acknowledged after_ms milliseconds before the get began, with n replicas of which r are \
         read and w written, while all of them can be reached.",
        report.estimates.iter().flat_map(|estimate| {
            estimate.stale.iter().map(|step| {
                let mut labels = quorum_labels(estimate);
                labels.push(("after_ms", step.after_ms.to_string()));
                (labels, step.probability)
            })
        }),
    )?;
    page.gauges(
        "stator_staleness_window_seconds",
        "Time after its acknowledgement at which 99.9 % of such gets see a put.",
        report
            .estimates
            .iter()
            .map(|estimate| (quorum_labels(estimate), estimate.seen_by_999_per_mille_ms / 1e3)),
    )?;
    page.gauge(
        "stator_staleness_watched_puts",
        "Puts on which the estimates are based; the newest have the most weight.",
        f64::from(report.watched_puts),
    )
}

fn quorum_labels(estimate: &EstimateDocument) -> Labels {
    let EstimateDocument { n, r, w, .. } = estimate;
    vec![("n", n.to_string()), ("r", r.to_string()), ("w", w.to_string())]
}
