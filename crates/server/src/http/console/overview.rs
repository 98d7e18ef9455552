//! The first page: the cluster's health, capacity, load and latency, and recent events.

use maud::{Markup, html};
use stator_client::StepDocument;

use super::capacity::{self, Disks};
use super::content::Content;
use super::plot::Plot;
use super::steps::{self, LastMinute, STEPS, latency, quantiles, rates};
use super::{health, show, survey};
use crate::http::console_state::{Survey, Surveyed};
use crate::http::front::Front;
use crate::http::history;
use crate::http::problem::Problem;

/// How many of the last events are shown.
const EVENTS: usize = 12;

pub(super) async fn content(front: &Front) -> Result<Content, Problem> {
    let survey = survey::all(front).await?;
    let nodes: Vec<&Surveyed> = survey.nodes.iter().collect();
    let steps = steps::together(&nodes);
    let unknown = nodes.iter().filter(|node| node.said.is_err()).count();
    let panels = html! {
        div class="overview" { (disk_space(&survey, &nodes)) (load(&steps)) (latencies(&steps)) }
        p class="quiet" {
            "Load and latency: the large figures cover the last minute, the legends the last " (history::STEP) " s. "
            @if unknown > 0 { "All figures lack " (unknown) " of " (nodes.len()) " nodes, which can’t be asked. " }
            a href="/console/traffic" { "Traffic" } " has more."
        }
    };
    Ok(Content::new("Overview")
        .live("health", health::banner(&survey))
        .live("overview", panels)
        .live("events", lately(front)))
}

fn headline(figures: &[(String, &str)]) -> Markup {
    html! {
        p class="headline" { @for (figure, label) in figures { span { strong { (figure) } " " (label) } " " } }
    }
}

fn disk_space(survey: &Survey, nodes: &[&Surveyed]) -> Markup {
    let disks = Disks::of(nodes);
    html! {
        section class="panel tall" {
            h2 { "Capacity" }
            (headline(&[(capacity::size(disks.used), "used"), (capacity::size(disks.free), "free")]))
            (capacity::table(survey))
        }
    }
}

fn load(steps: &[StepDocument]) -> Markup {
    let minute = LastMinute::of(steps);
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
                (show::count(steps::failures(&minute.sum)), "failed"),
            ]))
            (Plot { title: "Load", unit: "requests/s", places: STEPS, series }.chart())
        }
    }
}

fn latencies(steps: &[StepDocument]) -> Markup {
    let minute = LastMinute::of(steps).sum;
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
            (Plot { title: "Latency", unit: "ms", places: STEPS, series }.chart())
        }
    }
}

/// Recent events, as this node saw them.
fn lately(front: &Front) -> Markup {
    let events = front.history.events(EVENTS);
    html! {
        section {
            h2 { "Recent events" }
            @if events.is_empty() {
                p class="quiet" { "Nothing has happened since this node started." }
            } @else {
                ol class="events" {
                    @for event in &events {
                        li { time { (show::time_of_day(event.at)) } " " (event.text) }
                    }
                }
                p class="quiet" { "Times are in UTC, by this node’s clock. Newest first." }
            }
        }
    }
}
