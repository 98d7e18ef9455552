//! Host, origin and admin token checks. A web page must not be able to reach a node on the browser's machine,
//! and administration through a non-loopback listener requires the cluster's secret.
//!
//! On loopback, every request must name a loopback host, which defeats DNS rebinding, and must not come from
//! a foreign origin. On other addresses the node doesn't know its own names, so a page may write only if its
//! origin matches the request's host, and administration requires the token.
//!
//! Browsers report a request's origin, and pages can't forge it. Other clients send no origin and pass these
//! checks. A page can POST plain text or a form without a CORS preflight, so the content type proves nothing.

use std::net::IpAddr;
use std::sync::OnceLock;

use http::header::{AUTHORIZATION, CONNECTION, FORWARDED, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, Version};

use crate::access::constant_time_eq;
use crate::http::HttpConfig;
use crate::http::problem::{Intent, Problem, kind};
use crate::http::request_headers::RareHeaders;

/// The relation between the requesting page's site and the target, as reported by the browser.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The original host of a proxied request.
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The class of a route, which determines the checks that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteClass {
    /// Liveness and readiness probes, which may use any host name.
    Probe,
    /// Reading and writing data, and reading the cluster's state.
    Data,
    /// Changing the cluster or a bucket's properties.
    Admin,
}

/// The first `Host` header of a connection that named a loopback host. Later requests usually repeat it.
#[derive(Debug, Default)]
pub(super) struct LoopbackHost(OnceLock<Box<[u8]>>);

/// Requires exactly one `Host` header (RFC 9112, 3.2). With several, the node and a proxy could pick
/// different ones.
pub(super) fn check_one_host<B>(request: &Request<B>) -> Result<(), Problem> {
    let hosts = request.headers().iter().filter(|(name, _)| *name == HOST).count();
    let is_valid = match request.version() {
        Version::HTTP_11 => hosts == 1,
        _ => hosts < 2,
    };
    if is_valid {
        return Ok(());
    }
    let count = if hosts == 0 { "none".to_owned() } else { hosts.to_string() };
    let detail = format!("an HTTP/1.1 request must have one Host header, but this one has {count}");
    Err(Problem::new(kind::HOST_INVALID, detail)
        .with_header(CONNECTION, HeaderValue::from_static("close")))
}

pub(super) fn check<B>(
    config: &HttpConfig,
    request: &Request<B>,
    class: RouteClass,
    checks_permissions: bool,
    loopback_host: &LoopbackHost,
) -> Result<(), Problem> {
    if class == RouteClass::Probe {
        return Ok(());
    }
    let is_write = Intent::from_method(request.method()) == Intent::Write;
    if config.is_loopback {
        check_host(request, loopback_host)?;
        check_origin(request.headers())?;
        // Any loopback origin may write. Without `Origin`, fall back to the browser's other headers.
        let has_origin = request.headers().has(&ORIGIN);
        return if is_write && !has_origin { check_same_origin(request) } else { Ok(()) };
    }
    if is_write {
        check_same_origin(request)?;
    }
    // Even a listener that was opened to everybody keeps administration to those with the secret.
    if class == RouteClass::Admin && !checks_permissions {
        let authorization = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
        return check_token(config, authorization);
    }
    Ok(())
}

/// Rejects cross-origin writes.
fn check_same_origin<B>(request: &Request<B>) -> Result<(), Problem> {
    let authority = request.uri().authority().map(Authority::as_str);
    if is_same_origin(request.headers(), authority) != Some(false) {
        return Ok(());
    }
    let from = request.headers().find(&ORIGIN).map_or("elsewhere".into(), |origin| {
        format!("{:?}", String::from_utf8_lossy(origin.as_bytes()))
    });
    let detail = format!(
        "the request comes from a page of {from}, which is not allowed to change anything here: \
         send it from a program, or from a page of this host; a proxy must preserve the Host \
         header or send X-Forwarded-Host"
    );
    Err(Problem::new(kind::FOREIGN_ORIGIN, detail))
}

