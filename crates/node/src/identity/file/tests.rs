use super::*;

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn write_and_read_round_trip() {
    let dir = directory();
    assert!(read(dir.path(), FileKind::Votes).expect("readable").is_none());
    write(dir.path(), FileKind::Votes, b"first").expect("written");
    write(dir.path(), FileKind::Votes, b"second").expect("replaced");
    let payload = read(dir.path(), FileKind::Votes).expect("readable");
    assert_eq!(payload.as_deref(), Some(&b"second"[..]));
    assert!(!temp_path(dir.path(), FileKind::Votes).exists());
}

#[test]
fn detects_every_bit_flip_and_truncation() {
    let dir = directory();
    write(dir.path(), FileKind::Node, b"payload").expect("written");
    let path = dir.path().join(FileKind::Node.name());
    let intact = fs::read(&path).expect("readable");
    for bit in 0..intact.len() * 8 {
        let mut broken = intact.clone();
        broken[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, broken).expect("written");
        assert!(
            matches!(read(dir.path(), FileKind::Node), Err(ReadError::Damaged(_))),
            "bit {bit}"
        );
    }
    for len in 0..intact.len() {
        fs::write(&path, &intact[..len]).expect("written");
        assert!(
            matches!(read(dir.path(), FileKind::Node), Err(ReadError::Damaged(_))),
            "cut {len}"
        );
    }
}

#[test]
fn rejects_file_of_wrong_kind() {
    let dir = directory();
    write(dir.path(), FileKind::Node, b"payload").expect("written");
    let from = dir.path().join(FileKind::Node.name());
    fs::copy(from, dir.path().join(FileKind::Cluster.name())).expect("copied");
    let error = read(dir.path(), FileKind::Cluster).expect_err("not a cluster file");
    assert!(error.to_string().contains("another file of identity/"), "{error}");
}

#[test]
fn leftover_temp_file_is_harmless() {
    let dir = directory();
    write(dir.path(), FileKind::Cluster, b"old").expect("written");
    fs::write(temp_path(dir.path(), FileKind::Cluster), b"half").expect("written");
    let payload = read(dir.path(), FileKind::Cluster).expect("readable");
    assert_eq!(payload.as_deref(), Some(&b"old"[..]));
    write(dir.path(), FileKind::Cluster, b"new").expect("replaced");
    let payload = read(dir.path(), FileKind::Cluster).expect("readable");
    assert_eq!(payload.as_deref(), Some(&b"new"[..]));
}

/// Every write to `/dev/full` fails as on a full disk.
#[cfg(target_os = "linux")]
#[test]
fn full_disk_swaps_file_with_spare() {
    use std::os::unix::fs::{MetadataExt, symlink};

    let (dir, kind) = (directory(), FileKind::Cluster);
    let dir = dir.path();
    write(dir, kind, b"before").expect("written");
    let spare_metadata = fs::metadata(spare_path(dir, kind)).expect("there is a spare");
    assert!(spare_metadata.len() > SPARE_BYTES);
    let inode = || fs::metadata(dir.join(kind.name())).expect("it exists").ino();
    let original_inode = inode();
    symlink("/dev/full", temp_path(dir, kind)).expect("linked");
    for (payload, expected) in
        [(&b"a longer one"[..], spare_metadata.ino()), (b"short", original_inode)]
    {
        write(dir, kind, payload).expect("written");
        assert_eq!(read(dir, kind).expect("readable").as_deref(), Some(payload));
        assert_eq!(inode(), expected, "no new file is needed");
    }

    reserve(dir, FileKind::Votes);
    symlink("/dev/full", temp_path(dir, FileKind::Votes)).expect("linked");
    write(dir, FileKind::Votes, b"first").expect("written");
    assert_eq!(read(dir, FileKind::Votes).expect("readable").as_deref(), Some(&b"first"[..]));
}

#[test]
fn newer_format_is_refused_but_not_called_damaged() {
    let (dir, format) = (directory(), DataFormat(DataFormat::CURRENT.0 + 1));
    write_with_format(dir.path(), FileKind::Cluster, format, b"facts").expect("written");
    assert!(matches!(read(dir.path(), FileKind::Cluster), Err(ReadError::NewerFormat(_))));
}
