//! The sign-in page and console sessions.
//!
//! A session is a cookie signed by the cluster, so every node accepts it. The cookie is `HttpOnly` and
//! `SameSite=Strict`. A session ends when the user signs out, or when the password or token that created it
//! is removed.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use http::header::SET_COOKIE;
use http::{HeaderValue, Method, StatusCode};
use maud::html;
use stator_core::access::{Denied, Permission};

use super::form::{self, Form};
use super::{format, layout, read_form};
use crate::access::{Caller, Claims, Credentials, Resource};
use crate::http::api_state::ApiState;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem};
use crate::http::sign_in::{self, Peer, SESSION_COOKIE};

/// The path of the sign-in page, relative to `/console`.
pub(super) const SIGN_IN: &str = "sign-in";
pub(super) const SIGN_OUT: &str = "sign-out";
/// The maximum length of a redirect URL. Nodes would reject anything longer.
const MAX_URL_BYTES: usize = 64 << 10;

/// `GET` and `POST /console/sign-in`.
pub(super) async fn sign_in(api: &ApiState, request: Request) -> HandlerResult {
    if *request.method() != Method::POST {
        Problem::require_read(request.method())?;
        let next = Form::parse(Target::from_request(&request).query).get("next").map(str::to_owned);
        return Ok(page(api, next.as_deref(), None));
    }
    let is_encrypted = request.extensions().get::<Peer>().is_some_and(|peer| peer.is_encrypted);
    let (form, _reservation) = read_form(api, request).await?;
    let (user, secret) =
        (form.get("user").unwrap_or_default(), form.raw("password").unwrap_or_default());
    let credentials = if user.is_empty() {
        Credentials::Token(secret.as_bytes())
    } else {
        Credentials::Password(user, secret.as_bytes())
    };
    let result = api.backend.sign_in(credentials).await;
    let pass = match (&result, &*api.backend.caller()) {
        (Ok(()), Caller::Operator) => Claims::Operator,
        (Ok(()), Caller::User(name, Some(id))) => Claims::User(name.clone(), *id),
        _ => {
            return Ok(page(api, form.get("next"), Some(format::truncate(user, 64))));
        }
    };
    let access = Arc::clone(&api.backend.view().access);
    let can_monitor =
        api.backend.caller().authorize(&access, Permission::Monitor, Resource::Cluster).is_ok();
    let landing_page = if can_monitor { "/console" } else { "/console/key" };
    let next = form.get("next").filter(|next| is_console_url(next) && *next != "/console");
    let next = next.unwrap_or(landing_page);
    Ok(with_cookie(
        layout::see_other(next),
        &api.config.access.sign(&api.backend.view().access, &pass),
        is_encrypted,
    ))
}

/// `POST /console/sign-out`.
pub(super) async fn sign_out(api: &ApiState, request: Request) -> HandlerResult {
    if *request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let session = sign_in::session(api, request.headers());
    read_form(api, request).await?;
    let result = match &session {
        Some(session) => api.config.access.sign_out(&*api.unguarded, session).await,
        None => Ok(()),
    };
    let response = match result {
        Ok(()) => layout::see_other("/console/sign-in"),
        Err(error) => {
            let content = html! {
                p class="notice bad" role="alert" {
                    "This browser has signed out, but a copy of its cookie may work until the session expires \
                     or its password or token is removed: " (error)
                }
            };
            layout::response(
                StatusCode::SERVICE_UNAVAILABLE,
                &layout::bare_page("Sign out", &content),
            )
        }
    };
    Ok(with_cookie(response, "", false))
}

/// Redirects to the sign-in page, which then returns to the requested URL.
pub(super) fn redirect_to_sign_in(request: &Request) -> Response {
    let target = request.uri().path_and_query().map_or("/console", |target| target.as_str());
    layout::see_other(&format!("/console/{SIGN_IN}?{}", form::query(&[("next", Some(target))])))
}

/// Whether `url` points into the console. Prevents open redirects.
fn is_console_url(url: &str) -> bool {
    let rest = url.strip_prefix("/console");
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
        && url.len() <= MAX_URL_BYTES
        && url.bytes().all(|byte| byte.is_ascii_graphic())
}

fn with_cookie(mut response: Response, value: &str, is_encrypted: bool) -> Response {
    let max_age = if value.is_empty() { 0 } else { crate::access::SESSION_TTL.as_secs() };
    let secure = if is_encrypted { "; Secure" } else { "" };
    let cookie = format!(
        "{SESSION_COOKIE}={value}; Path=/console; HttpOnly; SameSite=Strict; Max-Age={max_age}{secure}"
    );
    let cookie = HeaderValue::from_str(&cookie).expect("a signed text is base64");
    response.headers_mut().insert(SET_COOKIE, cookie);
    response
}

/// Renders the sign-in page. `failed_user` is the name from a failed attempt.
fn page(api: &ApiState, next: Option<&str>, failed_user: Option<&str>) -> Response {
    let status = if failed_user.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
    let next = next.filter(|next| is_console_url(next)).unwrap_or("/console");
    let content = html! {
        @if failed_user.is_some() {
            p class="notice bad" role="alert" { "The user, the password or the token is wrong." }
        }
        @if api.backend.missing_users() == Some(Denied::NoUsersYet) {
            p class="notice" {
                "This cluster has no users yet. Sign in with the admin token, or create a user with "
                code { "stator user add me --grant 'all:*' --grant cluster" } "."
            }
        } @else if !api.backend.is_enforced() {
            p class="notice" { "This cluster has no users, so nobody has to sign in. " a href="/console" { "Go to the console" } }
        }
        form class="grid" action="/console/sign-in" method="post" {
            input type="hidden" name="next" value=(next);
            label for="user" { "User" }
            input id="user" name="user" autocomplete="username" autocapitalize="none" value=[failed_user] autofocus[failed_user.is_none()];
            label for="password" { "Password or token" }
            input id="password" name="password" type="password" autocomplete="current-password" required autofocus[failed_user.is_some()];
            span {}
            div { button class="strong" { "Sign in" } }
        }
        p class="quiet" {
            "To sign in with a token, leave the user empty. Operators can use the admin token, which "
            code { "stator secret --admin" } " prints."
        }
    };
    layout::response(status, &layout::bare_page("Sign in", &content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_redirects_only_to_console() {
        for good in ["/console", "/console/key?bucket=b&key=k", "/console?x=1"] {
            assert!(is_console_url(good), "{good}");
        }
        for bad in
            ["", "/", "//evil.example", "/consoles", "https://evil.example/console", "/console\n"]
        {
            assert!(!is_console_url(bad), "{bad:?}");
        }
    }
}
