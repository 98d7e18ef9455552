use super::*;

fn read(format: KeyFormat, text: &str) -> Option<Vec<u8>> {
    format.read(OsStr::new(text)).ok().map(|bytes| bytes.to_vec())
}

#[test]
fn each_format_gives_the_bytes_it_stands_for() {
    assert_eq!(read(KeyFormat::Raw, "a%41"), Some(b"a%41".to_vec()));
    assert_eq!(read(KeyFormat::Percent, "a%41/%ff"), Some(b"aA/\xff".to_vec()));
    assert_eq!(read(KeyFormat::Hex, "00fF41"), Some(b"\x00\xffA".to_vec()));
}

#[test]
fn half_bytes_and_other_letters_are_refused() {
    for text in ["%4", "%", "%zz", "a%g0"] {
        assert_eq!(read(KeyFormat::Percent, text), None, "{text}");
    }
    for text in ["0", "abc", "0x00", "zz"] {
        assert_eq!(read(KeyFormat::Hex, text), None, "{text}");
    }
}

#[test]
fn a_refused_key_is_shown_as_it_was_typed() {
    let refused = KeyFormat::Percent.read(OsStr::new("100%")).expect_err("half a byte");
    assert!(refused.to_string().starts_with("\"100%\" is not a key"), "{refused}");
}

#[test]
fn what_is_shown_can_be_given_back() {
    let key: Vec<u8> = (0..=255).collect();
    assert_eq!(read(KeyFormat::Percent, &format_key(&key)), Some(key));
    assert_eq!(format_key(b"carts/alice 1"), "carts/alice 1");
    for dots in [&b"."[..], b".."] {
        let listed = format!("?key={}", "%2E".repeat(dots.len()));
        assert_eq!(read(KeyFormat::Percent, &listed).as_deref(), Some(dots));
    }
    assert_eq!(read(KeyFormat::Percent, "?key=x"), Some(b"?key=x".to_vec()));
}

#[test]
fn names_are_readable_and_what_cannot_be_seen_is_encoded() {
    for plain in ["größe/日本", "-r", "q?u=e#ry", "🍐"] {
        assert_eq!(format_key(plain.as_bytes()), plain);
    }
    for (key, shown) in [
        ("a ", "a%20"),
        ("100%", "100%25"),
        ("a\u{a0}b", "a%C2%A0b"),
        ("\u{202e}txt", "%E2%80%AEtxt"),
        ("tab\t", "tab%09"),
    ] {
        assert_eq!(format_key(key.as_bytes()), shown);
        assert_eq!(read(KeyFormat::Percent, shown), Some(key.into()));
    }
    assert_eq!(format_key(b"a\xff\xc3\xa4"), "a%FFä");
}
