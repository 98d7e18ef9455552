use super::*;

fn decode(format: KeyFormat, text: &str) -> Option<Vec<u8>> {
    format.decode(OsStr::new(text)).ok().map(|bytes| bytes.to_vec())
}

#[test]
fn decodes_each_format() {
    assert_eq!(decode(KeyFormat::Raw, "a%41"), Some(b"a%41".to_vec()));
    assert_eq!(decode(KeyFormat::Percent, "a%41/%ff"), Some(b"aA/\xff".to_vec()));
    assert_eq!(decode(KeyFormat::Hex, "00fF41"), Some(b"\x00\xffA".to_vec()));
}

#[test]
fn rejects_truncated_and_non_hex_input() {
    for text in ["%4", "%", "%zz", "a%g0"] {
        assert_eq!(decode(KeyFormat::Percent, text), None, "{text}");
    }
    for text in ["0", "abc", "0x00", "zz"] {
        assert_eq!(decode(KeyFormat::Hex, text), None, "{text}");
    }
}

#[test]
fn error_quotes_original_argument() {
    let error = KeyFormat::Percent.decode(OsStr::new("100%")).expect_err("half a byte");
    assert!(error.to_string().starts_with("\"100%\" is not a key"), "{error}");
}

#[test]
fn displayed_keys_round_trip() {
    let key: Vec<u8> = (0..=255).collect();
    assert_eq!(decode(KeyFormat::Percent, &format_key(&key)), Some(key));
    assert_eq!(format_key(b"carts/alice 1"), "carts/alice 1");
    for dots in [&b"."[..], b".."] {
        let escaped = format!("?key={}", "%2E".repeat(dots.len()));
        assert_eq!(decode(KeyFormat::Percent, &escaped).as_deref(), Some(dots));
    }
    assert_eq!(decode(KeyFormat::Percent, "?key=x"), Some(b"?key=x".to_vec()));
}

#[test]
fn display_encodes_only_invisible_characters_and_percent() {
    for plain in ["größe/日本", "-r", "q?u=e#ry", "🍐"] {
        assert_eq!(format_key(plain.as_bytes()), plain);
    }
    for (key, expected) in [
        ("a ", "a%20"),
        ("100%", "100%25"),
        ("a\u{a0}b", "a%C2%A0b"),
        ("\u{202e}txt", "%E2%80%AEtxt"),
        ("tab\t", "tab%09"),
    ] {
        assert_eq!(format_key(key.as_bytes()), expected);
        assert_eq!(decode(KeyFormat::Percent, expected), Some(key.into()));
    }
    assert_eq!(format_key(b"a\xff\xc3\xa4"), "a%FFä");
}
