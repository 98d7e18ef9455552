//! Authenticates a request by its `Authorization` header or the console's session cookie.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, COOKIE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};

use crate::access::{Caller, Credentials, Session};
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::problem::{Problem, auth_schemes, kind};

/// The name of the console's session cookie. Browsers only send it to console paths.
pub(super) const SESSION_COOKIE: &str = "stator-session";

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) address: Option<IpAddr>,
    pub(super) is_encrypted: bool,
}

/// Authenticates a request and returns the API state for its caller. Where permissions are not enforced, all
/// callers are anonymous.
pub(super) async fn authenticate(
    anonymous: &SharedApi,
    peer: Option<Peer>,
    path: &str,
    headers: &HeaderMap,
) -> Result<SharedApi, Problem> {
    let api = anonymous.for_caller(Caller::Anonymous, peer.and_then(|peer| peer.address));
    if !api.backend.is_enforced() {
        return Ok(api);
    }
    if let Some(header) = headers.get(AUTHORIZATION) {
        check_credentials(&api, header).await?;
    } else if path.starts_with("/console")
        && let Some(session) = session(&api, headers)
    {
        api.backend.set_caller(Caller::Session(Box::new(session)));
    }
    Ok(api)
}

/// Whether requests must be told apart, for their permissions or for the audit log.
pub(super) fn is_needed(anonymous: &SharedApi) -> bool {
    anonymous.backend.is_enforced() || anonymous.config.access.audit().is_some()
}

async fn check_credentials(api: &ApiState, header: &HeaderValue) -> Result<(), Problem> {
    let header = header.as_bytes();
    let strip_scheme = |scheme: &str| {
        let (start, rest) = header.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme.as_bytes()).then(|| rest.trim_ascii())
    };
    let result = if let Some(token) = strip_scheme("bearer ") {
        api.backend.sign_in(Credentials::Token(token)).await
    } else {
        let pair = strip_scheme("basic ").and_then(|text| STANDARD.decode(text).ok());
        let Some(pair) = pair else {
            return Err(bad_credentials("Authorization must be Basic or Bearer"));
        };
        let colon = pair.iter().position(|&byte| byte == b':').unwrap_or(pair.len());
        let name = String::from_utf8_lossy(&pair[..colon]);
        let password = pair.get(colon + 1..).unwrap_or_default();
        api.backend.sign_in(Credentials::Password(&name, password)).await
    };
    result.map_err(|_| match api.backend.missing_users() {
        Some(denied) => Problem::from(&denied),
        None => bad_credentials("the user, the password or the token is wrong"),
    })
}

pub(super) fn bad_credentials(detail: &str) -> Problem {
    Problem::new(kind::WRONG_PASSWORD, detail).with_header(WWW_AUTHENTICATE, auth_schemes())
}

/// Returns the session in the request's cookie, if it is valid.
pub(super) fn session(api: &ApiState, headers: &HeaderMap) -> Option<Session> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).map(str::trim);
    let text = pairs.find_map(|pair| pair.strip_prefix(SESSION_COOKIE)?.strip_prefix('='))?;
    api.config.access.session(&api.backend.view().access, text.as_bytes())
}
