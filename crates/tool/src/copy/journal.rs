//! A copy's memory: its position in the source's feed, and the versions that it has written to the target.
//!
//! The file has one JSON record per line, and the last record of a key counts. It holds only hashes of keys and
//! values. Losing it, or its tail, destroys nothing: the copy then treats its own versions as another writer's.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::writer::compare::hash;

/// The file is rewritten once it has this many records more than twice its keys.
const MAX_EXTRA_RECORDS: usize = 10_000;

pub(super) type Hash = u128;

/// The copy's record of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The last state of the source that was applied.
    pub(super) source: Hash,
    /// The target's values that the copy has written, or was about to write.
    pub(super) written: Vec<Hash>,
    /// Whether a write was begun, but not read back. It may have left a partial value, or none.
    pub(super) is_pending: bool,
    /// Whether one of the pending writes is a delete, so that an empty target may be the copy's own work.
    #[serde(default)]
    pub(super) is_deleting: bool,
    /// Whether one of the pending writes has been sent, and may have been applied.
    #[serde(default)]
    pub(super) is_sent: bool,
    /// When the last value that the copy has written or found in the target expires, in milliseconds since 1970; 0
    /// if there is none.
    pub(super) expires_at: u64,
}

/// The copy that a journal belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    /// Identifies the cluster and the two buckets.
    pub(super) copy: Hash,
    /// How often the source and the target have been dropped.
    pub(super) drops: [u64; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) position: Option<String>,
    /// Whether the target may have keys that the feed won't mention.
    pub(super) needs_listing: bool,
    /// Whether the target had equal objects that the journal didn't know, as after a lost journal.
    pub(super) has_earlier_copy: bool,
    /// Whether the copy has ever caught up, so that applications may have switched to the target.
    #[serde(default)]
    pub(super) is_in_use: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Record {
    Header(Header),
    Key(Hash, Option<Entry>),
    Checkpoint(Checkpoint),
}

/// The journal's file, locked against other copies. A flush makes its writes outlast the process.
pub trait JournalFile: Write {
    /// Its path, for messages.
    fn name(&self) -> String;

    fn contents(&self) -> io::Result<Box<dyn BufRead>>;

    /// Makes its writes outlast the machine.
    fn sync(&mut self) -> io::Result<()>;

    /// Replaces its contents, durably and in one step.
    fn replace(&mut self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()>;
}

pub(super) struct Journal {
    header: Header,
    entries: BTreeMap<Hash, Entry>,
    pub(super) checkpoint: Checkpoint,
    file: Option<Box<dyn JournalFile>>,
    record_count: usize,
}

impl Journal {
    pub(super) fn in_memory(header: Header) -> Self {
        Self {
            header,
            entries: BTreeMap::new(),
            checkpoint: Checkpoint::default(),
            file: None,
            record_count: 0,
        }
    }

    /// Reads the file. It starts afresh if the target was dropped since.
    pub(super) fn open(file: Box<dyn JournalFile>, header: Header) -> Result<Self, Failure> {
        let mut contents = file.contents().map_err(|error| io_failure(&file.name(), &error))?;
        let is_empty = contents.fill_buf().is_ok_and(<[u8]>::is_empty);
        let mut records = contents.lines().map_while(|line| serde_json::from_str(&line.ok()?).ok());
        let mut journal = Self::in_memory(header);
        match records.next() {
            Some(Record::Header(saved)) if saved == journal.header => {
                records.for_each(|record| journal.apply(record));
            }
            Some(Record::Header(saved)) if saved.copy == journal.header.copy => {
                if saved.drops[1] == journal.header.drops[1] {
                    records.for_each(|record| journal.apply(record));
                    journal.start_over(Entry::disowned)?;
                }
            }
            None if is_empty => {}
            _ => {
                return Err(Failure::new(format!("{} is not the state of this copy", file.name()))
                    .with_advice("name another with --state-file"));
            }
        }
        journal.file = Some(file);
        journal.rewrite()?;
        Ok(journal)
    }

    fn apply(&mut self, record: Record) {
        match record {
            Record::Key(key, Some(entry)) => _ = self.entries.insert(key, entry),
            Record::Key(key, None) => _ = self.entries.remove(&key),
            Record::Checkpoint(checkpoint) => self.checkpoint = checkpoint,
            // A second header discards all earlier records.
            Record::Header(_) => (self.entries, self.checkpoint) = Default::default(),
        }
    }

