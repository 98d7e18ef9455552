use super::*;

#[test]
fn manifest_omits_defaults_and_round_trips() {
    let head = |content_type: &str, meta: &[(&str, &str)]| Head {
        content_type: Some(content_type.to_owned()),
        meta: meta.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ..Head::default()
    };
    let mut manifest = Manifest::default();
    let digest = [(DIGEST_META, "ab")];
    manifest.set(
        b"a.json",
        Entry::new(&head("application/json", &digest), Some("application/json"), None),
    );
    manifest.set(b"plain", Entry::new(&head(DEFAULT_CONTENT_TYPE, &[]), None, None));
    assert_eq!(manifest.encode(), "");

    let at = "2026-01-01T00:00:00.000Z";
    manifest
        .set(b"100%\xff", Entry::new(&head("text/x", &[("a", "b")]), None, Some(at.to_owned())));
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
fn entry_detects_changed_object_or_file() {
    let head = |etag: &str| Head { etag: Some(etag.to_owned()), ..Head::default() };
    let entry = Entry { blake3: Some("ab".to_owned()), ..Entry::new(&head("1"), None, None) };
    assert!(entry.matches(&head("1"), "ab"));
    assert!(!entry.matches(&head("2"), "ab") && !entry.matches(&head("1"), "cd"));
    // An entry from an older version has no ETag. It must not match even an object without one.
    let legacy = Entry { blake3: Some("ab".to_owned()), ..Entry::default() };
    assert!(!legacy.matches(&head("1"), "ab") && !legacy.matches(&Head::default(), "ab"));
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
