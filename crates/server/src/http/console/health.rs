//! The cluster's health, in the words of `stator cluster status`: for the top of the console, and for
//! clients other than browsers that request `/`.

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

use super::{layout, show, survey};
use crate::access::Needs;
use crate::http::console_state::{Survey, Surveyed};
use crate::http::front::{Front, Shared};
use crate::http::problem::{Answer, Problem, kind};

/// The fraction of a disk that should be left for new values.
const LOW_DISK: f64 = 0.15;

impl Survey {
    fn reports(&self) -> impl Iterator<Item = Result<&NodeDocument, &str>> {
        self.nodes.iter().map(|node| match &node.said {
            Ok(said) => Ok(&said.node),
            Err(cause) => Err(cause.as_str()),
        })
    }

    /// The cluster's health, based on the reports of all nodes.
    fn health(&self) -> Health {
        Health::summary(&self.cluster, self.reports(), &self.departing)
    }

    /// Each problem that some node has, with the names of those nodes.
    pub(super) fn problems(&self) -> Vec<(&'static str, Vec<&str>)> {
        let mut problems = needing_attention(self.cluster.members.iter().zip(self.reports()));
        let low = self.nodes.iter().filter(|node| node.is_low_on_disk());
        let low: Vec<&str> = low.map(|node| &*node.member.name).collect();
        if !low.is_empty() {
            problems.push(("little free disk", low));
        }
        problems
    }
}

impl Surveyed {
    /// Whether the alert `StatorDiskLow` applies to the node.
    pub(super) fn is_low_on_disk(&self) -> bool {
        let disk = self.said.as_ref().ok().and_then(|said| said.disk);
        disk.is_some_and(|disk| {
            (disk.free_bytes.saturating_sub(disk.reserve_bytes) as f64)
                < LOW_DISK * disk.size_bytes as f64
        })
    }
}

/// The first block of the console.
pub(super) fn banner(survey: &Survey) -> Markup {
    let is_open =
        |node: &&Surveyed| node.said.as_ref().is_ok_and(|said| !said.node.open_to_all.is_empty());
    let open: Vec<&str> =
        survey.nodes.iter().filter(is_open).map(|node| &*node.member.name).collect();
    html! { (shown(&survey.health())) (warning(&open)) }
}

fn shown(health: &Health) -> Markup {
    let (class, word) = match health.state {
        HealthState::Healthy => ("notice good", "Healthy"),
        HealthState::Degraded => ("notice warn", "Degraded"),
        HealthState::Failing => ("notice bad", "Failing"),
    };
    html! {
        section class=(class) aria-label="Health" {
            strong { (word) ": " (show::prose(&health.what)) "." }
            p { (show::prose(&health.works)) "." @if !health.to_do.is_empty() { " " (show::prose(&health.to_do)) "." } }
        }
    }
}

/// Names the nodes on which anybody may do everything.
fn warning(open: &[&str]) -> Markup {
    html! {
        @if !open.is_empty() {
            section class="notice warn" aria-label="Users" {
                p {
                    "Anybody on other machines may do everything on "
                    @if is_large(open.len()) { (open.len()) " nodes" } @else { (name_list(open)) }
                    ", since there are no users. Create one with " code { "stator user add" } "."
                }
            }
        }
    }
}

/// `/`: redirects browsers to the console. Other clients get the cluster's health and a list of
/// paths.
pub(in crate::http) async fn home(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let detail = "nothing is stored at /: objects are at /v1/kv/BUCKET/KEY";
        return Err(Problem::new(kind::NO_SUCH_PATH, detail));
    }
    let mut response = if wants_page(request.headers()) {
        layout::see_other("/console")
    } else {
        let needs = Needs::Cluster(Permission::Monitor);
        front.client.may(needs).map_err(|denied| Problem::from(&denied))?;
        let mut response = Response::new(Body::from(text(&front).await));
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, plain);
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

fn wants_page(headers: &HeaderMap) -> bool {
    let accepts = |value: &HeaderValue| value.to_str().is_ok_and(|text| text.contains("text/html"));
    headers.get_all(ACCEPT).iter().any(accepts)
}

async fn text(front: &Front) -> String {
    let health = match survey::all(front).await {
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
        front.backend.name(),
    )
}
