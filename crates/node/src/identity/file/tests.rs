use super::*;

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn what_was_written_is_read() {
    let dir = directory();
    assert!(read(dir.path(), FileKind::Votes).expect("readable").is_none());
    write(dir.path(), FileKind::Votes, b"first").expect("written");
    write(dir.path(), FileKind::Votes, b"second").expect("replaced");
    let found = read(dir.path(), FileKind::Votes).expect("readable");
    assert_eq!(found.as_deref(), Some(&b"second"[..]));
    assert!(!temporary(dir.path(), FileKind::Votes).exists());
}

#[test]
fn every_flipped_bit_and_every_cut_is_noticed() {
    let dir = directory();
    write(dir.path(), FileKind::Node, b"payload").expect("written");
    let path = dir.path().join(FileKind::Node.name());
    let whole = fs::read(&path).expect("readable");
    for bit in 0..whole.len() * 8 {
        let mut broken = whole.clone();
        broken[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, broken).expect("written");
        assert!(
            matches!(read(dir.path(), FileKind::Node), Err(ReadError::Damaged(_))),
            "bit {bit}"
        );
    }
    for len in 0..whole.len() {
        fs::write(&path, &whole[..len]).expect("written");
        assert!(
            matches!(read(dir.path(), FileKind::Node), Err(ReadError::Damaged(_))),
            "cut {len}"
        );
    }
}

#[test]
fn one_kind_is_not_read_as_another() {
    let dir = directory();
    write(dir.path(), FileKind::Node, b"payload").expect("written");
    let from = dir.path().join(FileKind::Node.name());
    fs::copy(from, dir.path().join(FileKind::Cluster.name())).expect("copied");
    let error = read(dir.path(), FileKind::Cluster).expect_err("not a cluster file");
    assert!(error.to_string().contains("another file of identity/"), "{error}");
}

#[test]
fn a_leftover_of_an_interrupted_write_does_no_harm() {
    let dir = directory();
    write(dir.path(), FileKind::Cluster, b"old").expect("written");
    fs::write(temporary(dir.path(), FileKind::Cluster), b"half").expect("written");
    let found = read(dir.path(), FileKind::Cluster).expect("readable");
    assert_eq!(found.as_deref(), Some(&b"old"[..]));
    write(dir.path(), FileKind::Cluster, b"new").expect("replaced");
    let found = read(dir.path(), FileKind::Cluster).expect("readable");
    assert_eq!(found.as_deref(), Some(&b"new"[..]));
}

/// Every write to `/dev/full` fails as on a full disk.
#[cfg(target_os = "linux")]
#[test]
fn on_a_full_disk_a_file_changes_places_with_its_spare() {
    use std::os::unix::fs::{MetadataExt, symlink};

    let (dir, kind) = (directory(), FileKind::Cluster);
    let dir = dir.path();
    write(dir, kind, b"before").expect("written");
    let reserved = fs::metadata(spare(dir, kind)).expect("there is a spare");
    assert!(reserved.len() > SPARE_BYTES);
    let inode = || fs::metadata(dir.join(kind.name())).expect("it exists").ino();
    let first = inode();
    symlink("/dev/full", temporary(dir, kind)).expect("linked");
    for (payload, expected) in [(&b"a longer one"[..], reserved.ino()), (b"short", first)] {
        write(dir, kind, payload).expect("written");
        assert_eq!(read(dir, kind).expect("readable").as_deref(), Some(payload));
        assert_eq!(inode(), expected, "no new file is needed");
    }

    reserve(dir, FileKind::Votes);
    symlink("/dev/full", temporary(dir, FileKind::Votes)).expect("linked");
    write(dir, FileKind::Votes, b"first").expect("written");
    assert_eq!(read(dir, FileKind::Votes).expect("readable").as_deref(), Some(&b"first"[..]));
}
