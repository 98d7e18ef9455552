use std::thread;

use super::*;

const FILES: usize = 20;
const MAX_OPEN: usize = 3;

fn read(file: &dyn ReadFile) -> io::Result<u8> {
    let mut byte = [0];
    file.read_at(&mut byte, 0).map(|()| byte[0])
}

#[test]
fn reads_many_files_within_open_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = RealDisk::open(dir.path().join("data"), MAX_OPEN).expect("a folder");
    let create = |name: &str, content: u8| {
        let file = disk.create(name).expect("created");
        file.write_at(&[content], 0).expect("written");
        disk.reader(name)
    };
    let files: Vec<_> =
        (0..FILES).map(|number| create(&number.to_string(), number as u8)).collect();
    thread::scope(|scope| {
        for first in 0..4 {
            let (files, disk) = (&files, &disk);
            scope.spawn(move || {
                for number in (0..200).map(|step| (first + step * 7) % FILES) {
                    assert_eq!(read(&*files[number]).expect("read"), number as u8);
                    assert!(disk.open_reader_count() <= MAX_OPEN);
                }
            });
        }
    });

    // Reuse the name of a file that was read earlier.
    disk.remove("0").expect("removed");
    assert_eq!(read(&*create("0", 100)).expect("read"), 100);
    drop(files);
    assert_eq!(disk.open_reader_count(), 0);
}

#[cfg(target_os = "linux")]
#[test]
fn fallocate_is_retried_if_interrupted_and_skipped_if_unsupported() {
    use rustix::io::Errno;

    for (result, expected) in [
        (Ok(()), Some(true)),
        (Err(Errno::INVAL), Some(false)),
        (Err(Errno::OPNOTSUPP), Some(false)),
        (Err(Errno::NOSPC), None),
    ] {
        let mut results = [Err(Errno::INTR), result].into_iter();
        assert_eq!(
            try_allocate(|| results.next().expect("two calls")).ok(),
            expected,
            "{result:?}"
        );
    }
}
