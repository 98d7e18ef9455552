use std::cell::Cell;

use stator_client::Outcome;

use super::*;

fn unreachable() -> ClientError {
    ClientError::Unreachable { endpoint: "e".into(), cause: "c".into() }
}

fn doubtful() -> ClientError {
    ClientError::Broken { endpoint: "e".into(), cause: "c".into(), outcome: Outcome::Indeterminate }
}

#[tokio::test(start_paused = true)]
async fn what_was_refused_is_tried_again_and_then_reported() {
    let tried = Cell::new(0);
    let result = retried(|| async {
        tried.set(tried.get() + 1);
        if tried.get() < 3 { Err(unreachable()) } else { Ok(()) }
    });
    assert!(result.await.is_ok());
    assert_eq!(tried.get(), 3);

    tried.set(0);
    let result = retried::<(), _>(|| async {
        tried.set(tried.get() + 1);
        Err(unreachable())
    });
    assert!(result.await.is_err());
    assert_eq!(tried.get(), ATTEMPTS);
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_is_not_sent_twice() {
    let tried = Cell::new(0);
    let result = retried::<(), _>(|| async {
        tried.set(tried.get() + 1);
        Err(doubtful())
    });
    let error = result.await.expect_err("in doubt");
    assert_eq!(error.outcome(), Outcome::Indeterminate);
    assert_eq!(tried.get(), 1);
}

#[test]
fn keys_that_are_no_path_below_the_folder_are_refused() {
    let keys: [&[u8]; 9] =
        [b"/etc/passwd", b"../a", b"a/../../b", b"a/..", b".", b"a//b", b"a/", b"", b"a\0b"];
    for key in keys {
        assert!(path_of(key).is_err(), "{}", key.escape_ascii());
    }
    assert!(path_of(&[b'a'; 256]).is_err());
}

#[test]
fn odd_names_stay_as_they_are() {
    let keys: [&[u8]; 6] = [b"a", b"a/b", b"..a/b..", b"\xff\xfe", b"a b\nc%", b"..."];
    for key in keys {
        let path = path_of(key).expect("a path");
        let folder = Path::new("/folder");
        assert_eq!(key_of(folder, &folder.join(path)).as_deref(), Some(key));
    }
}

#[test]
fn a_file_has_the_type_that_its_name_says() {
    let of = |name: &str, content: &[u8]| content_type(Path::new(name), content);
    assert_eq!(of("a/b.html", "ü".as_bytes()).as_deref(), Some("text/html; charset=utf-8"));
    assert_eq!(of("b.txt", b"\xfc").as_deref(), Some("text/plain"));
    assert_eq!(of("b.JSON", b"{}").as_deref(), Some("application/json"));
    assert_eq!(of("b.png", b"").as_deref(), Some("image/png"));
    assert_eq!(of("Makefile", b""), None);
}
