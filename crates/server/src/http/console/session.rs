//! The page on which people sign in, and their sessions.
//!
//! A session is a cookie that this cluster has signed, so that every node accepts it. Scripts can't read it, and browsers
//! send it only with requests that come from the console's own pages. It ends when its user signs out, or when the password
//! or token is removed with which it began.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use http::header::SET_COOKIE;
use http::{HeaderValue, Method, StatusCode};
use maud::html;
use stator_core::access::Permission;

use super::form::{self, Form};
use super::{layout, sent, show};
use crate::access::{Caller, Credentials, On, Pass};
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem};
use crate::http::sign_in::{self, Peer, SESSION};

/// The path of the page below `/console`.
pub(super) const SIGN_IN: &str = "sign-in";
pub(super) const SIGN_OUT: &str = "sign-out";
/// No node accepts a longer address.
const MAX_ADDRESS_BYTES: usize = 64 << 10;

/// `GET` and `POST /console/sign-in`.
pub(super) async fn sign_in(front: &Front, request: Request) -> Answer {
    if *request.method() != Method::POST {
        Problem::unless_read(request.method())?;
        let next = Form::read(Target::of(&request).query).get("next").map(str::to_owned);
        return Ok(page(front, next.as_deref(), None));
    }
    let is_encrypted = request.extensions().get::<Peer>().is_some_and(|peer| peer.is_encrypted);
    let (form, _held) = sent(front, request).await?;
    let (user, secret) =
        (form.get("user").unwrap_or_default(), form.raw("password").unwrap_or_default());
    let given = if user.is_empty() {
        Credentials::Token(secret.as_bytes())
    } else {
        Credentials::Password(user, secret.as_bytes())
    };
    let signed_in = front.client.sign_in(given).await;
    let pass = match (&signed_in, &*front.client.caller()) {
        (Ok(()), Caller::Operator) => Pass::Operator,
        (Ok(()), Caller::User(name, Some(id))) => Pass::User(name.clone(), *id),
        _ => {
            return Ok(page(front, form.get("next"), Some(show::start(user, 64))));
        }
    };
    let access = Arc::clone(&front.backend.view().access);
    let may_see_all = front.client.caller().may(&access, Permission::Monitor, On::Cluster).is_ok();
    let first = if may_see_all { "/console" } else { "/console/key" };
    let next = form.get("next").filter(|next| is_of_console(next) && *next != "/console");
    let next = next.unwrap_or(first);
    Ok(with_cookie(
        layout::see_other(next),
        &front.config.access.sign(&front.backend.view().access, &pass),
        is_encrypted,
    ))
}

/// `POST /console/sign-out`.
pub(super) async fn sign_out(front: &Front, request: Request) -> Answer {
    if *request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let session = sign_in::session(front, request.headers());
    sent(front, request).await?;
    let ended = match &session {
        Some(session) => front.config.access.sign_out(&*front.unguarded, session).await,
        None => Ok(()),
    };
    let response = match ended {
        Ok(()) => layout::see_other("/console/sign-in"),
        Err(error) => {
            let content = html! {
                p class="notice bad" role="alert" {
                    "This browser has signed out, but a copy of its cookie may work until the session expires \
                     or its password or token is removed: " (error)
                }
            };
            layout::response(StatusCode::SERVICE_UNAVAILABLE, &layout::bare("Sign out", &content))
        }
    };
    Ok(with_cookie(response, "", false))
}

/// Leads a browser to the page where people sign in, and back afterwards.
pub(super) fn first_sign_in(request: &Request) -> Response {
    let wanted = request.uri().path_and_query().map_or("/console", |wanted| wanted.as_str());
    layout::see_other(&format!("/console/{SIGN_IN}?{}", form::query(&[("next", Some(wanted))])))
}

/// Whether an address is a page of the console, and not one of another site.
fn is_of_console(address: &str) -> bool {
    let rest = address.strip_prefix("/console");
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
        && address.len() <= MAX_ADDRESS_BYTES
        && address.bytes().all(|byte| byte.is_ascii_graphic())
}

fn with_cookie(mut response: Response, value: &str, is_encrypted: bool) -> Response {
    let lasts = if value.is_empty() { 0 } else { crate::access::SESSION.as_secs() };
    let secure = if is_encrypted { "; Secure" } else { "" };
    let cookie = format!(
        "{SESSION}={value}; Path=/console; HttpOnly; SameSite=Strict; Max-Age={lasts}{secure}"
    );
    let cookie = HeaderValue::from_str(&cookie).expect("a signed text is base64");
    response.headers_mut().insert(SET_COOKIE, cookie);
    response
}

/// The page where people sign in. `refused` is the user who has tried in vain.
fn page(front: &Front, next: Option<&str>, refused: Option<&str>) -> Response {
    let status = if refused.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
    let next = next.filter(|next| is_of_console(next)).unwrap_or("/console");
    let content = html! {
        @if refused.is_some() {
            p class="notice bad" role="alert" { "The user, the password or the token is wrong." }
        }
        @if !front.client.is_enforced() {
            p class="notice" { "This cluster has no users, so nobody has to sign in. " a href="/console" { "Go to the console" } }
        }
        form class="grid" action="/console/sign-in" method="post" {
            input type="hidden" name="next" value=(next);
            label for="user" { "User" }
            input id="user" name="user" autocomplete="username" autocapitalize="none" value=[refused] autofocus[refused.is_none()];
            label for="password" { "Password or token" }
            input id="password" name="password" type="password" autocomplete="current-password" required autofocus[refused.is_some()];
            span {}
            div { button class="strong" { "Sign in" } }
        }
        p class="quiet" {
            "To sign in with a token, leave the user empty. Operators can use the admin token, which "
            code { "stator secret --admin" } " prints."
        }
    };
    layout::response(status, &layout::bare("Sign in", &content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_the_console_follow_a_sign_in() {
        for good in ["/console", "/console/key?bucket=b&key=k", "/console?x=1"] {
            assert!(is_of_console(good), "{good}");
        }
        for bad in
            ["", "/", "//evil.example", "/consoles", "https://evil.example/console", "/console\n"]
        {
            assert!(!is_of_console(bad), "{bad:?}");
        }
    }
}
