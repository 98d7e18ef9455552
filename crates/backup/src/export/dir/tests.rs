use super::*;
use crate::files;

async fn write_key(dir: &Path, key: &[u8], value: &'static [u8]) -> Result<(), String> {
    let export_dir = ExportDir::open(dir).expect("writable");
    let path = dir.join(files::key_to_path(key).expect("a path"));
    export_dir.write(&path, &Bytes::from_static(value)).await
}

#[tokio::test]
async fn write_replaces_files_atomically() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    write_key(dir.path(), b"a/b/c", b"one").await.expect("written");
    write_key(dir.path(), b"a/b/c", b"two").await.expect("written over");
    assert_eq!(std::fs::read(dir.path().join("a/b/c")).expect("there"), b"two");
    ExportDir::open(dir.path()).expect("writable").close(true).await.expect("on disk");
    for subdir in ["", "a/b"] {
        let entry_count = std::fs::read_dir(dir.path().join(subdir)).expect("there").count();
        assert_eq!(entry_count, 1, "nothing is left in {subdir:?} beside it");
    }
}

#[test]
fn open_removes_partial_files() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let leftover = dir.path().join(PARTIAL_DIR).join(".tmpX");
    ExportDir::open(dir.path()).expect("writable");
    std::fs::write(&leftover, b"hal").expect("writable");
    ExportDir::open(dir.path()).expect("writable");
    assert!(!leftover.exists());
}

#[tokio::test]
async fn file_and_directory_conflict_is_reported() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    write_key(dir.path(), b"a", b"file").await.expect("written");
    let reason = write_key(dir.path(), b"a/b", b"x").await.expect_err("a is a file");
    assert!(reason.contains("needs a folder"), "{reason}");
    write_key(dir.path(), b"c/d", b"x").await.expect("written");
    let reason = write_key(dir.path(), b"c", b"x").await.expect_err("c is a folder");
    assert!(reason.contains("the other way round"), "{reason}");
}

#[tokio::test]
async fn key_cannot_escape_through_symlink() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let outside = tempfile::tempdir().expect("a temporary folder");
    std::os::unix::fs::symlink(outside.path(), dir.path().join("link")).expect("writable");
    let reason = write_key(dir.path(), b"link/a", b"x").await.expect_err("a link");
    assert!(reason.contains("symbolic link"), "{reason}");
    assert_eq!(std::fs::read_dir(outside.path()).expect("there").count(), 0);
}
