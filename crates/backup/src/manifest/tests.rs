use super::*;

#[test]
fn manifest_omits_defaults_and_round_trips() {
    let value = |content_type: &str, meta: &[(&str, &str)]| StoredValue {
        content_type: Some(content_type.to_owned()),
        meta: meta.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        expiry: Expiry::Never,
        ..StoredValue::default()
    };
    let mut manifest = Manifest::default();
    manifest.set(
        b"a.json",
        Entry::new(&value("application/json", &[]), Some("application/json"), false),
    );
    manifest.set(b"plain", Entry::new(&value(DEFAULT_CONTENT_TYPE, &[]), None, false));
    assert_eq!(manifest.encode(), "");
    assert_eq!(Entry::new(&value("text/x", &[]), None, true).expiry(), Expiry::Never);

    let expiry = Expiry::At(humantime::parse_rfc3339("2026-01-01T00:00:00Z").expect("a time"));
    let expiring = StoredValue { expiry, ..value("text/x", &[("a", "b")]) };
    manifest.set(b"100%\xff", Entry::new(&expiring, None, false));
    let line = r#"{"key":"100%25%FF","expires_at":"2026-01-01T00:00:00.000Z","content_type":"text/x","meta":{"a":"b"}}"#;
    assert_eq!(manifest.encode(), format!("{line}\n"));

    let dir = tempfile::tempdir().expect("a temporary folder");
    std::fs::write(dir.path().join(MANIFEST_FILE), manifest.encode()).expect("writable");
    let loaded = Manifest::read(dir.path()).expect("valid");
    assert_eq!(loaded.get(b"100%\xff"), manifest.get(b"100%\xff"));
    manifest.set(b"100%\xff", Entry::default());
    assert_eq!(manifest.encode(), "");
}

#[test]
fn parse_error_reports_line_number() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    for line in ["{", r#"{"key":"%zz"}"#, r#"{"key":"a","expires_at":"soon"}"#] {
        std::fs::write(dir.path().join(MANIFEST_FILE), format!("{{\"key\":\"a\"}}\n{line}\n"))
            .expect("writable");
        let reason = Manifest::read(dir.path()).expect_err(line).to_string();
        assert!(reason.contains("line 2: "), "{reason}");
    }
}
