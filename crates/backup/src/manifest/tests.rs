use super::*;

#[test]
fn only_what_the_file_does_not_say_has_a_line_and_is_read_again() {
    let head = |kind: &str, meta: &[(&str, &str)]| Head {
        content_type: Some(kind.to_owned()),
        meta: meta.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ..Head::default()
    };
    let mut manifest = Manifest::default();
    let digest = [(DIGEST_META, "ab")];
    manifest.set(
        b"a.json",
        Entry::of(&head("application/json", &digest), Some("application/json"), None),
    );
    manifest.set(b"plain", Entry::of(&head(UNTYPED, &[]), None, None));
    assert_eq!(manifest.text(), "");

    let at = "2026-01-01T00:00:00.000Z";
    manifest.set(b"100%\xff", Entry::of(&head("text/x", &[("a", "b")]), None, Some(at.to_owned())));
    let line = r#"{"key":"100%25%FF","expires_at":"2026-01-01T00:00:00.000Z","content_type":"text/x","meta":{"a":"b"}}"#;
    assert_eq!(manifest.text(), format!("{line}\n"));

    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::write(folder.path().join(NAME), manifest.text()).expect("writable");
    let read = Manifest::read(folder.path()).expect("valid");
    assert_eq!(read.get(b"100%\xff"), manifest.get(b"100%\xff"));
    manifest.set(b"100%\xff", Entry::default());
    assert_eq!(manifest.text(), "");
}

#[test]
fn what_has_changed_on_either_side_is_exported_again() {
    let head = |etag: &str| Head { etag: Some(etag.to_owned()), ..Head::default() };
    let entry = Entry { blake3: Some("ab".to_owned()), ..Entry::of(&head("1"), None, None) };
    assert!(entry.is_of(&head("1"), "ab"));
    assert!(!entry.is_of(&head("2"), "ab") && !entry.is_of(&head("1"), "cd"));
    // A line of an older version has neither, and nor has an object that some node sends without a tag.
    let older = Entry { blake3: Some("ab".to_owned()), ..Entry::default() };
    assert!(!older.is_of(&head("1"), "ab") && !older.is_of(&Head::default(), "ab"));
}

#[test]
fn a_line_that_can_not_be_read_is_named() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for line in ["{", r#"{"key":"%zz"}"#, r#"{"key":"a","expires_at":"soon"}"#] {
        std::fs::write(folder.path().join(NAME), format!("{{\"key\":\"a\"}}\n{line}\n"))
            .expect("writable");
        let why = Manifest::read(folder.path()).expect_err(line).to_string();
        assert!(why.contains("line 2: "), "{why}");
    }
}