/// Whether a browser request is same-origin, or `None` if it doesn't come from a web page. `authority` is the
/// host in the request target, if any.
pub(super) fn is_same_origin(headers: &HeaderMap, authority: Option<&str>) -> Option<bool> {
    // Browsers only send this header over HTTPS or to loopback.
    if let Some(site) = headers.find(&SEC_FETCH_SITE) {
        return Some(site == "same-origin" || site == "none");
    }
    let origin = headers.find(&ORIGIN)?.to_str().unwrap_or_default();
    let Some((_, origin)) = origin.split_once("://") else { return Some(false) };
    // The forwarding headers can be trusted here, because a page can't set them without a CORS preflight.
    let forwarded = headers.get_all(FORWARDED_HOST).iter().filter_map(|value| value.to_str().ok());
    let forwarded = forwarded.flat_map(|value| value.split(',')).map(str::trim);
    let standard = headers.get_all(FORWARDED).iter().filter_map(|value| value.to_str().ok());
    let standard = standard.flat_map(|value| value.split([',', ';'])).filter_map(|pair| {
        let (name, host) = pair.trim().split_once('=')?;
        name.eq_ignore_ascii_case("host").then(|| host.trim_matches('"'))
    });
    let host_header = headers.get(HOST).and_then(|value| value.to_str().ok());
    let mut hosts = host_header.into_iter().chain(authority).chain(forwarded).chain(standard);
    Some(hosts.any(|host| host_matches(host, origin)))
}

/// Whether `origin` matches `host`. Proxies often forward the host without its port.
fn host_matches(host: &str, origin: &str) -> bool {
    let has_port = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let bare = match origin.rsplit_once(':') {
        Some((bare, _)) if has_port(origin) && !has_port(host) => bare,
        _ => origin,
    };
    !host.is_empty() && host.eq_ignore_ascii_case(bare)
}

fn check_host<B>(request: &Request<B>, known: &LoopbackHost) -> Result<(), Problem> {
    if let Some(authority) = request.uri().authority() {
        require_loopback(authority.host())?;
    }
    for (_, value) in request.headers().iter().filter(|(name, _)| *name == HOST) {
        if known.0.get().is_some_and(|host| **host == *value.as_bytes()) {
            continue;
        }
        let authority = value.to_str().ok().and_then(|text| text.parse::<Authority>().ok());
        require_loopback(authority.as_ref().map_or("", Authority::host))?;
        known.0.get_or_init(|| value.as_bytes().into());
    }
    Ok(())
}

fn require_loopback(host: &str) -> Result<(), Problem> {
    if is_loopback(host) {
        return Ok(());
    }
    let detail = format!(
        "this node listens on loopback, but the request is for the host {host:?}: use localhost or \
         127.0.0.1, or let the node listen on another address"
    );
    Err(Problem::new(kind::FOREIGN_HOST, detail))
}

fn check_origin(headers: &HeaderMap) -> Result<(), Problem> {
    for value in headers.find_all(&ORIGIN) {
        let origin = value.to_str().ok().and_then(|text| text.parse::<Uri>().ok());
        let host = origin.as_ref().and_then(Uri::host).unwrap_or("");
        if !is_loopback(host) {
            let detail = format!(
                "the request comes from a page of {:?}, but this node listens on loopback, where \
                 only pages from loopback are allowed",
                String::from_utf8_lossy(value.as_bytes())
            );
            return Err(Problem::new(kind::FOREIGN_ORIGIN, detail));
        }
    }
    Ok(())
}

fn is_loopback(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    bare.eq_ignore_ascii_case("localhost")
        || bare.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Checks that the `Authorization` header value carries the admin token.
pub(super) fn check_token(
    config: &HttpConfig,
    authorization: Option<&[u8]>,
) -> Result<(), Problem> {
    let Some(token) = &config.admin_token else {
        let detail = "this node has no cluster secret, so it can be administered only on loopback: \
                      set a secret, or let the node listen on loopback";
        return Err(Problem::new(kind::ADMIN_DISABLED, detail));
    };
    let Some(authorization) = authorization else {
        let detail = "administration on an address other than loopback requires `Authorization: \
                      Bearer` with the admin token of the cluster's secret";
        return Err(Problem::new(kind::UNAUTHORIZED, detail));
    };
    let scheme =
        authorization.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "));
    if scheme && constant_time_eq(authorization[7..].trim_ascii(), token.as_bytes()) {
        return Ok(());
    }
    let detail = "the admin token does not match this cluster's secret";
    Err(Problem::new(kind::FORBIDDEN, detail))
}

#[cfg(test)]
mod tests;
