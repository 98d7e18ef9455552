//! Decides who may send requests. A web page that is open in a browser must not reach a node on the
//! same machine, and through a listener that is not on loopback, administration requires the
//! cluster's secret.
//!
//! On loopback, every request must name a loopback host. A foreign page that points its own name to
//! 127.0.0.1 does not do that. The request must also not come from a foreign page. On other
//! addresses, the node does not know its own names: a page may change something if it came from the
//! host that it sends the request to, and administration requires the token.
//!
//! Browsers report where a request comes from, and no page can forge that. Other programs report
//! nothing and are allowed everything. A page can send a POST without asking first if its body is
//! plain text or a form, so the type of a body proves nothing.

use std::net::IpAddr;

use http::header::{AUTHORIZATION, CONNECTION, FORWARDED, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, Version};

use crate::access::same;
use crate::http::HttpConfig;
use crate::http::problem::{Intent, Problem, kind};

/// How the browser relates a page to the site of its request.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The host that a proxy received the request for.
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The kind of a request, which decides from where it may come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteClass {
    /// Asking whether the node is alive or ready. Monitoring may use any name of the node.
    Probe,
    /// Reading and writing data, and reading the cluster's state.
    Data,
    /// Changing the cluster or a bucket's properties.
    Admin,
}

/// Refuses a request that does not name exactly one host (RFC 9112, 3.2): a node and a proxy in front
/// of it could take different ones.
pub(super) fn check_one_host<B>(request: &Request<B>) -> Result<(), Problem> {
    let hosts = request.headers().get_all(HOST).iter().count();
    let is_right = match request.version() {
        Version::HTTP_11 => hosts == 1,
        _ => hosts < 2,
    };
    if is_right {
        return Ok(());
    }
    let found = if hosts == 0 { "none".to_owned() } else { hosts.to_string() };
    let detail = format!("an HTTP/1.1 request must have one Host header, but this one has {found}");
    Err(Problem::new(kind::HOST_INVALID, detail)
        .with_header(CONNECTION, HeaderValue::from_static("close")))
}

pub(super) fn check<B>(
    config: &HttpConfig,
    request: &Request<B>,
    (class, has_users): (RouteClass, bool),
) -> Result<(), Problem> {
    if class == RouteClass::Probe {
        return Ok(());
    }
    let changes = Intent::of(request.method()) == Intent::Write;
    if config.is_loopback {
        check_host(request)?;
        check_origin(request.headers())?;
        // Any loopback origin may change something. Without one, the browser's other headers decide.
        let says_origin = request.headers().contains_key(ORIGIN);
        return if changes && !says_origin { check_page(request) } else { Ok(()) };
    }
    if changes {
        check_page(request)?;
    }
    // With users, their rights decide.
    if class == RouteClass::Admin && !has_users {
        let given = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
        return check_token(config, given);
    }
    Ok(())
}

/// Refuses a change that comes from a foreign page.
fn check_page<B>(request: &Request<B>) -> Result<(), Problem> {
    let authority = request.uri().authority().map(Authority::as_str);
    if is_own_page(request.headers(), authority) != Some(false) {
        return Ok(());
    }
    let from = request.headers().get(ORIGIN).map_or("elsewhere".into(), |origin| {
        format!("{:?}", String::from_utf8_lossy(origin.as_bytes()))
    });
    let detail = format!(
        "the request comes from a page of {from}, which is not allowed to change anything here: \
         send it from a program, or from a page of this host; a proxy must preserve the Host \
         header or send X-Forwarded-Host"
    );
    Err(Problem::new(kind::FOREIGN_ORIGIN, detail))
}

/// Whether a request comes from a page of the host that it was sent to. `authority` is the host in
/// the request's target, if any. None if the request does not come from a page.
pub(super) fn is_own_page(headers: &HeaderMap, authority: Option<&str>) -> Option<bool> {
    // Browsers send this header only to hosts with TLS and to loopback.
    if let Some(site) = headers.get(SITE) {
        return Some(site == "same-origin" || site == "none");
    }
    let origin = headers.get(ORIGIN)?.to_str().unwrap_or_default();
    let Some((_, origin)) = origin.split_once("://") else { return Some(false) };
    // No page can set these two headers without asking first.
    let forwarded = headers.get_all(FORWARDED_HOST).iter().filter_map(|value| value.to_str().ok());
    let forwarded = forwarded.flat_map(|value| value.split(',')).map(str::trim);
    let standard = headers.get_all(FORWARDED).iter().filter_map(|value| value.to_str().ok());
    let standard = standard.flat_map(|value| value.split([',', ';'])).filter_map(|pair| {
        let (name, host) = pair.trim().split_once('=')?;
        name.eq_ignore_ascii_case("host").then(|| host.trim_matches('"'))
    });
    let asked = headers.get(HOST).and_then(|value| value.to_str().ok());
    let mut hosts = asked.into_iter().chain(authority).chain(forwarded).chain(standard);
    Some(hosts.any(|host| is_host_of(host, origin)))
}

/// Whether a page of `origin` came from `host`. Proxies often pass on a host without its port.
fn is_host_of(host: &str, origin: &str) -> bool {
    let has_port = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let bare = match origin.rsplit_once(':') {
        Some((bare, _)) if has_port(origin) && !has_port(host) => bare,
        _ => origin,
    };
    !host.is_empty() && host.eq_ignore_ascii_case(bare)
}

fn check_host<B>(request: &Request<B>) -> Result<(), Problem> {
    if let Some(authority) = request.uri().authority() {
        local_host(authority.host())?;
    }
    for value in request.headers().get_all(HOST) {
        let authority = value.to_str().ok().and_then(|text| text.parse::<Authority>().ok());
        local_host(authority.as_ref().map_or("", Authority::host))?;
    }
    Ok(())
}

fn local_host(host: &str) -> Result<(), Problem> {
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
    for value in headers.get_all(ORIGIN) {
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

/// Refuses requests without the admin token. `given` is the value of `Authorization`.
pub(super) fn check_token(config: &HttpConfig, given: Option<&[u8]>) -> Result<(), Problem> {
    let Some(token) = &config.admin_token else {
        let detail = "this node has no cluster secret, so it can be administered only on loopback: \
                      set a secret, or let the node listen on loopback";
        return Err(Problem::new(kind::ADMIN_DISABLED, detail));
    };
    let Some(given) = given else {
        let detail = "administration on an address other than loopback requires `Authorization: \
                      Bearer` with the admin token of the cluster's secret";
        return Err(Problem::new(kind::UNAUTHORIZED, detail));
    };
    let scheme = given.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "));
    if scheme && same(given[7..].trim_ascii(), token.as_bytes()) {
        return Ok(());
    }
    let detail = "the admin token does not match this cluster's secret";
    Err(Problem::new(kind::FORBIDDEN, detail))
}

#[cfg(test)]
mod tests;
