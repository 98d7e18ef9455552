use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::lifecycle::Databases;
use stator_core::membership::facts::Facts;
use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{ReadStore, ScanItem};
use stator_core::replica::quarantine_row;
use stator_core::ring::{Region, Ring, RingCache, RingVersion};
use stator_core::token::PartitionCount;

use super::*;

const ME: NodeId = NodeId::new(1);
const OTHER: NodeId = NodeId::new(2);
const PARTITIONS: u32 = 16;
/// The partition with damaged blocks, unless a test names another.
const DAMAGED_PARTITION: Partition = Partition::new(5);
/// The partition whose keys have adjacent tokens, as the members of one set do.
const DENSE_PARTITION: Partition = Partition::new(3);
/// The number of objects, hints, and records of each kind in a partition.
const PER_PARTITION: u64 = 300;
const TOTAL_OBJECTS: u64 = PER_PARTITION * PARTITIONS as u64;

/// A node's directory with a store that has most of its data in tables.
struct Fixture {
    root: tempfile::TempDir,
    data_dir: DataDir,
    identity: Identity,
}

/// Uses tiny write buffers, so that every kind of entry is flushed to tables.
fn settings() -> DiskSettings {
    DiskSettings { memtable_bytes: Some(64 << 10) }
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a temporary directory");
        let data_dir = DataDir::lock(root.path()).expect("held");
        let mut identity =
            Identity::start_boot(&data_dir.identity(), ME, BootNonce(1)).expect("counted");
        let facts = Facts { ring: Some(Arc::new(ring())), ..Facts::default() };
        identity.cluster = Some((ClusterId::new(7), facts));
        let fixture = Self { root, data_dir, identity };
        fixture.fill();
        fixture
    }

    fn open(&self) -> OpenedStore {
        open_on_disk(&self.data_dir.store(), &settings()).expect("opens")
    }

    fn fill(&self) {
        let store = self.open().store;
        for partition in ring().partitions.all() {
            let mut batch = Batch::new();
            for index in 0..PER_PARTITION {
                for keyspace in [Keyspace::Objects, Keyspace::Hints] {
                    let value = value(keyspace.name(), partition, index);
                    batch.put(keyspace, token_key(partition, index), value);
                }
                for kind in ["owner", "tree"] {
                    let key = format!("{kind}/{:02}/{index:08}", partition.get());
                    batch.put(Keyspace::Meta, key.into(), value(kind, partition, index));
                }
            }
            store.write(&[batch]).expect("written");
        }
        store.sync().expect("synced");
        // The engine flushes tables in the background, so wait for them. The latest entries may stay in the
        // log.
        let deadline = Instant::now() + Duration::from_secs(30);
        for kind in ["objects", "hints", "owner", "tree"] {
            while self.tables_with(&value(kind, DAMAGED_PARTITION, PER_PARTITION / 2)).is_empty() {
                assert!(Instant::now() < deadline, "no table with {kind} is written");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// The tables that contain a value: path, content, and the value's offset.
    fn tables_with(&self, value: &[u8]) -> Vec<(PathBuf, Vec<u8>, usize)> {
        let tables = walk_files(&self.data_dir.store()).into_iter().filter(|path| is_table(path));
        tables
            .filter_map(|path| {
                // The table may have been removed by a compaction.
                let content = fs::read(&path).ok()?;
                let offset = content.windows(value.len()).position(|window| window == value)?;
                Some((path, content, offset))
            })
            .collect()
    }

    /// Corrupts one value in every table that contains it, then scans so that the store detects the damage.
    fn damage(&self, kind: &str, partition: Partition) {
        let keyspace = match kind {
            "objects" => Keyspace::Objects,
            "hints" => Keyspace::Hints,
            _ => Keyspace::Meta,
        };
        self.corrupt(keyspace, &value(kind, partition, PER_PARTITION / 2));
    }

    fn corrupt(&self, keyspace: Keyspace, value: &[u8]) {
        self.flip_bit(value);
        let result = self.open().store.scan(keyspace, &full_range(), usize::MAX);
        assert!(result.is_err(), "the scan should hit the damage");
    }

    fn flip_bit(&self, value: &[u8]) {
        let tables = self.tables_with(value);
        assert!(!tables.is_empty(), "no table contains the value");
        for (table, mut content, offset) in tables {
            content[offset] ^= 0x10;
            fs::write(&table, content).expect("written");
        }
    }

    /// Writes `record` into a table of its own, as an excision does.
    fn flush(&self, record: Batch) {
        for record in [Batch::new(), record] {
            let aside = self.root.path().join("aside");
            let excision = Excision { record, ranges: Vec::new() };
            excision.apply(&self.data_dir.store(), &aside).expect("flushed");
        }
    }

    fn become_sole_owner(&mut self) {
        let ring = Ring { table: vec![vec![ME]; PARTITIONS as usize], ..ring() };
        let facts = Facts { ring: Some(Arc::new(ring)), ..Facts::default() };
        self.identity.cluster = Some((ClusterId::new(7), facts));
    }

    fn salvage(&self) -> Arc<dyn Store> {
        let opened = self.open();
        assert!(opened.suspect_reason.is_some(), "it is suspect");
        let result =
            salvage(opened, Loss::NotAccepted, &settings(), &self.data_dir, &self.identity);
        result.expect("salvaged").0
    }

    fn dir_entries(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.root.path()).expect("readable");
        let names = entries.map(|entry| entry.expect("readable").file_name());
        names.map(|name| name.into_string().expect("text")).collect()
    }
}

/// Two nodes own everything but the first partition, which belongs to the other node alone.
fn ring() -> Ring {
    let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
    let mut table = vec![vec![ME, OTHER]; PARTITIONS as usize];
    table[0] = vec![OTHER];
    Ring {
        replica_history: None,
        cache: RingCache::default(),
        cluster: ClusterId::new(7),
        version: RingVersion(1),
        replicas: 2,
        partitions,
        members: BTreeMap::new(),
        removed: BTreeSet::new(),
        dead: BTreeSet::new(),
        forced: BTreeSet::new(),
        cancellation: None,
        reinstated: 0,
        awaits_members: false,
        converted: Databases::default(),
        strong_databases: false,
        table,
        regions: vec![Region::default()],
    }
}

/// Spreads keys over the partition, so that halving its range separates them.
fn token_key(partition: Partition, index: u64) -> Bytes {
    let (first, last) = ring().partitions.range_of(partition);
    let step = (last.get() - first.get()) / u128::from(PER_PARTITION);
    let step = if partition == DENSE_PARTITION { 1 } else { step };
    let token = first.get() + step * u128::from(index);
    [&token.to_be_bytes()[..], b"/name"].concat().into()
}

fn value(kind: &str, partition: Partition, index: u64) -> Bytes {
    format!("{kind} {:04} {index:08}{:60}", partition.get(), "").into()
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "table")
}

