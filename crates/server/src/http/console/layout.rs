//! The frame of every page, and headers that make browsers load nothing from elsewhere, run nothing
//! inline, and show the page in no foreign frame.

use axum::body::Body;
use axum::response::Response;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use maud::{DOCTYPE, Markup, html};
use stator_core::protocol::request::Outcome;

use super::content::Content;
use super::page::{Page, TABS};
use super::show;
use crate::http::front::Front;
use crate::http::problem::Problem;

/// What a browser may load, and where it may send forms: only to this node.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// An error may repeat a field of a form, which can be as large as an object.
const MAX_DETAIL_CHARS: usize = 4096;

/// The headers that all answers of the console have.
pub(super) fn guard(headers: &mut HeaderMap) {
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // A stricter policy would hide the origin of forms, which would then be refused.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
}

pub(super) fn response(status: StatusCode, page: &Markup) -> Response {
    let mut response = Response::new(Body::from(page.0.clone()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    guard(headers);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Redirects to another page after a change, so that a reload does not repeat the change.
pub(super) fn see_other(address: &str) -> Response {
    let mut response = response(StatusCode::SEE_OTHER, &html! {});
    let address = HeaderValue::from_str(address).expect("an address is percent-encoded");
    response.headers_mut().insert(LOCATION, address);
    response
}

pub(super) fn whole(front: &Front, page: &Page, content: &Content) -> Markup {
    let events = page.events();
    frame(
        front,
        page.place(),
        &content.title,
        events.as_deref(),
        &html! {
            @for block in &content.blocks {
                @match block.live {
                    Some(name) => div id=(name) { (block.content) },
                    None => (block.content),
                }
            }
        },
    )
}

/// A page that shows why it could not be made, or why a change failed.
pub(super) fn trouble(front: &Front, page: &Page, problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.status());
    let content =
        html! { (refusal(problem)) p { a href={ "/console/" (page.place()) } { "Back" } } };
    let page = frame(front, page.place(), problem.title(), None, &content);
    response(status.expect("the table of kinds names statuses that exist"), &page)
}

pub(super) fn refusal(problem: &Problem) -> Markup {
    let detail = show::start(problem.detail(), MAX_DETAIL_CHARS);
    html! {
        div class="notice bad" role="alert" {
            strong { (problem.title()) }
            p { (show::prose(detail)) @if detail.len() < problem.detail().len() { "…" } }
            @if problem.outcome() == Outcome::Indeterminate {
                p { "Indeterminate: the write may appear later, completely or not at all." }
            }
        }
    }
}

/// A page that shows nothing of the cluster.
pub(super) fn bare(title: &str, content: &Markup) -> Markup {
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

/// Who has signed in, with a button to end that.
fn user(front: &Front) -> Markup {
    html! {
        @if front.client.is_enforced() {
            form action="/console/sign-out" method="post" {
                span class="quiet" { (front.client.caller().name()) } " "
                button { "Sign out" }
            }
        }
    }
}

fn frame(
    front: &Front,
    place: &str,
    title: &str,
    events: Option<&str>,
    content: &Markup,
) -> Markup {
    let name = front.backend.name();
    let ring = front.backend.view().ring.as_ref().map(|ring| ring.version.0);
    document(
        &format!("{title} · {name} · Stator"),
        events,
        &html! {
            a class="skip" href="#main" { "Skip to the content" }
            header class="top" {
                a class="brand" href="/console" { "Stator" }
                nav aria-label="Pages" {
                    @for (tab, called) in TABS {
                        @let current = (tab == place).then_some("page");
                        a href={ "/console" @if !tab.is_empty() { "/" } (tab) } aria-current=[current] {
                            (called)
                        }
                    }
                }
                div class="where" {
                    span { "as " strong { (name) } " sees it" }
                    @if let Some(ring) = ring { span class="quiet" { "ring " (ring) } }
                    // Shown by the script, since pages are not kept up to date without it.
                    button id="live" type="button" hidden aria-pressed="true" { "live" }
                    (user(front))
                }
            }
            main id="main" {
                h1 { (title) }
                (content)
            }
        },
    )
}
