//! The cluster health summary, worded as in `stator cluster status`. Shown at the top of the console, and
//! served at `/` to non-browser clients.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue, Method};
use maud::{Markup, html};
use stator_client::human::name_list;
use stator_client::zones::is_large;
use stator_client::{Health, HealthState, NodeDocument, needing_attention};
use stator_core::access::Permission;

use super::{format, layout, survey};
use crate::access::Requirement;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::console_state::{Survey, SurveyEntry};
use crate::http::problem::{HandlerResult, Problem, kind};

/// A node is low on disk space when less than this fraction of its disk is available for new values.
const LOW_DISK_RATIO: f64 = 0.15;

impl Survey {
    fn reports(&self) -> impl Iterator<Item = Result<&NodeDocument, &str>> {
        self.nodes.iter().map(|node| match &node.report {
            Ok(report) => Ok(&report.status.node),
            Err(cause) => Err(cause.as_str()),
        })
    }

    /// The cluster's health, based on the reports of all nodes.
    fn health(&self) -> Health {
        self.report.health(self.availability.as_ref(), Some(&self.departing))
    }

    /// Each current problem, with the names of the affected nodes.
    pub(super) fn problems(&self) -> Vec<(&'static str, Vec<&str>)> {
        let mut problems =
            needing_attention(self.report.cluster.members.iter().zip(self.reports()));
        let low = self.nodes.iter().filter(|node| node.is_low_on_disk());
        let low: Vec<&str> = low.map(|node| &*node.member.name).collect();
        if !low.is_empty() {
            problems.push(("low disk space", low));
        }
        problems
    }
}

impl SurveyEntry {
    /// Whether the alert `StatorDiskLow` applies to the node.
    pub(super) fn is_low_on_disk(&self) -> bool {
        let disk = self.report.as_ref().ok().and_then(|report| report.status.disk);
        disk.is_some_and(|disk| {
            (disk.free_bytes.saturating_sub(disk.reserve_bytes) as f64)
                < LOW_DISK_RATIO * disk.size_bytes as f64
        })
    }
}

/// Renders the health banner at the top of the overview.
pub(super) fn banner(survey: &Survey) -> Markup {
    let is_open = |node: &&SurveyEntry| {
        node.report.as_ref().is_ok_and(|report| !report.status.node.open_to_all.is_empty())
    };
    let open_nodes: Vec<&str> =
        survey.nodes.iter().filter(is_open).map(|node| &*node.member.name).collect();
    html! { (health_notice(&survey.health())) (open_access_warning(&open_nodes)) }
}

fn health_notice(health: &Health) -> Markup {
    let (class, label) = match health.state {
        HealthState::Healthy => ("notice good", "Healthy"),
        HealthState::Degraded => ("notice warn", "Degraded"),
        HealthState::Failing => ("notice bad", "Failing"),
    };
    html! {
        section class=(class) aria-label="Health" {
            strong { (label) ": " (format::prose(&health.what)) "." }
            p { (format::prose(&health.works)) "." @if !health.to_do.is_empty() { " " (format::prose(&health.to_do)) "." } }
        }
    }
}

/// Warns about nodes that allow unauthenticated access.
fn open_access_warning(open_nodes: &[&str]) -> Markup {
    html! {
        @if !open_nodes.is_empty() {
            section class="notice warn" aria-label="Users" {
                p {
                    "Anyone on the network has full access to "
                    @if is_large(open_nodes.len()) { (open_nodes.len()) " nodes" } @else { (name_list(open_nodes)) }
                    ", since there are no users. Create one with " code { "stator user add" } "."
                }
            }
        }
    }
}

/// `/`: redirects browsers to the console. Other clients get the cluster's health and a list of
/// paths.
pub(in crate::http) async fn home(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let detail = "nothing is stored at /: objects are at /v1/kv/BUCKET/KEY";
        return Err(Problem::new(kind::NO_SUCH_PATH, detail));
    }
    let mut response = if accepts_html(request.headers()) {
        layout::see_other("/console")
    } else {
        let needs = Requirement::Cluster(Permission::Monitor);
        api.backend.require(needs).map_err(|denied| Problem::from(&denied))?;
        let mut response = Response::new(Body::from(plain_summary(&api).await));
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, plain);
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

fn accepts_html(headers: &HeaderMap) -> bool {
    let accepts = |value: &HeaderValue| value.to_str().is_ok_and(|text| text.contains("text/html"));
    headers.get_all(ACCEPT).iter().any(accepts)
}

async fn plain_summary(api: &ApiState) -> String {
    let health = match survey::all(api).await {
        Ok(survey) => survey.health().to_string(),
        Err(problem) => format!("The state of the cluster is unknown: {}", problem.detail()),
    };
    format!(
        "Stator {}, node {}\n{health}\n\n\
         /v1/kv/BUCKET/KEY   an object: PUT, GET, DELETE\n\
         /v1/cluster         the cluster as this node sees it\n\
         /metrics            metrics for Prometheus\n\
         /openapi.json       a description of the API\n\
         /console            the console, for browsers\n",
        env!("CARGO_PKG_VERSION"),
        api.backend.name(),
    )
}
