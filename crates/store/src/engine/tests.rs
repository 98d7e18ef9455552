//! The whole engine on a simulated disk: crashes, failed calls and full disks between any two steps.

mod faults;
mod full_disk;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Buf;
use stator_core::random::Random;

use super::opening::Flaws;
use super::*;
use crate::disk::{Fault, Folder, SimulatedDisk};

/// How many crashes are played. `STATOR_STORE_CRASHES` changes it.
const CRASHES: u32 = 200;
const SIZES: Sizes = Sizes {
    segment: 8 << 10,
    memtable: 4 << 10,
    logged: 16 << 10,
    table: 2 << 10,
    first_level: 4 << 10,
};

type Model = BTreeMap<(Keyspace, Bytes), Bytes>;

fn open(disk: &SimulatedDisk) -> io::Result<(Engine, Flaws)> {
    Engine::open(Arc::new(disk.clone()), SIZES, 7)
}

/// The same for a store whose first segments have room for many frames.
fn open_roomy(disk: &SimulatedDisk) -> io::Result<(Engine, Flaws)> {
    let sizes = Sizes { segment: 16 * SIZES.segment, ..SIZES };
    Engine::open(Arc::new(disk.clone()), sizes, 7)
}

/// Some changes to few keys. Most values stay in the log, and now and then one is larger than a segment.
fn some_batches(random: &mut Random) -> Vec<Batch> {
    let batches = (0..=random.below(2)).map(|_| {
        let mut batch = Batch::new();
        for _ in 0..=random.below(3) {
            let keyspace = Keyspace::ALL[random.below(3) as usize];
            let key = Bytes::copy_from_slice(&(random.below(60) as u16).to_be_bytes());
            if random.below(4) == 0 {
                batch.delete(keyspace, key);
            } else {
                let most = [100, 1500, 1500, 1500, 1500, 12_000][random.below(6) as usize];
                let value = vec![random.bits() as u8; random.below(most) as usize];
                batch.put(keyspace, key, value.into());
            }
        }
        batch
    });
    batches.collect()
}

fn change(model: &mut Model, op: &WriteOp) {
    match op.clone() {
        WriteOp::Put { keyspace, key, value } => model.insert((keyspace, key), value),
        WriteOp::Delete { keyspace, key } => model.remove(&(keyspace, key)),
    };
}

/// Everything in the store, read key by key and by scans, which must agree.
fn contents(engine: &Engine) -> Model {
    let mut found = Model::new();
    let all = KeyRange { from: Bytes::new(), to: Bytes::new() };
    for keyspace in Keyspace::ALL {
        for item in engine.scan(keyspace, &all, usize::MAX).expect("scanned") {
            let value = item.value.expect("whole");
            assert_eq!(engine.get(keyspace, &item.key).expect("read"), Some(value.clone()));
            found.insert((keyspace, item.key), value);
        }
    }
    found
}

/// One step of the background work. After an error other than a full disk, the store takes no more writes.
fn work(engine: &Engine, random: &mut Random) -> Result<(), StoreError> {
    let all = random.below(4) == 0;
    match random.below(6) {
        0 => engine.seal(),
        1 => drop(engine.flush()?),
        2 | 3 => drop(engine.merge(all)?),
        4 => drop(engine.clean(all)?),
        _ => engine.prepare()?,
    }
    Ok(())
}

#[test]
fn a_crash_between_any_two_steps_loses_nothing_acknowledged() {
    let mut random = Random::from_seed([3; 32]);
    let disk = SimulatedDisk::new();
    let mut kept = Model::new();
    let (mut appeared, mut freed) = (0, 0);
    let crashes = std::env::var("STATOR_STORE_CRASHES")
        .map_or(CRASHES, |crashes| crashes.parse().expect("a number of crashes"));
    for crash in 0..crashes {
        let fault = [Fault::PowerFailure, Fault::PowerFailure, Fault::Error, Fault::Full];
        let fault = fault[random.below(4) as usize];
        disk.fail_at(disk.calls() + u64::from(random.below(400)), fault);
        let mut under_way = kept.clone();
        if let Ok((engine, flaws)) = open(&disk) {
            assert_eq!(flaws.damaged, []);
            for _ in 0..random.below(300) {
                if random.below(2) == 0 {
                    // Without room, this fails and changes nothing.
                    let _ = work(&engine, &mut random);
                    continue;
                }
                let batches = some_batches(&mut random);
                under_way.clone_from(&kept);
                batches.iter().flat_map(Batch::ops).for_each(|op| change(&mut under_way, op));
                if !engine.commit(&batches).is_ok_and(|has_room| has_room) {
                    break;
                }
                kept.clone_from(&under_way);
            }
            freed += engine.log.numbers().first().copied().unwrap_or(0);
        }
        // After an error, only the process may have ended.
        if fault == Fault::PowerFailure || random.below(2) == 0 {
            disk.restart(&mut random);
        } else {
            disk.fail_at(u64::MAX, Fault::Error);
        }
        let (engine, flaws) = open(&disk).expect("the disk works again");
        assert_eq!((flaws.damaged, engine.gap()), (Vec::new(), None));
        let found = contents(&engine);
        if found != kept {
            assert!(found == under_way, "after {crash} crashes, {fault:?}");
            appeared += 1;
            kept = found;
        }
    }
    assert!(appeared > crashes / 200, "only {appeared} commits were whole and not acknowledged");
    assert!(freed > 100, "the log is hardly ever cleaned");
}