fn walk_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    entries.flat_map(|path| if path.is_dir() { walk_files(&path) } else { vec![path] }).collect()
}

fn flip_bit_in_any_file(dir: &Path, value: &[u8]) {
    for path in walk_files(dir) {
        let mut content = fs::read(&path).expect("readable");
        if let Some(offset) = content.windows(value.len()).position(|window| window == value) {
            content[offset] ^= 0x10;
            fs::write(path, content).expect("written");
        }
    }
}

fn all_keys(store: &dyn Store, keyspace: Keyspace) -> Vec<Bytes> {
    let items = store.scan(keyspace, &full_range(), usize::MAX).expect("whole");
    let key = |item: ScanItem| {
        item.value.expect("whole");
        item.key
    };
    items.into_iter().map(key).collect()
}

fn marked_partitions(store: &dyn Store, prefix: &str) -> Vec<u32> {
    let keys = all_keys(store, Keyspace::Meta).into_iter();
    let suffixes = keys.filter_map(|key| Some(key.strip_prefix(prefix.as_bytes())?.to_vec()));
    suffixes.map(|rest| u32::from_be_bytes(rest.try_into().expect("a partition"))).collect()
}

/// Counts the objects, and checks that only those near the damage are missing.
fn count_salvaged_objects(store: &dyn Store) -> u64 {
    let keys = all_keys(store, Keyspace::Objects);
    let is_missing = |index: &u64| !keys.contains(&token_key(DAMAGED_PARTITION, *index));
    let lost = (0..PER_PARTITION).filter(is_missing).count() as u64;
    assert!(is_missing(&(PER_PARTITION / 2)) && lost < PER_PARTITION / 2, "{lost} are lost");
    assert_eq!(keys.len() as u64, TOTAL_OBJECTS - lost, "other partitions are whole");
    keys.len() as u64
}

