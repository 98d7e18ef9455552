//! The web console, which shows the cluster as this node sees it. Every node serves it at `/console`.
//!
//! ```text
//! content   a page's body, made of static and live blocks
//! layout    the frame of every page, and security headers
//! asset     style, script and icon: files in this directory
//! events    the stream of live updates, polled every second
//! survey    queries the other nodes, within limits
//! form      the parameters of a page, or a form; `origin` checks that a form came from the console
//! confirm   asks before a change that can't be undone
//! budget    limits the size of lists
//! session   the sign-in page
//! health    the cluster's health in words
//! steps     rates and latencies from the nodes' histories
//! overview, nodes, traffic, buckets, key, ring, changes   the pages
//! capacity, ring_diagram, plot, format   render the disk table, the ring, series, numbers and values
//! ```
//!
//! Pages work without the script, which only fetches updates. A page reads nothing that isn't available
//! through `/v1`, and its writes use the same guards and code paths. The templates escape all user data
//! (`docs/internals/decisions/0011-console.md`).
//!
//! A form writes only what the user has changed, and only over what they have seen. So no form is part of a
//! live block, and each one says in a hidden field what its page showed.

mod asset;
mod buckets;
mod budget;
mod capacity;
mod changes;
mod confirm;
mod content;
mod events;
mod form;
mod format;
mod health;
mod key;
mod layout;
mod nodes;
mod origin;
mod overview;
mod page;
mod plot;
mod ring;
mod ring_diagram;
mod session;
mod steps;
mod survey;
mod traffic;

use axum::extract::Request;
use axum::response::Response;
use http::{Method, StatusCode};
use maud::{Markup, html};

use self::form::Form;
use self::page::Page;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::memory::Reservation;

pub(super) use health::home;

/// The maximum number of fields in a form.
const MAX_FORM_FIELDS: usize = 10_000;

/// `/console` and everything below it.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    let path = subpath(&request);
    if let Some(asset) = asset::find(&path) {
        Problem::require_read(request.method())?;
        return Ok(asset.response(request.headers()));
    }
    match path.as_str() {
        session::SIGN_IN => return session::sign_in(&api, request).await,
        session::SIGN_OUT => return session::sign_out(&api, request).await,
        _ => {}
    }
    if let Some(page_path) = path.strip_prefix("events/") {
        Problem::require_read(request.method())?;
        let page = Page::parse(page_path, &query_form(&request))?.for_updates();
        page.authorize(&api)?;
        if page.events_url().is_none() {
            let detail = "this page has no live updates: open it without /events";
            return Err(Problem::new(kind::NO_SUCH_PATH, detail));
        }
        return events::handle(api, page);
    }
    match (request.method(), path.as_str()) {
        (&Method::POST, "key") => key::handle_post(&api, request).await,
        (&Method::POST, "buckets") => buckets::handle_post(&api, request).await,
        (&Method::POST, "changes") => changes::handle_post(&api, request).await,
        _ => {
            let page = Page::parse(&path, &query_form(&request));
            if let Ok(page) = &page
                && is_read(request.method())
                && matches!(page.authorize(&api), Err(problem) if problem.status() == 401)
            {
                return Ok(session::redirect_to_sign_in(&request));
            }
            serve_page(&api, page, request.method().clone()).await
        }
    }
}

/// The path below `/console`; empty for the overview.
fn subpath(request: &Request) -> String {
    let path = String::from_utf8_lossy(Target::from_request(request).path_after("/console"));
    path.trim_start_matches('/').to_owned()
}

fn query_form(request: &Request) -> Form {
    Form::parse(Target::from_request(request).query)
}

async fn serve_page(api: &ApiState, page: Result<Page, Problem>, method: Method) -> HandlerResult {
    if !is_read(&method) {
        let allowed = page.map_or("GET, HEAD", |page| page.methods());
        return Err(Problem::method_not_allowed(&method, allowed));
    }
    match page {
        Ok(page) => Ok(page_response(api, &page).await),
        Err(problem) => Err(problem),
    }
}

/// Renders a page, or an error page on failure.
async fn page_response(api: &ApiState, page: &Page) -> Response {
    match page.content(api).await {
        Ok(content) => {
            layout::response(StatusCode::OK, &layout::render_page(api, page, &content).await)
        }
        Err(problem) => layout::error_page(api, page, &problem),
    }
}

/// Reads a form submitted from a console page, and returns it with its memory reservation.
async fn read_form(api: &ApiState, request: Request) -> Result<(Form, Reservation), Problem> {
    origin::check(request.headers())?;
    let (parts, mut content) = request.into_parts();
    let buffered = crate::http::body::read_object(api, &parts.headers, &mut content).await?;
    if memchr::memchr_iter(b'&', &buffered.bytes).nth(MAX_FORM_FIELDS - 1).is_some() {
        let detail = format!("the form has more than {MAX_FORM_FIELDS} fields");
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    }
    Ok((Form::parse(&buffered.bytes), buffered.reservation))
}

/// Whether administrative forms need an admin token field, since forms can't send an `Authorization` header.
fn needs_token(api: &ApiState) -> bool {
    !api.config.is_loopback && !api.backend.is_enforced()
}

/// Renders the admin token field, unless the listener is on loopback or user permissions apply instead.
fn token_field(api: &ApiState) -> Markup {
    html! {
        @if needs_token(api) {
            label { "Admin token " input name="token" type="password" autocomplete="off"; }
        }
    }
}

fn check_token(api: &ApiState, form: &Form) -> Result<(), Problem> {
    if !needs_token(api) {
        return Ok(());
    }
    let authorization = form.get("token").map(|token| format!("Bearer {token}"));
    crate::http::guard::check_token(&api.config, authorization.as_ref().map(String::as_bytes))
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}
