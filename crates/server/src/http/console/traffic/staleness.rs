//! Read staleness, which each node estimates from the writes it coordinates.

use maud::{Markup, html};
use stator_client::{EstimateDocument, StalenessDocument};

use super::super::format;
use crate::http::console_state::SurveyEntry;

/// Renders the combined staleness estimates of `nodes`.
pub(super) fn table(nodes: &[&SurveyEntry]) -> Markup {
    let reports: Vec<&StalenessDocument> =
        nodes.iter().filter_map(|node| node.report.as_ref().ok()?.staleness.as_ref()).collect();
    let sampled_puts: u64 = reports.iter().map(|document| u64::from(document.watched_puts)).sum();
    let estimates = EstimateDocument::together(reports);
    let Some(first) = estimates.first() else {
        return html! {
            p class="quiet" { "An estimate of how stale reads may be appears once these nodes have coordinated puts." }
        };
    };
    html! {
        div class="scroll" { table class="figures" {
            caption class="quiet" {
                "Stale reads, estimated from " (format::count(sampled_puts)) " puts: the probability that a read through another node "
                "misses a put, by the time since its acknowledgement"
            }
            thead { tr {
                th scope="col" { "n, r, w" }
                @for step in &first.stale {
                    th scope="col" class="number" {
                        @if step.after_ms > 0.0 { (step.after_ms) " ms" } @else { "at once" }
                    }
                }
                th scope="col" class="number" { "99.9 % see it after" }
            } }
            tbody { @for estimate in &estimates { (row(estimate)) } }
        } }
    }
}

fn row(estimate: &EstimateDocument) -> Markup {
    let EstimateDocument { n, r, w, .. } = estimate;
    let quorums_overlap = r + w > *n;
    html! {
        tr {
            th scope="row" { (n) ", " (r) ", " (w) }
            @for step in &estimate.stale { td class="number" { (format_probability(step.probability, quorums_overlap)) } }
            td class="number" { (format::number(estimate.seen_by_999_per_mille_ms)) " ms" }
        }
    }
}

/// Formats a probability as a percentage. Only overlapping quorums show 0: otherwise stale reads are possible
/// even if the simulation found none.
fn format_probability(probability: f64, quorums_overlap: bool) -> String {
    if quorums_overlap {
        return "0".to_owned();
    }
    let percent = probability * 100.0;
    if percent < 0.01 { "< 0.01 %".to_owned() } else { format!("{percent:.2} %") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlapping_quorums_show_zero() {
        assert_eq!(format_probability(0.0, true), "0");
        assert_eq!(format_probability(0.0, false), "< 0.01 %");
        assert_eq!(format_probability(0.1234, false), "12.34 %");
    }
}
