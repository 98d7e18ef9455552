use std::io::Write;

use super::*;

#[test]
fn reads_literal_and_file_values() {
    assert_eq!(read_value(OsStr::new("@")).err().map(|_| ()), Some(()));
    assert_eq!(read_value(OsStr::new("")).expect("empty is a value"), Bytes::new());
    assert_eq!(read_value(OsStr::new("a@b")).expect("text"), Bytes::from("a@b"));
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(b"\x00milk").expect("it is writable");
    let argument = format!("@{}", file.path().display());
    assert_eq!(read_value(OsStr::new(&argument)).expect("readable"), Bytes::from("\x00milk"));
}
