//! Values are looked for in a stopped node's files, and a byte of some of them is changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::BoxError;
use crate::values::Values;

/// Where a byte of a value is changed, from its beginning: behind the mark by which it is found.
const WHERE: usize = 16;

/// Where values lie, by their numbers: in which files, and how far from their beginnings.
type Places = BTreeMap<u64, Vec<(PathBuf, usize)>>;

/// Changes a byte of `count` objects wherever they lie, and says of how many. Journals are left alone:
/// what is damaged there is a torn tail, and what a table has is not read from them again.
pub(super) fn flip(store: &Path, values: Values, count: usize) -> Result<usize, BoxError> {
    let mut found = Places::new();
    for entry in walkdir::WalkDir::new(store) {
        let entry = entry?;
        let is_journal = entry.path().extension().is_some_and(|extension| extension == "jnl");
        if entry.file_type().is_file() && !is_journal {
            look_through(entry.path(), values, &mut found)?;
        }
    }
    let step = (found.len() / count.max(1)).max(1);
    let mut objects = 0;
    for places in found.values().step_by(step).take(count) {
        for (nth, (file, at)) in places.iter().enumerate() {
            change(file, at + WHERE + (objects * 7 + nth) % (values.len() - WHERE).max(1))?;
        }
        objects += 1;
    }
    Ok(objects)
}

fn look_through(file: &Path, values: Values, found: &mut Places) -> io::Result<()> {
    let (bytes, mark) = (std::fs::read(file)?, values.mark());
    let mut at = 0;
    while let Some(step) = bytes[at..].windows(mark.len()).position(|window| window == mark) {
        at += step;
        let value = bytes.get(at..at + values.len());
        if let Some(number) = value.and_then(|value| values.number(value)) {
            found.entry(number).or_default().push((file.to_owned(), at));
        }
        at += mark.len();
    }
    Ok(())
}

fn change(file: &Path, at: usize) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at as u64)?;
    byte[0] ^= 0x40;
    file.write_all_at(&byte, at as u64)
}
