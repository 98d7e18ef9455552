use std::thread;

use super::*;

const FILES: usize = 20;
const MOST_OPEN: usize = 3;

fn read(file: &dyn ReadFile) -> io::Result<u8> {
    let mut byte = [0];
    file.read_at(&mut byte, 0).map(|()| byte[0])
}

#[test]
fn any_number_of_files_is_read_and_few_are_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let folder = Folder::open(dir.path().join("data"), MOST_OPEN).expect("a folder");
    let create = |name: &str, content: u8| {
        let file = folder.create(name).expect("created");
        file.write_at(&[content], 0).expect("written");
        folder.reader(name)
    };
    let files: Vec<_> =
        (0..FILES).map(|number| create(&number.to_string(), number as u8)).collect();
    thread::scope(|threads| {
        for first in 0..4 {
            let (files, folder) = (&files, &folder);
            threads.spawn(move || {
                for number in (0..200).map(|step| (first + step * 7) % FILES) {
                    assert_eq!(read(&*files[number]).expect("read"), number as u8);
                    assert!(folder.open_to_read() <= MOST_OPEN);
                }
            });
        }
    });

    // A new file has the name of one that was read before.
    folder.remove("0").expect("removed");
    assert_eq!(read(&*create("0", 100)).expect("read"), 100);
    drop(files);
    assert_eq!(folder.open_to_read(), 0);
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
        assert_eq!(allocate_by(|| results.next().expect("two calls")).ok(), expected, "{result:?}");
    }
}
