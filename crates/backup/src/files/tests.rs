use super::*;

#[test]
fn unsafe_keys_have_no_path() {
    let keys: [&[u8]; 9] =
        [b"/etc/passwd", b"../a", b"a/../../b", b"a/..", b".", b"a//b", b"a/", b"", b"a\0b"];
    for key in keys {
        assert!(key_to_path(key).is_err(), "{}", key.escape_ascii());
    }
    assert!(key_to_path(&[b'a'; 256]).is_err());
}

#[test]
fn unusual_keys_round_trip() {
    let keys: [&[u8]; 6] = [b"a", b"a/b", b"..a/b..", b"\xff\xfe", b"a b\nc%", b"..."];
    for key in keys {
        let path = key_to_path(key).expect("a path");
        let dir = Path::new("/folder");
        assert_eq!(path_to_key(dir, &dir.join(path)).as_deref(), Some(key));
    }
}

#[test]
fn content_type_follows_extension() {
    let guess = |name: &str, content: &[u8]| content_type(Path::new(name), content);
    assert_eq!(guess("a/b.html", "ü".as_bytes()).as_deref(), Some("text/html; charset=utf-8"));
    assert_eq!(guess("b.txt", b"\xfc").as_deref(), Some("text/plain"));
    assert_eq!(guess("b.JSON", b"{}").as_deref(), Some("application/json"));
    assert_eq!(guess("b.png", b"").as_deref(), Some("image/png"));
    assert_eq!(guess("Makefile", b""), None);
}
