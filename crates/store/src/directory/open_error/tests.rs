use super::*;

fn open_error(kind: io::ErrorKind) -> OpenError {
    OpenError::from_engine(Path::new("/data/store"), fjall::Error::Io(kind.into()))
}

#[test]
fn io_errors_include_path_and_remedy() {
    let cases = [
        (io::ErrorKind::PermissionDenied, "check the owner and the permissions"),
        (io::ErrorKind::ReadOnlyFilesystem, "not mounted read-only"),
        (io::ErrorKind::StorageFull, "free some space"),
        (io::ErrorKind::QuotaExceeded, "free some space"),
        (io::ErrorKind::NotADirectory, "is not a directory"),
        (io::ErrorKind::UnexpectedEof, "is damaged"),
        (io::ErrorKind::NotFound, "is damaged"),
        (io::ErrorKind::TimedOut, "did not open"),
    ];
    for (kind, remedy) in cases {
        let text = open_error(kind).to_string();
        assert!(text.contains(remedy), "{kind:?}: {text}");
        assert!(text.contains("/data/store"), "{kind:?}: {text}");
    }
}

#[test]
fn engine_errors_are_classified() {
    let dir = Path::new("/data/store");
    let classify = |error| OpenError::from_engine(dir, error);
    assert!(matches!(classify(fjall::Error::Locked), OpenError::InUse { .. }));
    assert!(matches!(classify(fjall::Error::InvalidVersion(None)), OpenError::Format { .. }));
    assert!(matches!(classify(fjall::Error::Unrecoverable), OpenError::Damaged { .. }));
    let disk_full = fjall::LsmError::Io(io::ErrorKind::StorageFull.into());
    assert!(matches!(classify(fjall::Error::Storage(disk_full)), OpenError::DiskFull { .. }));
}

#[test]
fn failed_sync_is_no_damage() {
    let text = OpenError::from_engine_io(Path::new("/data/store"), Errno::IO.into()).to_string();
    assert!(text.contains("start again") && !text.contains("damaged"), "{text}");
}
