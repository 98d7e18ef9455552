use super::*;
use crate::cli::ServeArgs;
use crate::config::Source;

fn layers(flags: &ServeArgs) -> Layers {
    Layers::read(flags, std::iter::empty()).expect("flags are always readable")
}

fn settings(flags: &ServeArgs) -> Result<Settings, Failure> {
    Settings::parse(&layers(flags))
}

fn secret(current: Option<&str>) -> SecretSource {
    SecretSource { current: current.map(str::to_owned), older: Vec::new(), source: Source::Default }
}

#[test]
fn defaults_listen_on_loopback() {
    let settings = settings(&ServeArgs::default()).expect("defaults are valid");
    assert_eq!(settings.advertised_address(settings.peer), "127.0.0.1:7410");
    assert!(settings.shards > 0);
    assert!(settings.check_exposure(&secret(None), true).is_ok());
}

#[test]
fn invalid_setting_error_names_source() {
    let cases = [
        ServeArgs { weight: Some("0".into()), ..ServeArgs::default() },
        ServeArgs { peer: Some("nowhere".into()), ..ServeArgs::default() },
        ServeArgs { partitions: Some("100".into()), ..ServeArgs::default() },
        ServeArgs { engine: Some("paper".into()), ..ServeArgs::default() },
        ServeArgs { name: Some("a b".into()), ..ServeArgs::default() },
        ServeArgs { max_key_bytes: Some("65537".into()), ..ServeArgs::default() },
        ServeArgs { log_format: Some("xml".into()), ..ServeArgs::default() },
        ServeArgs { advertise: Some("http://a".into()), ..ServeArgs::default() },
    ];
    for flags in cases {
        let failure = settings(&flags).expect_err("invalid");
        assert!(failure.to_string().contains("flag --"), "{failure}");
    }
}

#[test]
fn wildcard_listener_requires_advertise() {
    let flags = ServeArgs { peer: Some("0.0.0.0:7410".into()), ..ServeArgs::default() };
    assert!(settings(&flags).is_err());
    let flags = ServeArgs { advertise: Some("n1.example".into()), ..flags };
    let settings = settings(&flags).expect("it can be dialled");
    assert_eq!(settings.advertised_address(settings.http), "n1.example:7411");
    assert_eq!(settings.advertised_peer_address(), "n1.example:7410");
}

#[test]
fn advertised_port_applies_only_to_peers() {
    for (text, peer, http) in [
        ("n1.example:9000", "n1.example:9000", "n1.example:7411"),
        ("10.0.0.1", "10.0.0.1:7410", "10.0.0.1:7411"),
        ("::1", "[::1]:7410", "[::1]:7411"),
        ("[::1]:9000", "[::1]:9000", "[::1]:7411"),
    ] {
        let flags = ServeArgs { advertise: Some(text.into()), ..ServeArgs::default() };
        let settings = settings(&flags).expect("it can be dialled");
        assert_eq!(settings.advertised_peer_address(), peer, "{text}");
        assert_eq!(settings.advertised_address(settings.http), http, "{text}");
    }
    for text in ["a/b", ":9000", "a:", "a:0", "a:70000", "[a]:9000", "a b", "a:b:9000"] {
        let flags = ServeArgs { advertise: Some(text.into()), ..ServeArgs::default() };
        assert!(settings(&flags).is_err(), "{text}");
    }
}

#[test]
fn exposed_node_requires_secret_and_init_or_join() {
    let flags = ServeArgs { http: Some("10.0.0.1:7411".into()), ..ServeArgs::default() };
    let exposed = settings(&flags).expect("valid");
    let failure = exposed.check_exposure(&secret(None), true).expect_err("no secret");
    assert!(failure.to_string().contains("no cluster secret"), "{failure}");
    let failure = exposed.check_exposure(&secret(Some("s")), true).expect_err("no cluster");
    assert!(failure.to_string().contains("--init or --join"), "{failure}");
    assert!(exposed.check_exposure(&secret(Some("s")), false).is_ok());
    let joining = Settings { join: vec!["n1:1".into()], ..exposed.clone() };
    assert!(joining.check_exposure(&secret(Some("s")), true).is_ok());
    assert!(Settings { init: true, ..exposed }.check_exposure(&secret(Some("s")), true).is_ok());
}

#[test]
fn render_lists_all_settings_and_hides_secret() {
    let flags = ServeArgs { name: Some("n7".into()), ..ServeArgs::default() };
    let text = render(&layers(&flags), &secret(Some("very-secret-indeed")));
    for spec in SETTINGS {
        assert!(text.contains(&format!("{} = ", spec.name)), "{}", spec.name);
    }
    assert!(text.contains("name = \"n7\"") && text.contains("# flag --name"));
    assert!(!text.contains("very-secret"));
    let cache = text.lines().find(|line| line.starts_with("cache_bytes")).expect("a line");
    let bytes = settings(&flags).expect("valid").cache_bytes;
    assert!(cache.ends_with(&format!("# default: {} MiB", bytes >> 20)), "{cache}");
}

