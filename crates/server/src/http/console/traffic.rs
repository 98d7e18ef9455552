//! The traffic page: operations by outcome, latencies, stale reads and repair activity over the last ten
//! minutes, for the cluster or one node.

mod staleness;

use maud::{Markup, html};
use stator_client::StepDocument;
use stator_client::zones::is_large;

use super::content::Content;
use super::form::{self, Form};
use super::format;
use super::plot::{Plot, Series};
use super::steps::{LastMinute, STEPS, aggregate, latency, quantiles, rates};
use super::survey;
use crate::http::api_state::ApiState;
use crate::http::console_state::SurveyEntry;
use crate::http::history;
use crate::http::problem::Problem;

/// The page's parameters: the selected node, or `None` for the whole cluster.
pub(super) struct TrafficParams {
    node: Option<String>,
}

impl TrafficParams {
    pub(super) fn parse(form: &Form) -> Self {
        Self { node: form.get("node").map(str::to_owned) }
    }

    pub(super) fn query(&self) -> String {
        form::query(&[("node", self.node.as_deref())])
    }
}

pub(super) async fn content(api: &ApiState, params: &TrafficParams) -> Result<Content, Problem> {
    let survey = survey::all(api).await?;
    let is_selected =
        |node: &&SurveyEntry| params.node.as_ref().is_none_or(|name| *name == node.member.name);
    let nodes: Vec<&SurveyEntry> = survey.nodes.iter().filter(is_selected).collect();
    let steps = aggregate(&nodes);
    let missing: Vec<&str> = nodes
        .iter()
        .filter(|node| node.report.is_err())
        .map(|node| node.member.name.as_str())
        .collect();
    let names: Vec<&str> = survey.nodes.iter().map(|node| node.member.name.as_str()).collect();
    Ok(Content::new("Traffic").fixed(node_picker(params, &names)).live("traffic", html! {
        @if !missing.is_empty() {
            p class="quiet" { "Excludes unreachable nodes: " (missing.join(", ")) "." }
        }
        (summary_table(&steps))
        (staleness::table(&nodes))
        div class="plots" { @for plot in plots(&steps) { (plot.draw()) } }
        p class="quiet" {
            "Each node counts the requests that it coordinated, and those of its own clients that failed. It does so in steps of " (history::SAMPLES_PER_STEP) " s, and keeps \
             ten minutes in memory. Latencies are rounded up to fixed steps, three of them between 1 and \
             10 ms. Stale: replicas that a read found to be behind and repaired, per hundred reads."
        }
    }))
}

fn node_picker(params: &TrafficParams, names: &[&str]) -> Markup {
    if is_large(names.len()) {
        return html! {
            form class="line" action="/console/traffic" method="get" {
                label for="node" { "Node" }
                select id="node" name="node" {
                    option value="" { "all nodes" }
                    @for &name in names { option value=(name) selected[params.node.as_deref() == Some(name)] { (name) } }
                }
                button { "Show" }
            }
        };
    }
    html! {
        nav class="choice" aria-label="Show traffic of" {
            a href="/console/traffic" aria-current=[params.node.is_none().then_some("true")] { "all nodes" }
            @for &name in names {
                @let current = (params.node.as_deref() == Some(name)).then_some("true");
                a href={ "/console/traffic?" (form::query(&[("node", Some(name))])) } aria-current=[current] { (name) }
            }
        }
    }
}

fn stale_percent(step: &StepDocument) -> Option<f64> {
    let reads = step.gets + step.gets_failed;
    (reads > 0).then(|| step.read_repairs as f64 * 100.0 / reads as f64)
}

fn summary_table(steps: &[StepDocument]) -> Markup {
    let last = LastMinute::from_steps(steps);
    let (minute, rate) = (&last.sum, |count| last.per_second(count));
    html! {
        div class="scroll" { table class="figures" {
            caption class="quiet" { "The last minute" }
            thead { tr {
                th scope="col" { "" } th scope="col" class="number" { "per second" } th scope="col" class="number" { "refused" }
                th scope="col" class="number" { "indeterminate" } th scope="col" class="number" { "p50" } th scope="col" class="number" { "p99" }
                th scope="col" class="number" { "p99.9" }
            } }
            tbody {
                tr {
                    th scope="row" { "gets" } td class="number" { (rate(minute.gets)) }
                    td class="number" colspan="2" { (format::count(minute.gets_failed)) " failed" }
                    @for fraction in [0.5, 0.99, 0.999] { td class="number" { (latency(&minute.get_micros, fraction)) } }
                }
                tr {
                    th scope="row" { "puts" } td class="number" { (rate(minute.puts)) }
                    td class="number" { (format::count(minute.puts_refused)) }
                    td class="number" { (format::count(minute.puts_indeterminate)) }
                    @for fraction in [0.5, 0.99, 0.999] { td class="number" { (latency(&minute.put_micros, fraction)) } }
                }
            }
        } }
    }
}

fn plots(steps: &[StepDocument]) -> Vec<Plot> {
    let series = |name, class, metric: &dyn Fn(&StepDocument) -> Option<f64>| Series {
        name,
        class,
        values: steps.iter().map(metric).collect(),
    };
    let rate = |name, class, metric| rates(steps, name, class, metric);
    let time = |name, class, metric, fraction| quantiles(steps, name, class, metric, fraction);
    let plot = |title, unit, series| Plot { title, unit, slots: STEPS, series };
    vec![
        plot(
            "Gets",
            "requests/s",
            vec![
                rate("answered", "good", |step| step.gets),
                rate("failed", "bad", |step| step.gets_failed),
                rate("hedged", "third", |step| step.hedged),
            ],
        ),
        plot(
            "Puts",
            "requests/s",
            vec![
                rate("acknowledged", "good", |step| step.puts),
                rate("refused", "warn", |step| step.puts_refused),
                rate("indeterminate", "bad", |step| step.puts_indeterminate),
            ],
        ),
        plot(
            "Get latency",
            "ms",
            vec![
                time("p50", "first", |step| &step.get_micros, 0.5),
                time("p99", "second", |step| &step.get_micros, 0.99),
            ],
        ),
        plot(
            "Put latency",
            "ms",
            vec![
                time("p50", "first", |step| &step.put_micros, 0.5),
                time("p99", "second", |step| &step.put_micros, 0.99),
            ],
        ),
        plot(
            "Staleness",
            "stale replicas per 100 reads",
            vec![series("stale", "warn", &stale_percent)],
        ),
        plot(
            "Repair",
            "objects/s",
            vec![
                rate("by reads", "first", |step| step.read_repairs),
                rate("by exchanges", "second", |step| step.exchanged_objects),
                rate("hints delivered", "good", |step| step.hints_delivered),
            ],
        ),
        plot(
            "Hints held",
            "objects",
            vec![series("held", "warn", &|step: &StepDocument| Some(step.hints_held as f64))],
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_percent_requires_reads() {
        let step =
            StepDocument { gets: 150, gets_failed: 50, read_repairs: 3, ..StepDocument::default() };
        assert_eq!(stale_percent(&step), Some(1.5));
        assert_eq!(
            stale_percent(&StepDocument { read_repairs: 3, ..StepDocument::default() }),
            None
        );
    }
}
