//! Who a request comes from: by `Authorization`, or by the console's cookie.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, COOKIE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};

use crate::access::{Caller, Credentials, Session};
use crate::http::front::{Front, Shared};
use crate::http::problem::{Problem, kind, schemes};

/// The cookie of the console's sessions. Browsers send it only to the console.
pub(super) const SESSION: &str = "stator-session";

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) address: Option<IpAddr>,
    pub(super) is_encrypted: bool,
}

/// The API for the client that has sent a request. As long as there are no users, all clients are alike.
pub(super) async fn front_of(
    everybody: &Shared,
    peer: Option<Peer>,
    (path, headers): (&str, &HeaderMap),
) -> Result<Shared, Problem> {
    let view = everybody.backend.view();
    if !view.access.is_enforced() && everybody.config.access.audit().is_none() {
        return Ok(Shared::clone(everybody));
    }
    let front = everybody.of(Caller::Anonymous, peer.and_then(|peer| peer.address));
    if !view.access.is_enforced() {
        return Ok(front);
    }
    if let Some(given) = headers.get(AUTHORIZATION) {
        authorize(&front, given).await?;
    } else if path.starts_with("/console")
        && let Some(session) = session(&front, headers)
    {
        front.client.become_somebody_else(Caller::Session(Box::new(session)));
    }
    Ok(front)
}

async fn authorize(front: &Front, given: &HeaderValue) -> Result<(), Problem> {
    let given = given.as_bytes();
    let after = |scheme: &str| {
        let (start, rest) = given.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme.as_bytes()).then(|| rest.trim_ascii())
    };
    let signed_in = if let Some(token) = after("bearer ") {
        front.client.sign_in(Credentials::Token(token)).await
    } else {
        let pair = after("basic ").and_then(|text| STANDARD.decode(text).ok());
        let Some(pair) = pair else { return Err(wrong("Authorization must be Basic or Bearer")) };
        let colon = pair.iter().position(|&byte| byte == b':').unwrap_or(pair.len());
        let name = String::from_utf8_lossy(&pair[..colon]);
        let password = pair.get(colon + 1..).unwrap_or_default();
        front.client.sign_in(Credentials::Password(&name, password)).await
    };
    signed_in.map_err(|_| wrong("the user, the password or the token is wrong"))
}

pub(super) fn wrong(detail: &str) -> Problem {
    Problem::new(kind::WRONG_PASSWORD, detail).with_header(WWW_AUTHENTICATE, schemes())
}

/// The session that the cookie of a request proves.
pub(super) fn session(front: &Front, headers: &HeaderMap) -> Option<Session> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).map(str::trim);
    let text = pairs.find_map(|pair| pair.strip_prefix(SESSION)?.strip_prefix('='))?;
    front.config.access.session(&front.backend.view().access, text.as_bytes())
}