#[test]
fn damaged_collection_keeps_members_on_both_sides() {
    let fixture = Fixture::new();
    fixture.damage("objects", DENSE_PARTITION);
    let ranges = readable_ranges(&*fixture.open().store, Keyspace::Objects).expect("readable");
    let is_readable =
        |index| ranges.iter().any(|range| range.contains(&token_key(DENSE_PARTITION, index)));
    let indexes = [PER_PARTITION / 4, PER_PARTITION / 2, PER_PARTITION / 4 * 3];
    assert_eq!(indexes.map(is_readable), [true, false, true]);
}

#[test]
fn sole_owner_keeps_the_readable_members_of_a_damaged_collection() {
    let (fixture, mut ring, mut report) = (Fixture::new(), ring(), DamageReport::default());
    fixture.damage("objects", DENSE_PARTITION);
    ring.table[DENSE_PARTITION.index()] = vec![ME];
    let ownership = Ownership { me: ME, ring: &ring, previous: None, buckets: &BTreeMap::new() };
    let store = fixture.open().store;
    scan_partitions(&*store, ownership, Damage::None, Method::Copy, &mut report).expect("scanned");
    assert_eq!(report.count(SalvageAction::AcceptLoss), 1);
    let copy = open_on_disk(&fixture.root.path().join("copy"), &settings()).expect("opens").store;
    copy_ranges(&*store, &*copy, &report).expect("copied");
    let kept = all_keys(&*copy, Keyspace::Objects);
    assert!(!kept.contains(&token_key(DENSE_PARTITION, PER_PARTITION / 2)));
    assert!(kept.len() as u64 > TOTAL_OBJECTS - PER_PARTITION / 2, "{} are kept", kept.len());
}

/// The only block of the newest table spans nearly all objects.
#[test]
fn sole_owner_keeps_the_objects_that_a_damaged_block_only_spans() {
    let mut fixture = Fixture::new();
    fixture.become_sole_owner();
    let replaced = [1, 14].map(|number| token_key(Partition::new(number), 7));
    let mut record = Batch::new();
    for key in &replaced {
        let value = value("objects", DAMAGED_PARTITION, PER_PARTITION);
        record.put(Keyspace::Objects, key.clone(), value);
    }
    fixture.flush(record);
    fixture.corrupt(Keyspace::Objects, &value("objects", DAMAGED_PARTITION, PER_PARTITION));

    let opened = fixture.open();
    let (first, last) = ring().partitions.range_of(DAMAGED_PARTITION);
    let mut ranges = Ranges::default();
    let depth = Bisection::Depth(MAX_BISECT_DEPTH);
    bisect(&*opened.store, Keyspace::Objects, (first, last), depth, &mut ranges).expect("probed");
    assert_eq!(ranges.unreadable, [StoreKey::range(first, last)], "it is not bisected");

    let result = salvage(opened, Loss::Accepted, &settings(), &fixture.data_dir, &fixture.identity);
    let store = result.expect("salvaged").0;
    let kept = all_keys(&*store, Keyspace::Objects);
    assert!(replaced.iter().all(|key| !kept.contains(key)), "an old value shows through");
    let lost = TOTAL_OBJECTS - kept.len() as u64;
    assert!(lost < TOTAL_OBJECTS / 20, "{lost} objects are lost");
    let records = all_keys(&*store, Keyspace::Meta);
    for key in replaced {
        assert!(records.contains(&quarantine_row(&StoreKey::from_bytes(key))), "it is not named");
    }
}

