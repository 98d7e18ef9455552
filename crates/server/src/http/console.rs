//! The console shows the cluster to people, as this node sees it. Every node serves it at `/console`.
//!
//! ```text
//! content   a page without its frame: blocks, some of which are kept up to date
//! layout    the frame of every page, and headers that keep foreign content out
//! asset     style, script and icon: files in this folder
//! events    the stream that keeps a page up to date, with a check every second
//! survey    what only the other nodes know: asks them, within limits
//! form      the parameters of a page, or a form; `origin` checks that a form came from the console
//! budget    limits the size of lists
//! session   the page on which people sign in
//! health    the cluster's health in words
//! steps     rates and latencies from the nodes' histories
//! overview, nodes, traffic, buckets, key, ring, changes   the pages
//! capacity, ring_diagram, plot, show   draw the table of disks, the ring, series, numbers and values
//! ```
//!
//! Pages are complete without the script, which only fetches what has changed. A page reads only what
//! anybody can read through `/v1`. What it writes passes the same guards and takes the same way as
//! through `/v1`. The templates escape everything that users have stored
//! (`docs/internals/decisions/0011-console.md`).

mod asset;
mod buckets;
mod budget;
mod capacity;
mod changes;
mod content;
mod events;
mod form;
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
mod show;
mod steps;
mod survey;
mod traffic;

use axum::extract::Request;
use axum::response::Response;
use http::{Method, StatusCode};

use self::form::Form;
use self::page::Page;
use crate::http::front::{Front, Shared};
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem, kind};
use crate::memory::Reservation;

pub(super) use health::home;

/// A form has a field for each entry of a value's metadata, and a few more.
const MAX_FORM_FIELDS: usize = 10_000;

/// `/console` and everything below it.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    let place = place(&request);
    if let Some(asset) = asset::named(&place) {
        Problem::unless_read(request.method())?;
        return Ok(asset.answer(request.headers()));
    }
    match place.as_str() {
        session::SIGN_IN => return session::sign_in(&front, request).await,
        session::SIGN_OUT => return session::sign_out(&front, request).await,
        _ => {}
    }
    if let Some(of) = place.strip_prefix("events/") {
        Problem::unless_read(request.method())?;
        let page = Page::read(of, &asked(&request))?.for_updates();
        page.check(&front)?;
        if page.events().is_none() {
            let detail = "this page does not keep itself up to date: open it without /events";
            return Err(Problem::new(kind::NO_SUCH_PATH, detail));
        }
        return events::answer(front, page);
    }
    match (request.method(), place.as_str()) {
        (&Method::POST, "key") => key::posted(&front, request).await,
        (&Method::POST, "buckets") => buckets::posted(&front, request).await,
        (&Method::POST, "changes") => changes::posted(&front, request).await,
        _ => {
            let page = Page::read(&place, &asked(&request));
            if let Ok(page) = &page
                && is_read(request.method())
                && matches!(page.check(&front), Err(problem) if problem.status() == 401)
            {
                return Ok(session::first_sign_in(&request));
            }
            shown(&front, page, request.method().clone()).await
        }
    }
}

/// The path below `/console`; empty for the first page.
fn place(request: &Request) -> String {
    let path = String::from_utf8_lossy(Target::of(request).behind("/console"));
    path.trim_start_matches('/').to_owned()
}

fn asked(request: &Request) -> Form {
    Form::read(Target::of(request).query)
}

async fn shown(front: &Front, page: Result<Page, Problem>, method: Method) -> Answer {
    if !is_read(&method) {
        let allowed = page.map_or("GET, HEAD", |page| page.methods());
        return Err(Problem::method_not_allowed(&method, allowed));
    }
    match page {
        Ok(page) => Ok(page_response(front, &page).await),
        Err(problem) => Err(problem),
    }
}

/// A page, or the error that prevents it.
async fn page_response(front: &Front, page: &Page) -> Response {
    match page.content(front).await {
        Ok(content) => layout::response(StatusCode::OK, &layout::whole(front, page, &content)),
        Err(problem) => layout::trouble(front, page, &problem),
    }
}

/// Reads a form that one of the console's pages has sent. Returns it with its reserved memory.
async fn sent(front: &Front, request: Request) -> Result<(Form, Reservation), Problem> {
    origin::check(request.headers())?;
    let (parts, mut content) = request.into_parts();
    let held = crate::http::body::object(front, &parts.headers, &mut content).await?;
    if memchr::memchr_iter(b'&', &held.bytes).nth(MAX_FORM_FIELDS - 1).is_some() {
        let detail = format!("the form has more than {MAX_FORM_FIELDS} fields");
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    }
    Ok((Form::read(&held.bytes), held.part))
}

/// Whether an administrative form needs a field for the token. A form can't send `Authorization`.
fn needs_token(front: &Front) -> bool {
    !front.config.is_loopback && !front.client.is_enforced()
}

fn check_token(front: &Front, form: &Form) -> Result<(), Problem> {
    if !needs_token(front) {
        return Ok(());
    }
    let given = form.get("token").map(|token| format!("Bearer {token}"));
    crate::http::guard::check_token(&front.config, given.as_ref().map(String::as_bytes))
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}