#[test]
fn tables_are_synced_in_parts_that_hold_up_nobody_else() {
    let most = 8 << 20;
    let sizes =
        Sizes { segment: 1 << 20, memtable: most, logged: most, table: most, first_level: most };
    let disk = SimulatedDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), sizes, 7).expect("opens");
    for first in (0..10_000_u32).step_by(100) {
        let mut batch = Batch::new();
        for key in first..first + 100 {
            let key = Bytes::copy_from_slice(&key.to_be_bytes());
            batch.put(Keyspace::Objects, key, vec![1; 300].into());
        }
        assert!(engine.commit(&[batch]).expect("written"));
    }
    engine.seal();
    while engine.work(true).expect("done") {}
    let table = engine.view().tables.tables().map(|table| table.bytes).max();
    assert!(table > Some(2 << 20), "{table:?}");
    assert!(disk.largest_sync() < 1 << 20, "{} bytes at once", disk.largest_sync());
}

#[test]
fn a_store_with_more_files_than_may_be_open_works() {
    const MOST_OPEN: usize = 2;
    let dir = tempfile::tempdir().expect("a directory");
    let folder = Folder::open(dir.path().join("data"), MOST_OPEN).expect("a folder");
    let open = || Engine::open(Arc::new(folder.clone()), SIZES, 7).expect("opens").0;
    let (engine, mut random, mut model) = (open(), Random::from_seed([5; 32]), Model::new());
    for _ in 0..300 {
        let batches = some_batches(&mut random);
        batches.iter().flat_map(Batch::ops).for_each(|op| change(&mut model, op));
        assert!(engine.commit(&batches).expect("written"));
        work(&engine, &mut random).expect("done");
    }
    assert!(folder.names().expect("listed").len() > 5 * MOST_OPEN);
    assert!(contents(&engine) == model);
    drop(engine);
    assert!(contents(&open()) == model);
    assert!(folder.open_to_read() <= MOST_OPEN);
}

/// Sets a flag at the end of its scope, so that threads end even if a test fails.
struct AtEnd<'a>(&'a AtomicBool);

impl Drop for AtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Whoever cleans looks for live values while others write.
#[test]
fn background_work_never_brings_an_old_value_back() {
    const KEYS: u16 = 50;
    const LAST: u8 = 200;
    // The larger a segment, the longer the cleaner looks before it writes.
    let sizes = Sizes { segment: 128 << 10, ..SIZES };
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), sizes, 7).expect("opens");
    let is_done = AtomicBool::new(false);
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, vec![LAST].into(), Bytes::new());
    assert!(engine.commit(&[batch]).expect("written"));
    std::thread::scope(|threads| {
        threads.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                engine.work(true).expect("done");
            }
        });
        // Whoever gets fewer entries than asked for takes that for the end.
        threads.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let mut range = KeyRange { from: Bytes::new(), to: Bytes::new() };
                let mut last = Bytes::new();
                loop {
                    let page = engine.scan(Keyspace::Objects, &range, 7).expect("scanned");
                    last = page.last().map_or(last, |item| item.key.clone());
                    range.from = just_after(&last);
                    if page.len() < 7 {
                        assert_eq!(last[..], [LAST], "the scan has ended early");
                        break;
                    }
                }
            }
        });
        let _ended = AtEnd(&is_done);
        let mut random = Random::from_seed([4; 32]);
        let mut written = [0; KEYS as usize];
        for number in 1..=30_000_u32 {
            let key = random.below(KEYS.into()) as usize;
            let mut batch = Batch::new();
            let name = vec![key as u8].into();
            written[key] = if number % 4 == 0 { 0 } else { number };
            match written[key] {
                0 => batch.delete(Keyspace::Objects, name),
                _ => batch.put(Keyspace::Objects, name, number.to_be_bytes().repeat(200).into()),
            }
            assert!(engine.commit(&[batch]).expect("written"));
            let key = random.below(KEYS.into()) as usize;
            let found = engine.get(Keyspace::Objects, &[key as u8]).expect("read");
            let found = found.map_or(0, |mut value| value.get_u32());
            assert_eq!(found, written[key], "key {key}");
        }
    });
}

