//! The overview page: the cluster's health, capacity, load and latency, and recent events.

use std::time::Duration;

use maud::{Markup, html};
use stator_client::StepDocument;
use stator_core::time::WallTime;
use stator_status::survey::ClusterReport;

use super::capacity::{self, Disks};
use super::content::Content;
use super::plot::Plot;
use super::steps::{self, LastMinute, STEPS, latency, quantiles, rates};
use super::{format, health, survey};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::console_state::{Survey, SurveyEntry};
use crate::http::history;
use crate::http::problem::Problem;

/// The number of recent events to show.
const MAX_EVENTS: usize = 12;

pub(super) async fn content(api: &ApiState) -> Result<Content, Problem> {
    let survey = survey::all(api).await?;
    let nodes: Vec<&SurveyEntry> = survey.nodes.iter().collect();
    let steps = steps::aggregate(&nodes);
    let unreachable = nodes.iter().filter(|node| node.report.is_err()).count();
    let panels = html! {
        div class="overview" { (disk_space(&survey, &nodes)) (load(&steps)) (latencies(&steps)) }
        (regions(&survey.report))
        p class="quiet" {
            "Load and latency: the large figures cover the last minute, the legends the last " (history::SAMPLES_PER_STEP) " s. "
            @if unreachable > 0 { "All figures exclude " (unreachable) " of " (nodes.len()) " nodes, which are unreachable. " }
            a href="/console/traffic" { "Traffic" } " has more."
        }
    };
    Ok(Content::new("Overview")
        .live("health", health::banner(&survey))
        .live("overview", panels)
        .live("events", recent_events(api)))
}

fn headline(stats: &[(String, &str)]) -> Markup {
    html! {
        p class="headline" { @for (value, label) in stats { span { strong { (value) } " " (label) } " " } }
    }
}

fn disk_space(survey: &Survey, nodes: &[&SurveyEntry]) -> Markup {
    let disks = Disks::from_nodes(nodes);
    let last_backup =
        nodes.iter().filter_map(|node| node.report.as_ref().ok()?.status.last_backup_unix_ms).max();
    let backup_age = last_backup.map(WallTime::from_millis).map(|time| {
        Duration::from_millis(clock::now().as_millis().saturating_sub(time.as_millis()))
    });
    html! {
        section class="panel tall" {
            h2 { "Capacity" }
            (headline(&[(capacity::size(disks.used), "used"), (capacity::size(disks.free), "free")]))
            (capacity::table(survey))
            p class="quiet" { "Last backup: " @if let Some(age) = backup_age { (format::duration(age)) " ago" } @else { "none recorded" } }
        }
    }
}

/// Renders nothing for a single region.
fn regions(report: &ClusterReport) -> Markup {
    html! {
        @if report.regions.len() > 1 {
            section class="panel" {
                h2 { "Regions" }
                ul class="plain" {
                    @for region in &report.regions {
                        @let up = report.cluster.members.iter().filter(|member| region.contains(member) && member.is_up());
                        li {
                            strong { (region.name) } ": " (up.count()) " of " (region.members.len()) " nodes are up"
                            @if !region.in_service { ", not in service" }
                            @if let Some(lag) = report.lag_of(region) { ", lag " (format!("{:.1} s", lag.as_secs_f64())) } @else { ", lag unknown" }
                        }
                    }
                }
            }
        }
    }
}

fn load(steps: &[StepDocument]) -> Markup {
    let minute = LastMinute::from_steps(steps);
    let series = vec![
        rates(steps, "gets", "first", |step| step.gets),
        rates(steps, "puts", "second", |step| step.puts),
        rates(steps, "failed", "bad", steps::failures),
    ];
    html! {
        section class="panel" {
            h2 { "Load" }
            (headline(&[
                (minute.per_second(steps::requests(&minute.sum)), "requests/s"),
                (format::count(steps::failures(&minute.sum)), "failed"),
            ]))
            (Plot { title: "Load", unit: "requests/s", slots: STEPS, series }.chart())
        }
    }
}

fn latencies(steps: &[StepDocument]) -> Markup {
    let minute = LastMinute::from_steps(steps).sum;
    let series = vec![
        quantiles(steps, "get p50", "first faint", |step| &step.get_micros, 0.5),
        quantiles(steps, "get p99", "first", |step| &step.get_micros, 0.99),
        quantiles(steps, "put p50", "second faint", |step| &step.put_micros, 0.5),
        quantiles(steps, "put p99", "second", |step| &step.put_micros, 0.99),
    ];
    html! {
        section class="panel" {
            h2 { "Latency" }
            (headline(&[
                (latency(&minute.get_micros, 0.99), "get p99"),
                (latency(&minute.put_micros, 0.99), "put p99"),
            ]))
            (Plot { title: "Latency", unit: "ms", slots: STEPS, series }.chart())
        }
    }
}

/// Renders the recent events observed by this node.
fn recent_events(api: &ApiState) -> Markup {
    let events = api.history.events(MAX_EVENTS);
    html! {
        section {
            h2 { "Recent events" }
            @if events.is_empty() {
                p class="quiet" { "Nothing has happened since this node started." }
            } @else {
                ol class="events" {
                    @for event in &events {
                        li { time { (format::time_of_day(event.at)) } " " (event.text) }
                    }
                }
                p class="quiet" { "Times are in UTC, by this node’s clock. Newest first." }
            }
        }
    }
}
