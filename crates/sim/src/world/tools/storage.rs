//! The files of a backup, a copy, an import and a removed node, which outlast their process.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, BufRead, Cursor, Write};
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::membership::facts::Facts;
use stator_core::offline::OfflineRows;
use stator_core::ring::Ring;
use stator_tool::backup::format::{Backup, Pack, Time};
use stator_tool::backup::{Archive, Conflict, PackNames, ReadError, WriteRate};
use stator_tool::copy::JournalFile;
use stator_tool::failure::Failure;
use stator_tool::import::{BlockFile, JournalFolder};

use super::connection::Process;
use crate::disk::Disk;
use crate::world::World;

#[derive(Default)]
pub(super) struct Files {
    packs: BTreeMap<String, Pack>,
    backups: BTreeMap<Time, Backup>,
    checkpoint: Option<Backup>,
}

/// A folder of backups, as one process has opened it.
pub(super) struct Folder {
    pub(super) process: Arc<Process>,
    pub(super) files: Arc<Mutex<Files>>,
}

#[async_trait]
impl Archive for Folder {
    fn location(&self) -> &'static str {
        "backups"
    }

    async fn backups(&self) -> Result<Vec<Time>, Failure> {
        Ok(self.files.lock().backups.keys().copied().collect())
    }

    async fn find(&self, time: Time) -> Result<Option<Backup>, Failure> {
        Ok(self.files.lock().backups.get(&time).cloned())
    }

    async fn unfinished(&self, last: Option<Time>) -> Option<Backup> {
        self.files.lock().checkpoint.clone().filter(|backup| last < Some(backup.started_at()))
    }

    async fn pack_names(&self) -> Result<PackNames, Failure> {
        let present = self.files.lock().packs.keys().cloned().collect();
        Ok(PackNames { present, ..PackNames::default() })
    }

    async fn read_pack(&self, name: &str) -> Result<Pack, ReadError> {
        self.process.wait().await;
        let pack = self.files.lock().packs.get(name).cloned();
        Ok(pack.expect("a backup names only packs that were written"))
    }

    async fn write_pack(&self, pack: Pack, _: WriteRate) -> Result<(String, u64), Failure> {
        self.process.wait().await;
        let bytes = pack.objects.iter().map(|object| object.state.len() as u64).sum();
        let packs = &mut self.files.lock().packs;
        let name = packs.len().to_string();
        packs.insert(name.clone(), pack);
        Ok((name, bytes))
    }

    async fn write_checkpoint(&self, backup: Backup, _: WriteRate) -> Result<(), Failure> {
        self.process.wait().await;
        self.files.lock().checkpoint = Some(backup);
        Ok(())
    }

    async fn publish(&self, backup: &Backup) -> Result<Result<(), Conflict>, Failure> {
        self.process.wait().await;
        let replaced = self.files.lock().backups.insert(backup.started_at(), backup.clone());
        assert!(replaced.is_none(), "a backup is named after all earlier ones");
        Ok(Ok(()))
    }
}

/// A copy's state file. Its buffer is lost with the process.
pub(super) struct StateFile {
    contents: Arc<Mutex<Vec<u8>>>,
    buffer: Vec<u8>,
}

impl StateFile {
    pub(super) fn open(contents: &Arc<Mutex<Vec<u8>>>) -> Self {
        Self { contents: Arc::clone(contents), buffer: Vec::new() }
    }
}

impl Write for StateFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.contents.lock().append(&mut self.buffer);
        Ok(())
    }
}

impl JournalFile for StateFile {
    fn name(&self) -> String {
        "copy.state".to_owned()
    }

    fn contents(&self) -> io::Result<Box<dyn BufRead>> {
        Ok(Box::new(Cursor::new(self.contents.lock().clone())))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.flush()
    }

    fn replace(&mut self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        self.buffer.clear();
        write(&mut self.buffer)?;
        *self.contents.lock() = std::mem::take(&mut self.buffer);
        Ok(())
    }
}

/// The journal of the imports into one bucket.
#[derive(Clone, Default)]
pub(in crate::world) struct ImportJournal(Rc<RefCell<Vec<u8>>>);

impl JournalFolder for ImportJournal {
    fn open(&self, _: u128) -> Result<Option<Rc<dyn BlockFile>>, Failure> {
        Ok(Some(Rc::new(self.clone())))
    }

    fn temporary(&self) -> Option<Rc<dyn BlockFile>> {
        None
    }
}

impl BlockFile for ImportJournal {
    fn name(&self) -> String {
        "import.state".to_owned()
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        buffer.fill(0);
        io::Read::read(&mut self.0.borrow().get(offset as usize..).unwrap_or_default(), buffer)
            .map(drop)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut contents = self.0.borrow_mut();
        let mut cursor = Cursor::new(&mut *contents);
        cursor.set_position(offset);
        cursor.write_all(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        self.0.take();
        Ok(())
    }
}

/// A copy of a node's data directory.
pub(in crate::world) struct Remains {
    pub(super) node: NodeId,
    ring: Arc<Ring>,
    facts: Facts,
    disk: Disk,
}

impl Remains {
    pub(in crate::world) fn rows(&self) -> OfflineRows {
        let store = Arc::new(self.disk.clone());
        // This disk has no damaged ranges, only damaged rows.
        let rows =
            OfflineRows::new(self.node, Arc::clone(&self.ring), &self.facts, store, |_, _| {
                Ok(Vec::new())
            });
        rows.expect("a simulated disk opens")
    }
}

impl World {
    pub(in crate::world) fn remains_of(&self, node: usize) -> Option<Remains> {
        let facts = self.nodes[node].member.as_ref()?.saved_facts().clone();
        let disk = self.nodes[node].disk.clone();
        Some(Remains { node: self.layout.nodes[node], ring: facts.ring.clone()?, facts, disk })
    }
}