/// The distinction matters because a node tolerates a busy default port, but not a busy explicit one.
#[test]
fn resp_listener_is_default_explicit_or_off() {
    let resp = |text: Option<&str>| {
        let flags = ServeArgs { resp: text.map(str::to_owned), ..ServeArgs::default() };
        settings(&flags).map(|settings| settings.resp)
    };
    let address = "127.0.0.1:7412".parse().expect("an address");
    assert_eq!(resp(None).ok(), Some(RespListener::Default(address)));
    assert_eq!(resp(Some("127.0.0.1:7412")).ok(), Some(RespListener::Explicit(address)));
    assert_eq!(resp(Some("")).ok(), Some(RespListener::Off));
    let failure = resp(Some("7412")).expect_err("no address");
    assert!(failure.to_string().contains("flag --resp"), "{failure}");
}

#[test]
fn exposed_resp_port_requires_secret() {
    let flags = ServeArgs { resp: Some("0.0.0.0:7412".into()), init: true, ..ServeArgs::default() };
    let settings = settings(&flags).expect("it is an address");
    let failure = settings.check_exposure(&secret(None), true).expect_err("it is open");
    assert!(failure.to_string().contains("0.0.0.0:7412"), "{failure}");
    assert!(settings.check_exposure(&secret(Some("0123456789abcdef")), true).is_ok());
}

#[test]
fn accepts_units_and_shorthands() {
    let flags = ServeArgs {
        peer: Some("localhost:7410".into()),
        http: Some(" localhost:7411 ".into()),
        join: Some("n2.example, n3.example:7420 :7430 ::1".into()),
        engine: Some("Memory".into()),
        max_key_bytes: Some("4KiB".into()),
        max_object_bytes: Some("64MB".into()),
        max_hint_bytes: Some("1.5 GiB".into()),
        cache_bytes: Some("64MiB".into()),
        scrub_interval: Some("12h".into()),
        background_bytes_per_second: Some("64MB/s".into()),
        disk_reserve: Some("2 GB".into()),
        slow_request_ms: Some("1.5s".into()),
        shutdown_delay: Some("15s".into()),
        request_timeout: Some("500ms".into()),
        log_format: Some("JSON".into()),
        ..ServeArgs::default()
    };
    let parsed = settings(&flags).expect("all are valid");
    assert_eq!(parsed.peer.to_string(), "127.0.0.1:7410");
    assert_eq!(parsed.http.to_string(), "127.0.0.1:7411");
    let peers = ["n2.example:7410", "n3.example:7420", "127.0.0.1:7430", "[::1]:7410"];
    assert_eq!(parsed.join, peers);
    assert_eq!(parsed.engine, EngineChoice::Memory);
    assert_eq!((parsed.max_key_bytes, parsed.max_object_bytes), (4096, 64_000_000));
    assert_eq!((parsed.max_hint_bytes, parsed.cache_bytes), (3 << 29, 64 << 20));
    assert_eq!(parsed.scrub_interval, Duration::from_hours(12));
    assert_eq!(Some(parsed.background_rate), BytesPerSecond::new(64_000_000));
    assert!(matches!(parsed.disk_reserve, DiskReserve::Bytes(2_000_000_000)));
    assert_eq!(parsed.slow_threshold, Some(Duration::from_millis(1500)));
    assert_eq!(parsed.shutdown_delay, Duration::from_secs(15));
    assert_eq!(parsed.request_timeout, Duration::from_millis(500));
    assert_eq!(parsed.log_format, LogFormat::Json);

    let unitless = ServeArgs {
        http: Some(":7411".into()),
        scrub_interval: Some("60".into()),
        slow_request_ms: Some("250".into()),
        ..ServeArgs::default()
    };
    let parsed = settings(&unitless).expect("bare numbers use the default unit");
    assert_eq!(parsed.shutdown_delay, Duration::ZERO);
    assert_eq!(parsed.request_timeout, Duration::from_secs(2));
    assert_eq!(parsed.http.to_string(), "0.0.0.0:7411");
    assert_eq!(parsed.scrub_interval, Duration::from_mins(1));
    assert_eq!(parsed.slow_threshold, Some(Duration::from_millis(250)));
    let off = ServeArgs { slow_request_ms: Some("0".into()), ..ServeArgs::default() };
    assert_eq!(settings(&off).expect("none").slow_threshold, None);
}

#[test]
fn rejects_empty_data_dir() {
    let unset = ServeArgs { data: Some(String::new()), ..ServeArgs::default() };
    assert!(settings(&unset).is_err());
}

#[test]
fn rejects_invalid_request_timeout() {
    for text in ["0", "11s", "soon"] {
        let flags = ServeArgs { request_timeout: Some(text.into()), ..ServeArgs::default() };
        assert!(settings(&flags).is_err(), "{text}");
    }
}
