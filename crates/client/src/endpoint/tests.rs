use super::*;

fn parse(text: &str) -> Result<String, InvalidEndpoint> {
    text.parse::<Endpoint>().map(|endpoint| endpoint.to_string())
}

#[test]
fn scheme_is_optional() {
    for text in ["http://127.0.0.1:7411", "127.0.0.1:7411", "http://127.0.0.1:7411/"] {
        assert_eq!(parse(text).as_deref(), Ok("http://127.0.0.1:7411"), "{text}");
    }
    assert_eq!(parse(":7411").as_deref(), Ok("http://127.0.0.1:7411"));
    assert_eq!(parse("localhost:7411").as_deref(), Ok("http://localhost:7411"));
    assert_eq!(parse("HTTPS://n1:7411").as_deref(), Ok("https://n1:7411"));
    assert_eq!(parse("https://n1:7411/").as_deref(), Ok("https://n1:7411"));
    assert_eq!(parse("https://stator.example").as_deref(), Ok("https://stator.example:443"));
    assert_eq!(parse("http://[::1]:7411").as_deref(), Ok("http://[::1]:7411"));
}

#[test]
fn tls_settings_apply_unless_the_scheme_is_http() {
    for (text, expected) in [
        ("n1:7411", "https://n1:7411"),
        ("https://n1:7411", "https://n1:7411"),
        ("http://n1:7411", "http://n1:7411"),
    ] {
        let endpoint: Endpoint = text.parse().expect("an endpoint");
        assert_eq!(endpoint.with_tls(&Tls::system()).to_string(), expected);
    }
    assert_eq!("n1:7411".parse::<Endpoint>(), "http://n1:7411".parse());
}

#[test]
fn errors_state_reason() {
    let cases = [
        ("https://:7411", "host is missing"),
        ("rediss://n1:7412", "neither http nor https"),
        ("http://n1", "port is missing"),
        ("http://:7411", "host is missing"),
        ("http://n1:7411/v1", "more than a host"),
        ("http://n1:99999", "port"),
        ("", "empty"),
    ];
    for (text, reason) in cases {
        let error = parse(text).expect_err(text).to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn debug_output_has_no_secret() {
    let endpoint: Endpoint = "http://ann:sesame@n1:7411".parse().expect("an endpoint");
    let text = format!("{:?}", endpoint.or_token("sesame".to_owned()));
    assert_eq!(text, "Endpoint(http://n1:7411)");
}
