//! The shared page layout, and security headers that block external resources, inline scripts and framing.

use axum::body::Body;
use axum::response::Response;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use maud::{DOCTYPE, Markup, html};
use stator_core::access::Permission;
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::protocol::request::Outcome;

use super::content::Content;
use super::page::{Page, TABS};
use super::{format, survey};
use crate::access::Resource;
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;

/// The content security policy: resources and form targets are restricted to this node.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// The maximum displayed length of an error, which may echo a form field as large as an object.
const MAX_DETAIL_CHARS: usize = 4096;

/// The maximum number of other nodes that a page links to when its own node doesn't respond.
const MAX_OTHER_CONSOLES: usize = 12;

/// Adds the security headers that every console response carries.
pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // With a stricter policy, browsers would hide the origin of form submissions, failing the CSRF check.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
}

pub(super) fn response(status: StatusCode, page: &Markup) -> Response {
    let mut response = Response::new(Body::from(page.0.clone()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    add_security_headers(headers);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Redirects to another page after a change, so that a reload does not repeat the change.
pub(super) fn see_other(url: &str) -> Response {
    let mut response = response(StatusCode::SEE_OTHER, &html! {});
    let url = HeaderValue::from_str(url).expect("an address is percent-encoded");
    response.headers_mut().insert(LOCATION, url);
    response
}

pub(super) async fn render_page(api: &ApiState, page: &Page, content: &Content) -> Markup {
    let events = page.events_url().map(|url| url + &content.events_query);
    let stale_notice = if events.is_some() {
        stale_notice(api).await
    } else {
        html! {}
    };
    frame(
        api,
        page.path(),
        &content.title,
        events.as_deref(),
        &html! {
            (stale_notice)
            @for block in &content.blocks {
                @match block.live_id {
                    Some(name) => div id=(name) class="updated" { (block.content) },
                    None => (block.content),
                }
            }
        },
    )
}

/// Renders the notices that the script shows while the page gets no updates. By then, this node can't be asked for
/// the addresses of the others.
async fn stale_notice(api: &ApiState) -> Markup {
    let mut others = Vec::new();
    if api.backend.allows(&[Permission::Monitor], Resource::Cluster)
        && let Ok(cluster) = survey::cluster(api).await
    {
        others = cluster.members;
    }
    others.retain(|member| {
        member.id != api.backend.me()
            && matches!(member.state, MemberState::Up | MemberState::Down)
            && !member.addresses.http.is_empty()
    });
    others.sort_by_key(|member| member.state != MemberState::Up);
    others.truncate(MAX_OTHER_CONSOLES);
    html! {
        div id="lost" class="notice bad" role="alert" hidden {
            strong { "No updates from " (api.backend.name()) " since " time {} }
            p { "This page shows the cluster as it was then. The node may be down, or you may be cut off or signed out." }
            @if !others.is_empty() {
                p { "Other consoles: " @for member in &others { a href=(console_url(api, member)) { (member.name) } " " } }
            }
        }
        p id="paused" class="notice" hidden { "Paused: this page shows the cluster as it was at " time {} "." }
    }
}

pub(super) fn console_url(api: &ApiState, member: &MemberStatus) -> String {
    format!("{}://{}/console", api.config.tls.scheme(), member.addresses.http)
}

/// Renders a page without live updates, under the tab of `page`.
pub(super) fn static_page(
    api: &ApiState,
    page: &Page,
    status: StatusCode,
    title: &str,
    content: &Markup,
) -> Response {
    response(status, &frame(api, page.path(), title, None, content))
}

/// Renders an error page for a failed page load or form submission.
pub(super) fn error_page(api: &ApiState, page: &Page, problem: &Problem) -> Response {
    let back = html! { p { a href={ "/console/" (page.path()) } { "Back" } } };
    error_page_with(api, page, problem, &back)
}

/// Like [`error_page`], with `way_out` below the error.
pub(super) fn error_page_with(
    api: &ApiState,
    page: &Page,
    problem: &Problem,
    way_out: &Markup,
) -> Response {
    let status = StatusCode::from_u16(problem.status());
    let status = status.expect("problem kinds have valid status codes");
    static_page(api, page, status, problem.title(), &html! { (error_notice(problem)) (way_out) })
}

pub(super) fn error_notice(problem: &Problem) -> Markup {
    let detail = format::truncate(problem.detail(), MAX_DETAIL_CHARS);
    html! {
        div class="notice bad" role="alert" {
            strong { (problem.title()) }
            p { (format::prose(detail)) @if detail.len() < problem.detail().len() { "…" } }
            @if problem.outcome() == Outcome::Indeterminate {
                p { "Indeterminate: the write may appear later, completely or not at all." }
            }
        }
    }
}

/// Renders a page without navigation or cluster details.
pub(super) fn bare_page(title: &str, content: &Markup) -> Markup {
    document(
        &format!("{title} · Stator"),
        None,
        &html! {
            header class="top" { a class="brand" href="/console" { "Stator" } }
            main id="main" { h1 { (title) } (content) }
        },
    )
}

fn document(title: &str, events: Option<&str>, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                link rel="icon" href="/console/icon.svg" type="image/svg+xml";
                link rel="stylesheet" href="/console/style.css";
                script src="/console/console.js" defer {}
            }
            body data-events=[events] { (body) }
        }
    }
}

/// Renders the signed-in user and a sign-out button.
fn user(api: &ApiState) -> Markup {
    html! {
        @if api.backend.is_enforced() {
            form action="/console/sign-out" method="post" {
                span class="quiet" { (api.backend.caller().name()) } " "
                button { "Sign out" }
            }
        }
    }
}

fn frame(
    api: &ApiState,
    path: &str,
    title: &str,
    events: Option<&str>,
    content: &Markup,
) -> Markup {
    let name = api.backend.name();
    let ring = api.backend.view().ring.as_ref().map(|ring| ring.version.0);
    document(
        &format!("{title} · {name} · Stator"),
        events,
        &html! {
            a class="skip" href="#main" { "Skip to the content" }
            header class="top" {
                a class="brand" href="/console" { "Stator" }
                nav aria-label="Pages" {
                    @for (tab, label) in TABS {
                        @let current = (tab == path).then_some("page");
                        a href={ "/console" @if !tab.is_empty() { "/" } (tab) } aria-current=[current] {
                            (label)
                        }
                    }
                }
                div class="where" {
                    span { "as " strong { (name) } " sees it" }
                    @if let Some(ring) = ring { span class="quiet" { "ring " (ring) } }
                    // Hidden until the script runs, since live updates don't work without it.
                    button id="live" type="button" hidden aria-pressed="true" { "live" }
                    (user(api))
                }
            }
            main id="main" {
                h1 { (title) }
                (content)
            }
        },
    )
}