/// One bad sector takes all of a small table, which spans nearly all objects.
#[test]
fn sole_owner_keeps_the_older_objects_if_a_filter_is_lost_with_its_block() {
    let mut fixture = Fixture::new();
    fixture.become_sole_owner();
    let newer = value("objects", DAMAGED_PARTITION, PER_PARTITION);
    let mut record = Batch::new();
    for number in [1, 14] {
        record.put(Keyspace::Objects, token_key(Partition::new(number), 7), newer.clone());
    }
    fixture.flush(record);
    for (table, content, _) in fixture.tables_with(&newer) {
        fs::write(table, vec![0; content.len()]).expect("written");
    }
    let opened = fixture.open();
    let result = salvage(opened, Loss::Accepted, &settings(), &fixture.data_dir, &fixture.identity);
    let kept = all_keys(&*result.expect("salvaged").0, Keyspace::Objects);
    assert_eq!(kept.len() as u64, TOTAL_OBJECTS);
}

#[test]
fn damaged_partition_keeps_readable_rows_and_is_marked() {
    let fixture = Fixture::new();
    fixture.damage("objects", DAMAGED_PARTITION);
    let store = fixture.salvage();
    let kept_count = count_salvaged_objects(&*store);
    assert_eq!(all_keys(&*store, Keyspace::Hints).len() as u64, TOTAL_OBJECTS, "hints are kept");
    assert_eq!(
        marked_partitions(&*store, "unsettled/"),
        [DAMAGED_PARTITION.get()],
        "it does not count in reads"
    );
    assert_eq!(
        marked_partitions(&*store, "round/"),
        [DAMAGED_PARTITION.get()],
        "nor is its round known"
    );
    let entries = fixture.dir_entries();
    assert!(!entries.iter().any(|name| name.starts_with("store.")), "it was copied: {entries:?}");
    let aside =
        entries.iter().find(|name| name.starts_with("damaged-")).expect("files are set aside");
    let neighbour = value("objects", DAMAGED_PARTITION, PER_PARTITION / 2 + 1);
    let has_neighbour = |path: &PathBuf| {
        fs::read(path).expect("readable").windows(neighbour.len()).any(|window| window == neighbour)
    };
    assert!(walk_files(&fixture.root.path().join(aside)).iter().any(has_neighbour));
    drop(store);
    assert_eq!(fixture.open().suspect_reason, None);
    assert_eq!(
        all_keys(&*fixture.open().store, Keyspace::Objects).len() as u64,
        kept_count,
        "after reopening"
    );
}

#[test]
fn unowned_partition_is_not_marked_for_refill() {
    let fixture = Fixture::new();
    fixture.damage("objects", Partition::new(0));
    let store = fixture.salvage();
    assert_eq!(all_keys(&*store, Keyspace::Objects).len() as u64, TOTAL_OBJECTS - PER_PARTITION);
    assert!(marked_partitions(&*store, "unsettled/").is_empty());
}

#[test]
fn only_hints_near_damage_are_lost() {
    let fixture = Fixture::new();
    fixture.damage("hints", DAMAGED_PARTITION);
    let store = fixture.salvage();
    let lost = TOTAL_OBJECTS - all_keys(&*store, Keyspace::Hints).len() as u64;
    assert!((1..PER_PARTITION / 2).contains(&lost), "{lost} hints are lost");
    assert_eq!(all_keys(&*store, Keyspace::Objects).len() as u64, TOTAL_OBJECTS);
    assert!(marked_partitions(&*store, "unsettled/").is_empty(), "all partitions are whole");
}

#[test]
fn damaged_metadata_discards_entire_store() {
    let fixture = Fixture::new();
    fixture.damage("owner", DAMAGED_PARTITION);
    let store = fixture.salvage();
    for keyspace in Keyspace::ALL {
        assert!(all_keys(&*store, keyspace).is_empty(), "{keyspace:?}");
    }
}

