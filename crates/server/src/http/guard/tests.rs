use super::*;

fn check(
    config: &HttpConfig,
    request: &Request<()>,
    class: RouteClass,
    has_users: bool,
) -> Result<(), Problem> {
    super::check(config, request, class, has_users, &LoopbackHost::default())
}

fn request(headers: &[(&str, &str)]) -> Request<()> {
    let mut builder = Request::builder().uri("/v1/cluster/discard");
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    builder.body(()).expect("the test's own headers")
}

fn allowed_on_loopback(headers: &[(&str, &str)]) -> bool {
    check(&HttpConfig::default(), &request(headers), RouteClass::Admin, false).is_ok()
}

#[test]
fn loopback_accepts_only_loopback_hosts() {
    for host in ["localhost", "LocalHost:7411", "127.0.0.1:7411", "127.8.9.1", "[::1]:7411"] {
        assert!(allowed_on_loopback(&[("host", host)]), "{host}");
    }
    for host in ["evil.example", "127.0.0.1.evil.example", "192.168.0.1:7411", "", "a b"] {
        assert!(!allowed_on_loopback(&[("host", host)]), "{host}");
    }
}

#[test]
fn loopback_rejects_foreign_origins() {
    for origin in ["http://localhost:3000", "http://127.0.0.1:7411", "http://[::1]:7411"] {
        assert!(allowed_on_loopback(&[("host", "localhost"), ("origin", origin)]), "{origin}");
    }
    for origin in ["null", "http://evil.example", "https://localhost.evil.example", "file://"] {
        assert!(!allowed_on_loopback(&[("host", "localhost"), ("origin", origin)]), "{origin}");
    }
}

#[test]
fn every_host_header_is_checked() {
    assert!(!allowed_on_loopback(&[("host", "localhost"), ("host", "evil.example")]));
}

#[test]
fn target_authority_is_checked_as_host() {
    let foreign = Request::builder().uri("http://evil.example/livez").body(()).expect("a request");
    assert!(check(&HttpConfig::default(), &foreign, RouteClass::Data, false).is_err());
}

#[test]
fn remote_admin_requires_token() {
    let config = HttpConfig {
        is_loopback: false,
        admin_token: Some("s3cret".to_owned()),
        ..HttpConfig::default()
    };
    let is_allowed =
        |headers: &[(&str, &str)], class| check(&config, &request(headers), class, false).is_ok();
    assert!(is_allowed(&[("host", "n1.example")], RouteClass::Data));
    assert!(!is_allowed(&[], RouteClass::Admin));
    for wrong in ["Bearer s3cres", "Bearer s3cre", "Bearer s3crett", "Basic s3cret", "Bearer", ""] {
        assert!(!is_allowed(&[("authorization", wrong)], RouteClass::Admin), "{wrong}");
    }
    assert!(is_allowed(&[("authorization", "bearer s3cret")], RouteClass::Admin));

    let no_secret = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let empty_token = request(&[("authorization", "Bearer ")]);
    assert!(check(&no_secret, &empty_token, RouteClass::Admin, false).is_err());
}

/// Covers the header combinations that browsers and proxies send.
#[test]
fn remote_writes_require_same_origin() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let is_allowed = |method: &str, headers: &[(&str, &str)]| {
        let mut req = request(&[&[("host", "n1.example:7411")], headers].concat());
        *req.method_mut() = method.parse().expect("a method");
        check(&config, &req, RouteClass::Data, false).is_ok()
    };
    let site = |site| ("sec-fetch-site", site);
    let origin = |origin| ("origin", origin);
    for same_origin in [
        &[][..],
        &[origin("http://n1.example:7411")],
        &[origin("http://N1.example:7411"), ("content-type", "text/plain")],
        &[origin("https://data.example"), site("same-origin")],
        &[origin("https://data.example"), ("x-forwarded-host", "data.example")],
        &[origin("https://data.example:8443"), ("x-forwarded-host", "data.example")],
        &[origin("https://data.example"), ("forwarded", "for=10.0.0.1;Host=\"data.example\"")],
    ] {
        assert!(is_allowed("POST", same_origin), "{same_origin:?}");
    }
    for foreign in [
        &[origin("http://evil.example")][..],
        &[origin("http://evil.example"), ("content-type", "text/plain")],
        &[origin("http://n1.example:8000")],
        &[origin("http://n1.example")],
        &[origin("null")],
        &[origin("")],
        &[site("cross-site")],
        &[site("same-site"), origin("https://blog.example")],
        &[origin("https://evil.example"), ("x-forwarded-host", "data.example")],
    ] {
        for method in ["POST", "PUT", "DELETE"] {
            assert!(!is_allowed(method, foreign), "{method} {foreign:?}");
        }
        assert!(is_allowed("GET", foreign), "cross-origin reads are harmless");
    }
}

#[test]
fn loopback_rejects_cross_site_write_without_origin() {
    let is_allowed = |method: &str, site: &str| {
        let mut req = request(&[("host", "localhost"), ("sec-fetch-site", site)]);
        *req.method_mut() = method.parse().expect("a method");
        check(&HttpConfig::default(), &req, RouteClass::Data, false).is_ok()
    };
    assert!(!is_allowed("POST", "cross-site"));
    assert!(is_allowed("GET", "cross-site") && is_allowed("POST", "same-origin"));
}

/// Browsers treat another loopback origin as cross-site.
#[test]
fn loopback_accepts_cross_site_write_only_from_loopback() {
    for method in ["POST", "PUT", "DELETE"] {
        let is_allowed = |origin| {
            let mut req = request(&[
                ("host", "127.0.0.1"),
                ("origin", origin),
                ("sec-fetch-site", "cross-site"),
            ]);
            *req.method_mut() = method.parse().expect("a method");
            check(&HttpConfig::default(), &req, RouteClass::Data, false).is_ok()
        };
        assert!(is_allowed("http://localhost:3000"), "{method}");
        assert!(!is_allowed("http://evil.example"), "{method}");
    }
}

#[test]
fn connection_remembers_only_its_loopback_host() {
    let known = LoopbackHost::default();
    let is_allowed = |host: &str| {
        let request = Request::get("/").header(HOST, host).body(()).expect("a valid request");
        check_host(&request, &known).is_ok()
    };
    let hosts =
        ["example.com", "example.com", "localhost:1", "localhost:1", "example.com", "[::1]"];
    assert_eq!(hosts.map(is_allowed), [false, false, true, true, false, true]);
}
