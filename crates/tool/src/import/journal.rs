//! An import's memory of the keys that it has seen: a hash table in a file.
//!
//! It keeps nothing in memory, and an entry outlasts the process as soon as it is set. A tree would have to rewrite and sync
//! a page for each key, since keys arrive in no order. The file holds only hashes of keys and values.
//!
//! ```text
//! | header | level 0: 64 blocks | level 1: 128 blocks | level 2: 256 blocks | …
//! ```
//!
//! A key has one block in each level, and takes the first free slot among them. So nothing ever moves. Losing entries
//! destroys no value: the import then takes its own writes for another writer's.

use std::io;
use std::rc::Rc;

use bytes::{Buf, BufMut};

use crate::failure::Failure;

const HEADER: &[u8] = b"stator import journal 1\n";
const BLOCK_BYTES: usize = 1024;
const SLOT_BYTES: usize = 48;
const FIRST_LEVEL_BLOCKS: u64 = 64;

/// A file that is read and written in place.
pub trait BlockFile {
    /// Its path, for messages.
    fn name(&self) -> String;

    /// Whatever lies beyond the end is read as zeros.
    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// The bytes outlast the process once this returns.
    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes its writes outlast the machine.
    fn sync(&self) -> io::Result<()>;

    fn clear(&self) -> io::Result<()>;
}

/// The place for journals.
pub trait JournalFolder {
    /// Opens and locks the file with this id. Returns `None` while another import has it.
    fn open(&self, id: u128) -> Result<Option<Rc<dyn BlockFile>>, Failure>;

    /// A file that ends with the process.
    fn temporary(&self) -> Option<Rc<dyn BlockFile>>;
}

/// The import's record of one key. A hash is 0 if there is nothing to identify.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// Identifies the versions that an import has last written.
    pub(super) written: u64,
    /// Identifies the values of a write whose outcome isn't known.
    pub(super) pending: u64,
    /// When the last value that an import has written or found expires, in milliseconds since 1970.
    pub(super) expires_at: u64,
    /// Identifies the source that last had the key.
    pub(super) origin: u32,
    /// Identifies the run that last found the key in a live Redis.
    pub(super) run: u32,
}

/// An entry and its place.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    key: u128,
    /// `None` until it is stored.
    offset: Option<u64>,
    pub(super) entry: Entry,
}

pub(super) struct Journal {
    pub(super) file: Rc<dyn BlockFile>,
    pub(super) is_new: bool,
}

impl Journal {
    pub(super) fn open(file: Rc<dyn BlockFile>) -> io::Result<Self> {
        let mut header = [0; HEADER.len()];
        file.read(&mut header, 0)?;
        let is_new = header == [0; HEADER.len()];
        if is_new {
            file.write(HEADER, 0)?;
        } else if header != HEADER {
            return Err(io::Error::other("it is not the journal of an import"));
        }
        Ok(Self { file, is_new })
    }

    pub(super) fn get(&self, key: u128) -> io::Result<Slot> {
        // Zero marks a free slot.
        let key = key.max(1);
        Ok(match self.find(key)? {
            (offset, Some(entry)) => Slot { key, offset: Some(offset), entry },
            (_, None) => Slot { key, offset: None, entry: Entry::default() },
        })
    }

    pub(super) fn set(&self, slot: &mut Slot, entry: Entry) -> io::Result<()> {
        if entry == slot.entry {
            return Ok(());
        }
        // Another key may have taken the slot that was free before.
        let offset = slot.offset.map_or_else(|| self.find(slot.key).map(|(free, _)| free), Ok)?;
        let mut bytes = [0; SLOT_BYTES];
        let mut out = &mut bytes[..];
        out.put_u128_le(slot.key);
        out.put_u64_le(entry.written);
        out.put_u64_le(entry.pending);
        out.put_u64_le(entry.expires_at);
        out.put_u32_le(entry.origin);
        out.put_u32_le(entry.run);
        self.file.write(&bytes, offset)?;
        *slot = Slot { offset: Some(offset), entry, ..*slot };
        Ok(())
    }

    /// The offset of a key with its entry, or else of the first slot that is free for it.
    fn find(&self, key: u128) -> io::Result<(u64, Option<Entry>)> {
        let mut block = [0; BLOCK_BYTES];
        let mut level_start = 1;
        let mut level_blocks = FIRST_LEVEL_BLOCKS;
        loop {
            let block_offset = (level_start + key as u64 % level_blocks) * BLOCK_BYTES as u64;
            self.file.read(&mut block, block_offset)?;
            for (index, slot) in block.as_chunks::<SLOT_BYTES>().0.iter().enumerate() {
                let offset = block_offset + (index * SLOT_BYTES) as u64;
                let mut bytes = &slot[..];
                match bytes.get_u128_le() {
                    0 => return Ok((offset, None)),
                    found if found == key => return Ok((offset, Some(decode(bytes)))),
                    _ => {}
                }
            }
            level_start += level_blocks;
            level_blocks *= 2;
        }
    }
}

impl Slot {
    /// For an import without a journal.
    pub(super) fn unknown() -> Self {
        Self { key: 1, offset: None, entry: Entry::default() }
    }
}

fn decode(mut bytes: &[u8]) -> Entry {
    Entry {
        written: bytes.get_u64_le(),
        pending: bytes.get_u64_le(),
        expires_at: bytes.get_u64_le(),
        origin: bytes.get_u32_le(),
        run: bytes.get_u32_le(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::writer::compare::hash;

    #[derive(Default)]
    struct MemoryFile(RefCell<Vec<u8>>);

    impl BlockFile for MemoryFile {
        fn name(&self) -> String {
            "journal".to_owned()
        }

        fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.fill(0);
            io::Read::read(&mut self.0.borrow().get(offset as usize..).unwrap_or_default(), buffer)
                .map(drop)
        }

        fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
            let mut contents = self.0.borrow_mut();
            let mut cursor = io::Cursor::new(&mut *contents);
            cursor.set_position(offset);
            io::Write::write_all(&mut cursor, bytes)
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn clear(&self) -> io::Result<()> {
            self.0.take();
            Ok(())
        }
    }

    #[test]
    fn keeps_every_entry_across_levels_in_little_space() {
        const KEYS: u64 = 10_000;
        let file = Rc::new(MemoryFile::default());
        let open = || Journal::open(Rc::<MemoryFile>::clone(&file)).expect("a journal");
        let key = |number: u64| hash(&[&number.to_le_bytes()]);
        let entry =
            |number| Entry { written: number, pending: 2, expires_at: 3, origin: 4, run: 5 };
        let journal = open();
        // All are looked up before any is set, as with many objects in flight.
        let slots: Vec<Slot> =
            (0..KEYS).map(|number| journal.get(key(number)).expect("read")).collect();
        for (number, mut slot) in (0..).zip(slots) {
            journal.set(&mut slot, entry(number)).expect("written");
        }
        let journal = open();
        assert!(!journal.is_new);
        assert!(
            (0..KEYS).all(|number| journal.get(key(number)).expect("read").entry == entry(number))
        );
        assert_eq!(journal.get(key(KEYS)).expect("read").entry, Entry::default());
        assert!(file.0.borrow().len() < 200 * KEYS as usize);
    }

    #[test]
    fn leaves_other_files_alone() {
        let file = Rc::new(MemoryFile(RefCell::new(b"id,name\n".to_vec())));
        assert!(Journal::open(Rc::<MemoryFile>::clone(&file)).is_err());
        assert_eq!(*file.0.borrow(), b"id,name\n");
    }
}