#[test]
fn damaged_owner_record_is_salvaged_although_no_scan_has_met_it() {
    let mut fixture = Fixture::new();
    fixture.become_sole_owner();
    let node = NodeId::new(u64::from_be_bytes(*b"the node"));
    let boot = fixture.identity.store_boot;
    fixture.flush(owner::OwnerRecord { node, cluster: None, boot }.to_batch());
    fixture.flip_bit(b"the node");
    let run =
        |loss| salvage(fixture.open(), loss, &settings(), &fixture.data_dir, &fixture.identity);
    assert!(matches!(run(Loss::NotAccepted), Err(StartError::DataLost { .. })));
    let store = run(Loss::Accepted).expect("salvaged").0;
    assert!(owner::has_record(&*store));
    assert_eq!(all_keys(&*store, Keyspace::Objects).len() as u64, TOTAL_OBJECTS);
}

#[test]
fn damaged_run_history_is_salvaged_by_the_first_start() {
    let fixture = Fixture::new();
    let mut record = Batch::new();
    RunHistory::default().start_run(BootNumber(u64::from_be_bytes(*b"one boot")), &mut record);
    fixture.flush(record);
    fixture.flip_bit(b"one boot");
    let opened = fixture.open();
    let result =
        salvage(opened, Loss::NotAccepted, &settings(), &fixture.data_dir, &fixture.identity);
    RunHistory::load(&*result.expect("salvaged").0).expect("the damage is gone");
}

#[test]
fn accepting_a_loss_finds_a_block_that_no_scan_has_met() {
    let mut fixture = Fixture::new();
    fixture.become_sole_owner();
    fixture.flip_bit(&value("objects", DAMAGED_PARTITION, PER_PARTITION / 2));
    let opened = fixture.open();
    assert_eq!(opened.suspect_reason, None);
    let result = salvage(opened, Loss::Accepted, &settings(), &fixture.data_dir, &fixture.identity);
    count_salvaged_objects(&*result.expect("salvaged").0);
}

#[test]
fn accepting_a_loss_finds_a_value_that_no_read_has_met() {
    let mut fixture = Fixture::new();
    fixture.become_sole_owner();
    let key = token_key(DAMAGED_PARTITION, 0);
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key.clone(), b"large value".repeat(100).into());
    let store = fixture.open().store;
    store.write(&[batch]).and_then(|()| store.sync()).expect("written");
    drop(store);
    fixture.flush(Batch::new());
    flip_bit_in_any_file(&fixture.data_dir.store(), b"large value");
    let store = fixture.open().store;
    let ownership = ownership(&fixture.identity).expect("it has a ring");
    accept::quarantine_damaged_values(&*store, ownership).expect("all keys are readable");
    let row = quarantine_row(&StoreKey::from_bytes(key));
    assert!(all_keys(&*store, Keyspace::Meta).contains(&row));
}

#[test]
fn damaged_tree_snapshots_lose_no_other_data() {
    let fixture = Fixture::new();
    fixture.damage("tree", DAMAGED_PARTITION);
    let store = fixture.salvage();
    let records = all_keys(&*store, Keyspace::Meta);
    assert_eq!(records.len() as u64, TOTAL_OBJECTS);
    assert!(records.iter().all(|key| key.starts_with(b"owner/")));
    assert_eq!(all_keys(&*store, Keyspace::Objects).len() as u64, TOTAL_OBJECTS);
}

#[test]
fn fully_readable_suspect_store_is_used_unchanged() {
    let fixture = Fixture::new();
    let intact: Vec<(PathBuf, Vec<u8>)> = walk_files(&fixture.data_dir.store())
        .into_iter()
        .filter(|path| is_table(path))
        .map(|path| (path.clone(), fs::read(path).expect("readable")))
        .collect();
    fixture.damage("objects", DAMAGED_PARTITION);
    for (path, content) in intact {
        fs::write(path, content).expect("the table is restored");
    }
    let store = fixture.salvage();
    assert_eq!(all_keys(&*store, Keyspace::Objects).len() as u64, TOTAL_OBJECTS);
    assert!(
        fixture.dir_entries().iter().all(|name| !name.starts_with("store.")),
        "{:?}",
        fixture.dir_entries()
    );
}

