use super::*;

fn request(headers: &[(&str, &str)]) -> Request<()> {
    let mut builder = Request::builder().uri("/v1/cluster/discard");
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    builder.body(()).expect("the test's own headers")
}

fn loopback(headers: &[(&str, &str)]) -> bool {
    check(&HttpConfig::default(), &request(headers), (RouteClass::Admin, false)).is_ok()
}

#[test]
fn a_loopback_listener_answers_loopback_names_only() {
    for host in ["localhost", "LocalHost:7411", "127.0.0.1:7411", "127.8.9.1", "[::1]:7411"] {
        assert!(loopback(&[("host", host)]), "{host}");
    }
    for host in ["evil.example", "127.0.0.1.evil.example", "192.168.0.1:7411", "", "a b"] {
        assert!(!loopback(&[("host", host)]), "{host}");
    }
}

#[test]
fn a_loopback_listener_refuses_foreign_pages() {
    for origin in ["http://localhost:3000", "http://127.0.0.1:7411", "http://[::1]:7411"] {
        assert!(loopback(&[("host", "localhost"), ("origin", origin)]), "{origin}");
    }
    for origin in ["null", "http://evil.example", "https://localhost.evil.example", "file://"] {
        assert!(!loopback(&[("host", "localhost"), ("origin", origin)]), "{origin}");
    }
}

#[test]
fn a_second_host_header_does_not_hide_the_first() {
    assert!(!loopback(&[("host", "localhost"), ("host", "evil.example")]));
}

#[test]
fn the_authority_of_the_target_counts_as_a_host() {
    let foreign = Request::builder().uri("http://evil.example/livez").body(()).expect("a request");
    assert!(check(&HttpConfig::default(), &foreign, (RouteClass::Data, false)).is_err());
}

#[test]
fn off_loopback_administration_wants_the_token() {
    let config = HttpConfig {
        is_loopback: false,
        admin_token: Some("s3cret".to_owned()),
        ..HttpConfig::default()
    };
    let ask =
        |headers: &[(&str, &str)], class| check(&config, &request(headers), (class, false)).is_ok();
    assert!(ask(&[("host", "n1.example")], RouteClass::Data));
    assert!(!ask(&[], RouteClass::Admin));
    for wrong in ["Bearer s3cres", "Bearer s3cre", "Bearer s3crett", "Basic s3cret", "Bearer", ""] {
        assert!(!ask(&[("authorization", wrong)], RouteClass::Admin), "{wrong}");
    }
    assert!(ask(&[("authorization", "bearer s3cret")], RouteClass::Admin));

    let none = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let tried = request(&[("authorization", "Bearer ")]);
    assert!(check(&none, &tried, (RouteClass::Admin, false)).is_err());
}

/// The headers of a browser or a proxy, and whether a node that is not on loopback accepts a change
/// with them.
#[test]
fn off_loopback_only_pages_of_the_same_host_change_something() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let ask = |method: &str, headers: &[(&str, &str)]| {
        let mut asked = request(&[&[("host", "n1.example:7411")], headers].concat());
        *asked.method_mut() = method.parse().expect("a method");
        check(&config, &asked, (RouteClass::Data, false)).is_ok()
    };
    let site = |site| ("sec-fetch-site", site);
    let origin = |origin| ("origin", origin);
    for own in [
        &[][..],
        &[origin("http://n1.example:7411")],
        &[origin("http://N1.example:7411"), ("content-type", "text/plain")],
        &[origin("https://data.example"), site("same-origin")],
        &[origin("https://data.example"), ("x-forwarded-host", "data.example")],
        &[origin("https://data.example:8443"), ("x-forwarded-host", "data.example")],
        &[origin("https://data.example"), ("forwarded", "for=10.0.0.1;Host=\"data.example\"")],
    ] {
        assert!(ask("POST", own), "{own:?}");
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
            assert!(!ask(method, foreign), "{method} {foreign:?}");
        }
        assert!(ask("GET", foreign), "reading changes nothing, and no page sees the answer");
    }
}

#[test]
fn on_loopback_a_page_that_hides_its_origin_changes_nothing() {
    let ask = |method: &str, site: &str| {
        let mut asked = request(&[("host", "localhost"), ("sec-fetch-site", site)]);
        *asked.method_mut() = method.parse().expect("a method");
        check(&HttpConfig::default(), &asked, (RouteClass::Data, false)).is_ok()
    };
    assert!(!ask("POST", "cross-site"));
    assert!(ask("GET", "cross-site") && ask("POST", "same-origin"));
    // To a browser, another port of this machine is another site, but it is allowed.
    let own = [
        ("host", "127.0.0.1"),
        ("origin", "http://localhost:3000"),
        ("sec-fetch-site", "cross-site"),
    ];
    assert!(loopback(&own));
}
