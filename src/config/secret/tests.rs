use std::ffi::OsString;
use std::io::Write;

use super::*;

fn read(variables: &[(&str, &str)]) -> Result<SecretSource, Failure> {
    let variables = variables.iter().map(|(name, value)| (OsString::from(name), (*value).into()));
    SecretSource::read(&Layers::read(&ServeArgs::default(), variables).expect("text"))
}

fn file(mode: u32) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(b"the-current-secret\n\nthe-older-secret-1\n").expect("it is writable");
    let permissions = std::fs::Permissions::from_mode(mode);
    std::fs::set_permissions(file.path(), permissions).expect("it is ours");
    file
}

fn from_file(file: &tempfile::NamedTempFile) -> Result<SecretSource, Failure> {
    read(&[("STATOR_SECRET_FILE", file.path().to_str().expect("a plain path"))])
}

#[test]
fn first_line_is_current_secret_and_rest_are_older() {
    let secret = from_file(&file(0o600)).expect("only its owner can read it");
    assert_eq!(secret.current.as_deref(), Some("the-current-secret"));
    assert_eq!(secret.older, ["the-older-secret-1"]);
}

#[test]
fn rejects_file_accessible_to_others() {
    for mode in [0o640, 0o604, 0o620] {
        let failure = from_file(&file(mode)).err().expect("refused");
        assert!(failure.to_string().contains(&format!("{mode:03o}")), "{failure}");
    }
}

#[test]
fn suggests_creating_only_missing_file() {
    let advice = |error| advice(Path::new("/etc/stator/secret"), "secret", error);
    let missing = advice(ErrorKind::NotFound).expect("it can be created");
    assert!(missing.contains("> /etc/stator/secret"), "{missing}");
    let denied = advice(ErrorKind::PermissionDenied).expect("others may read it");
    assert!(denied.contains("owner") && !denied.contains('>'), "{denied}");
    assert_eq!(advice(ErrorKind::InvalidData), None);
}

#[test]
fn rejects_short_empty_and_ambiguous_secrets() {
    assert!(read(&[("STATOR_SECRET", "short")]).is_err());
    assert!(read(&[("STATOR_SECRET", "  ")]).is_err());
    assert!(read(&[("STATOR_SECRET", "x"), ("STATOR_SECRET_FILE", "y")]).is_err());
    assert!(read(&[("STATOR_SECRET_FILE", "/nonexistent/secret")]).is_err());
    assert!(read(&[]).expect("none is fine").current.is_none());
}

#[test]
fn new_secrets_differ_and_are_long_enough() {
    let (first, second) = (generate().expect("random"), generate().expect("random"));
    assert_ne!(first, second);
    assert_eq!(first.len(), 43);
    assert!(read(&[("STATOR_SECRET", &first)]).is_ok());
}

#[test]
fn admin_token_is_derived_from_secret() {
    let token = admin_token("the-current-secret");
    assert_eq!(token, admin_token("the-current-secret"));
    assert_ne!(token, admin_token("the-older-secret-1"));
    assert_eq!(token.len(), 43);
}

#[test]
fn distinguishes_weak_from_random_secrets() {
    for weak in [
        "0123456789abcdef",
        "correct horse battery staple",
        "stator-production-2026",
        "change-me-change-me",
        "my secret password!",
        "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
    ] {
        assert!(is_guessable(weak), "{weak}");
    }
    // From `stator secret`, `openssl rand -hex 16`, `openssl rand -base64 16`, `uuidgen`, `pwgen 24`.
    for random in [
        "aN5nUZ0KpMTWxW4DPDuUZ5AhxAw6ypQ3fq7ggUwQh3I",
        "9f86d081884c7d659a2feaa0c55ad015",
        "q83vEjRWeJCrze8SNFZ4kA==",
        "3b241101-e2bb-4255-8caf-4136c566a962",
        "ieW4aef8Ohth7Eizoo5uuKah",
    ] {
        assert!(!is_guessable(random), "{random}");
    }
    for _ in 0..100 {
        let secret = generate().expect("random");
        assert!(!is_guessable(&secret), "{secret}");
    }
}

/// If a new version derived the secret differently, every machine added later would be locked out.
#[test]
fn passphrase_derivation_is_stable() {
    let secret =
        derive_from_passphrase(" cobalt otter lantern drizzle vinyl sonnet\n").expect("a good one");
    assert_eq!(secret, "4JdE8KHAp_xvJ8fcBYkZfsH4alh3pNEOV1WMaJb0xjE");
    assert!(!is_guessable(&secret));
    assert!(derive_from_passphrase("correct horse").is_err());
}

#[test]
fn accepts_bom_and_windows_line_endings() {
    let file = file(0o600);
    for newline in ["\r\n", "\r"] {
        let text = format!("\u{feff}the-current-secret{newline}the-older-secret-1{newline}");
        std::fs::write(file.path(), text).expect("ours");
        let secret = from_file(&file).expect("text");
        assert_eq!(secret.current.as_deref(), Some("the-current-secret"));
        assert_eq!(secret.older, ["the-older-secret-1"]);
    }
}