#[test]
fn failed_copy_is_deleted() {
    let fixture = Fixture::new();
    fixture.damage("objects", DAMAGED_PARTITION);
    // The copy fails when it reaches the damage, as it would on a full disk.
    let report = DamageReport { intact: vec![full_range()], ..DamageReport::default() };
    let store = fixture.open().store;
    let result =
        create_salvage_copy(&*store, &report, &settings(), &fixture.data_dir, &fixture.identity);
    let error = result.expect_err("a part can't be read");
    assert!(matches!(error, StartError::Salvage { .. }), "{error}");
    assert!(!fixture.dir_entries().contains("store.salvage"), "{:?}", fixture.dir_entries());
}

#[test]
fn interrupted_salvage_restarts_or_completes() {
    let fixture = Fixture::new();
    fixture.damage("objects", DAMAGED_PARTITION);
    let (store, root) = (fixture.data_dir.store(), fixture.root.path());

    // A crash while the copy was being made.
    fs::create_dir(root.join("store.salvage")).expect("made");
    fs::write(root.join("store.salvage/lock"), "half").expect("written");
    fixture.data_dir.resume_salvage().expect("resumed");
    assert!(!root.join("store.salvage").exists(), "its space may be needed to open the store");
    let expected_objects = count_salvaged_objects(&*fixture.salvage());
    assert_eq!(all_keys(&*fixture.open().store, Keyspace::Objects).len() as u64, expected_objects);

    // A crash when the copy was complete but the damaged store still in place: the copy is not needed.
    fs::create_dir(root.join("store.salvaged")).expect("made");
    fixture.data_dir.resume_salvage().expect("resumed");
    assert_eq!(all_keys(&*fixture.open().store, Keyspace::Objects).len() as u64, expected_objects);

    // A crash after the damaged store was quarantined: the copy replaces it.
    fs::rename(&store, root.join("store.salvaged")).expect("moved");
    fixture.data_dir.resume_salvage().expect("resumed");
    assert_eq!(all_keys(&*fixture.open().store, Keyspace::Objects).len() as u64, expected_objects);
    assert!(!root.join("store.salvaged").exists());
}

#[test]
fn refill_replaces_quarantine() {
    let (fixture, mut batch) = (Fixture::new(), Batch::new());
    let keys = [DAMAGED_PARTITION, Partition::new(6)]
        .map(|partition| StoreKey::from_bytes(token_key(partition, 0)));
    for key in &keys {
        mark_quarantined(&mut batch, key);
    }
    let store = fixture.open().store;
    store.write(&[batch]).and_then(|()| store.sync()).expect("written");
    drop(store);
    fixture.damage("objects", DAMAGED_PARTITION);
    let records = all_keys(&*fixture.salvage(), Keyspace::Meta);
    assert_eq!(keys.map(|key| records.contains(&quarantine_row(&key))), [false, true]);
}

#[test]
fn damaged_hint_spares_others_with_its_token() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let open =
        |name| open_on_disk(&dir.path().join(name), &DiskSettings::default()).expect("opens");
    let hint = |index| value("hints", DAMAGED_PARTITION, index);
    let store = open("store").store;
    for index in 0..3 {
        let mut batch = Batch::new();
        let key = [&token_key(DAMAGED_PARTITION, 0)[..], &[index]].concat();
        batch.put(Keyspace::Hints, key.into(), hint(index.into()).repeat(100).into());
        store.write(&[batch]).and_then(|()| store.sync()).expect("written");
    }
    drop(store);
    flip_bit_in_any_file(dir.path(), &hint(1));
    let (opened, copy, mut report) = (open("store"), open("copy").store, DamageReport::default());
    assert_eq!(opened.suspect_reason, None);
    let ownership = Ownership { me: ME, ring: &ring(), previous: None, buckets: &BTreeMap::new() };
    scan_partitions(&*opened.store, ownership, Damage::None, Method::InPlace, &mut report)
        .expect("scanned");
    copy_ranges(&*opened.store, &*copy, &report).expect("copied");
    assert_eq!(all_keys(&*copy, Keyspace::Hints).len(), 2);
}