#[test]
fn a_damaged_value_is_an_error_that_names_its_key_and_nothing_else_is_lost() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    let put = |key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 1000].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (0..40).for_each(|key| put(key, 1));
    disk.flip("2.log", 2_500);
    // All that is left of the first segments is a few values, one of them damaged.
    (0..40).filter(|key| key % 8 != 2).for_each(|key| put(key, 2));
    engine.seal();
    while engine.flush().expect("flushed") || engine.merge(true).expect("merged") {}
    while engine.clean(true).expect("cleaned") {}
    for key in 0..40 {
        let found = engine.get(Keyspace::Objects, &[key]);
        match key {
            2 => assert_eq!(found, Err(record::corrupt(Keyspace::Objects, &[2]))),
            _ => assert_eq!(found.expect("whole").map(|value| value.len()), Some(1000)),
        }
    }
    let all = KeyRange { from: Bytes::new(), to: Bytes::new() };
    let found = engine.scan(Keyspace::Objects, &all, 100).expect("scanned");
    assert_eq!(found.iter().filter(|item| item.value.is_err()).count(), 1);
    put(2, 3);
    assert!(engine.get(Keyspace::Objects, &[2]).is_ok(), "a new value takes its place");
}

/// The cleaner leaves such a segment alone, and a merge can't go on without the table.
#[test]
fn an_unreadable_sector_is_damage_and_names_its_file() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    let put = |key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 1000].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (0..40).for_each(|key| put(key, 1));
    disk.spoil("2.log", 2_500);
    (0..40).filter(|key| key % 8 != 2).for_each(|key| put(key, 2));
    engine.seal();
    while engine.work(true).expect("the values beside it are whole") {}
    assert_eq!(engine.get(Keyspace::Objects, &[2]), Err(record::corrupt(Keyspace::Objects, &[2])));
    assert!(engine.get(Keyspace::Objects, &[10]).is_ok());

    let names = disk.names().expect("listed");
    let table =
        names.iter().find(|name| crate::index::table_number(name).is_some()).expect("there is one");
    disk.spoil(table, 0);
    put(0, 3);
    engine.seal();
    let error = engine.work(true).expect_err("it can't be merged");
    assert!(matches!(error, StoreError::Damaged(_)), "{error}");
    assert!(engine.health().is_err());
}

/// On a nearly full disk, a merge of the whole index would find no room.
#[test]
fn reclaiming_merges_few_tables_at_a_time() {
    let (engine, _) = open(&SimulatedDisk::new()).expect("opens");
    let write = |step: u16| {
        for first in (0..6_000_u16).step_by(100) {
            let mut batch = Batch::new();
            for key in (first..first + 100).step_by(step.into()) {
                batch.put(Keyspace::Objects, key.to_be_bytes().to_vec().into(), vec![1; 50].into());
            }
            assert!(engine.commit(&[batch]).expect("written"));
        }
        engine.seal();
        while engine.flush().expect("flushed") {}
    };
    write(1);
    while engine.merge(true).expect("merged") {}
    let tables = engine.view().tables.tables().count();
    assert!(tables > 50, "{tables} tables");
    write(100);
    let mut merges = 0;
    while let Some(job) = engine.view().tables.next_merge(SIZES.first_level, true) {
        // The first merge spreads what came from memory over many tables.
        let inputs = job.inputs().count();
        assert!(merges == 0 || inputs < 15, "merge {merges} has {inputs} of {tables} tables");
        assert!(engine.merge(true).expect("merged"));
        merges += 1;
    }
    assert!(merges > 10, "{merges} merges");
}

/// Small values are copied to tables, but not this one, whose older value must not come back.
#[test]
fn a_value_that_a_start_finds_damaged_stays_an_error() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    let put = |engine: &Engine, key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 100].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (1..4).for_each(|key| put(&engine, key, 1));
    engine.seal();
    assert!(engine.flush().expect("flushed"));
    (1..4).for_each(|key| put(&engine, key, 2));
    drop(engine);
    // Each frame has 141 bytes, and this is the fifth.
    disk.flip("2.log", 4 * 141 + 100);
    for _ in 0..2 {
        let (engine, _) = open_roomy(&disk).expect("opens");
        let check = || {
            let found = [1, 2, 3].map(|key| engine.get(Keyspace::Objects, &[key]));
            let whole = Ok(Some(Bytes::from(vec![2; 100])));
            let damaged = Err(record::corrupt(Keyspace::Objects, &[2]));
            assert_eq!(found, [whole.clone(), damaged, whole]);
        };
        check();
        engine.seal();
        while engine.flush().expect("flushed") || engine.merge(true).expect("merged") {}
        while engine.clean(true).expect("cleaned") {}
        check();
    }
}

/// The tables alone show that the log was longer.
#[test]
fn what_is_left_of_a_log_hides_no_newer_value_in_a_table() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    for byte in [1, 2] {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![1].into(), vec![byte; 100].into());
        assert!(engine.commit(&[batch]).expect("written"));
    }
    engine.seal();
    assert!(engine.flush().expect("flushed"));
    disk.remove(crate::log::END_MARK).expect("removed");
    // Each frame has 141 bytes, and this is the head of the second.
    disk.flip("2.log", 141);
    let (engine, _) = open_roomy(&disk).expect("opens");
    assert!(engine.gap().is_some() && engine.health().is_err());
    assert_eq!(engine.get(Keyspace::Objects, &[1]), Ok(Some(vec![2; 100].into())));
}