    /// Replaces the file with one that has no outdated records.
    fn rewrite(&mut self) -> Result<(), Failure> {
        let Self { header, entries, checkpoint, file: Some(file), record_count } = self else {
            return Ok(());
        };
        let result = file.replace(&|out| {
            write_record(out, &Record::Header(header.clone()))?;
            for (&key, entry) in &*entries {
                write_record(out, &Record::Key(key, Some(entry.clone())))?;
            }
            write_record(out, &Record::Checkpoint(checkpoint.clone()))
        });
        *record_count = entries.len();
        result.map_err(|error| io_failure(&file.name(), &error))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(&hash(&[key]))
    }

    pub(super) fn set(&mut self, key: &[u8], entry: Option<Entry>) -> Result<(), Failure> {
        self.append(Record::Key(hash(&[key]), entry))
    }

    /// Starts over as if every key had changed in the source. A key that was deleted in the target is then a
    /// conflict, and is neither revived nor skipped.
    pub(super) fn forget_sources(&mut self) -> Result<(), Failure> {
        self.start_over(Entry::without_source)
    }

    /// Forgets the position, and applies `convert` to each entry.
    fn start_over(&mut self, convert: fn(Entry) -> Entry) -> Result<(), Failure> {
        self.checkpoint =
            Checkpoint { is_in_use: self.checkpoint.is_in_use, ..Checkpoint::default() };
        for (key, entry) in std::mem::take(&mut self.entries) {
            self.append(Record::Key(key, Some(convert(entry))))?;
        }
        Ok(())
    }

    /// Records that applications may use the target from now on.
    pub(super) fn mark_in_use(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.checkpoint.is_in_use, true) {
            return Ok(());
        }
        let record =
            |(&key, entry): (_, &Entry)| Some(Record::Key(key, Some(entry.assume_copied()?)));
        let records: Vec<Record> = self.entries.iter().filter_map(record).collect();
        records.into_iter().try_for_each(|record| self.append(record))?;
        self.sync()
    }

    fn append(&mut self, record: Record) -> Result<(), Failure> {
        if let Some(file) = &mut self.file {
            write_record(file, &record).map_err(|error| io_failure(&file.name(), &error))?;
        }
        self.record_count += 1;
        self.apply(record);
        Ok(())
    }

    /// Like [`Self::set`], but the entry survives if the process is killed next.
    pub(super) fn set_now(&mut self, key: &[u8], entry: Entry) -> Result<(), Failure> {
        self.set(key, Some(entry))?;
        let Some(file) = &mut self.file else { return Ok(()) };
        file.flush().map_err(|error| io_failure(&file.name(), &error))
    }

    /// Makes the checkpoint and all entries durable.
    pub(super) fn sync(&mut self) -> Result<(), Failure> {
        self.append(Record::Checkpoint(self.checkpoint.clone()))?;
        if self.record_count > 2 * self.entries.len() + MAX_EXTRA_RECORDS {
            return self.rewrite();
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        file.sync().map_err(|error| io_failure(&file.name(), &error))
    }
}

fn write_record(out: &mut dyn Write, record: &Record) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

/// The failure for a journal that can't be read or written.
pub fn io_failure(path: &str, error: &io::Error) -> Failure {
    Failure::new(format!("the copy's state can't be kept in {path}: {error}"))
        .with_advice("check its folder and the free space, or name another file with --state-file")
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    #[derive(Clone, Default)]
    struct MemoryFile(Rc<RefCell<Vec<u8>>>);

    impl Write for MemoryFile {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.borrow_mut().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl JournalFile for MemoryFile {
        fn name(&self) -> String {
            "state".to_owned()
        }

        fn contents(&self) -> io::Result<Box<dyn BufRead>> {
            Ok(Box::new(io::Cursor::new(self.0.borrow().clone())))
        }

        fn sync(&mut self) -> io::Result<()> {
            Ok(())
        }

        fn replace(&mut self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
            self.0.borrow_mut().clear();
            write(self)
        }
    }

    #[test]
    fn survives_torn_tail_but_not_drop_of_target() {
        let file = MemoryFile::default();
        let open = |copy, drops| Journal::open(Box::new(file.clone()), Header { copy, drops }).ok();
        let entry =
            Entry { source: Hash::MAX, written: vec![2], expires_at: 9, ..Entry::default() };
        let mut journal = open(1, [0, 0]).expect("created");
        assert!(journal.set(b"a", Some(entry.clone())).and_then(|()| journal.sync()).is_ok());
        let length = file.0.borrow().len();
        file.0.borrow_mut().truncate(length - 5);

        assert!(open(2, [0, 0]).is_none(), "it belongs to another copy");
        assert_eq!(open(1, [0, 0]).expect("opened").get(b"a"), Some(&entry));
        let disowned = Entry { expires_at: 9, ..Entry::default() };
        assert_eq!(open(1, [1, 0]).expect("opened").get(b"a"), Some(&disowned));
        assert_eq!(open(1, [1, 1]).expect("opened").get(b"a"), None);
    }
}
