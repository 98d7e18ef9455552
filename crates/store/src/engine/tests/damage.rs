//! Damage to a table or to the flushed log costs only the keys that it touches.

use super::*;
use crate::index::{Table, table_name};
use crate::log::segment_name;

const KEYS: u16 = 1_500;
const DAMAGE_SIZES: Sizes = Sizes {
    segment: 64 << 10,
    memtable: 1 << 20,
    log_per_memtable: 1 << 20,
    table: 16 << 10,
    ..SIZES
};

fn open(disk: &SimulatedDisk) -> io::Result<(Engine, RecoveryReport)> {
    Engine::open(Arc::new(disk.clone()), DAMAGE_SIZES, 7)
}

fn key(number: u16) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

/// Writes all keys, merges them down, and then replaces or deletes half of them in levels 1 and 0.
fn layered_store(packs: bool) -> (SimulatedDisk, Model) {
    let disk = SimulatedDisk::new();
    let (engine, _) = open(&disk).expect("opens");
    if packs {
        engine.upgrade_format();
    }
    let mut random = Random::from_seed([1; 32]);
    for step in 1..=3 {
        let mut batch = Batch::new();
        for number in (0..KEYS).step_by(step) {
            let size = if number % 50 == 0 { 600 } else { 60 };
            match random.below(4) {
                0 if step > 1 => batch.delete(Keyspace::Objects, key(number)),
                _ => batch.put(
                    Keyspace::Objects,
                    key(number),
                    (0..size).map(|_| random.bits() as u8).collect(),
                ),
            }
        }
        assert_eq!(engine.commit(&[batch]), Ok(true));
        engine.seal();
        assert!(engine.flush().expect("flushed"));
        match step {
            1 => while engine.merge(Enough).expect("merged") {},
            2 => assert!(merge_early(&engine).expect("merged")),
            _ => {}
        }
    }
    let model = contents(&engine);
    (disk, model)
}

/// A table in the middle of each level.
fn victims(disk: &SimulatedDisk) -> Vec<Arc<Table>> {
    let view = open(disk).expect("opens").0.view();
    let victims: Vec<_> =
        view.tables.levels().filter_map(|level| level.get(level.len() / 2).cloned()).collect();
    assert!(victims.len() >= 3, "{} levels", victims.len());
    victims
}

/// Returns the keys that can't be read, and checks that all others have their newest values.
fn unreadable_keys(engine: &Engine, model: &Model) -> Vec<u16> {
    let is_unreadable = |number: &u16| {
        let Ok(value) = engine.get(Keyspace::Objects, &key(*number)) else { return true };
        assert_eq!(value.as_ref(), model.get(&(Keyspace::Objects, key(*number))), "key {number}");
        false
    };
    (0..KEYS).filter(is_unreadable).collect()
}

#[test]
fn damaged_directory_loses_nothing_and_is_rewritten() {
    // The magic, the footer's offset of the directory, and the filter.
    for (packs, from_end) in [(true, 1), (true, 24), (true, 30), (false, 30)] {
        for is_running in [false, true] {
            let (disk, model) = layered_store(packs);
            let victims = victims(&disk);
            let running = is_running.then(|| open(&disk).expect("opens"));
            for table in &victims {
                disk.flip_bit(&table_name(table.number), table.bytes as usize - from_end);
            }
            let (engine, recovery) = running.unwrap_or_else(|| open(&disk).expect("opens"));
            assert!(recovery.damaged_table.is_none() && contents(&engine) == model);
            let mut cursor = VerifyCursor::default();
            engine.verify(&mut cursor).expect("a pass begins");
            while !engine.verify(&mut cursor).expect("the blocks are intact").is_pass_finished {}
            while engine.maintain(Enough).expect("done") {}
            assert_eq!(engine.stats().engine.repaired_tables, victims.len() as u64);
            let (engine, _) = open(&disk).expect("opens");
            assert!(!engine.view().tables.tables().any(|table| table.is_directory_damaged()));
            assert!(contents(&engine) == model);
        }
    }
}

#[test]
fn no_older_entry_shows_through_a_ruined_table() {
    for (level, block_offset) in [(0, 0), (0, 5_000), (1, 0), (2, 0)] {
        let (disk, model) = layered_store(true);
        let table = Arc::clone(&victims(&disk)[level]);
        disk.make_unreadable(&table_name(table.number), block_offset);
        disk.make_unreadable(&table_name(table.number), table.bytes as usize - 1);
        let (engine, recovery) = open(&disk).expect("opens");
        assert_eq!(recovery.damaged_table, Some(table_name(table.number)));
        let unreadable = unreadable_keys(&engine, &model).len();
        assert!(
            unreadable > 0 && (level == 0 || unreadable < usize::from(KEYS / 2)),
            "{unreadable}"
        );
    }
}

#[test]
fn excision_is_atomic_and_revives_nothing() {
    let mut random = Random::from_seed([2; 32]);
    let index_range = |keys: std::ops::Range<u16>| {
        index_key(Keyspace::Objects, &key(keys.start))..index_key(Keyspace::Objects, &key(keys.end))
    };
    for level in 0..3 {
        let (disk, mut model) = layered_store(true);
        disk.flip_bit(&table_name(victims(&disk)[level].number), 100);
        let (engine, _) = open(&disk).expect("opens");
        let unreadable = unreadable_keys(&engine, &model);
        let too_few = KeySet::from_iter([index_range(unreadable[0]..unreadable[1])]);
        assert!(matches!(engine.excise(&too_few), Err(StoreError::Damaged(_))));

        let lost = unreadable[0].saturating_sub(100)..unreadable[unreadable.len() - 1] + 100;
        let keys = KeySet::from_iter([index_range(lost.clone())]);
        let before = model.clone();
        model.retain(|(_, name), _| !(key(lost.start)..key(lost.end)).contains(name));
        for call in 0.. {
            let (engine, _) = open(&disk).expect("opens");
            disk.fail_at(disk.calls() + call, Fault::PowerFailure);
            let result = engine.excise(&keys);
            disk.restart(&mut random);
            let (engine, _) = open(&disk).expect("opens");
            if engine.get(Keyspace::Objects, &key(unreadable[0])).is_ok() {
                assert!(contents(&engine) == model && call > 5, "call {call}");
                assert_live_bytes_are_counted(&engine);
                while engine.maintain(Reserve).expect("done") {}
                assert!(contents(&engine) == model);
                break;
            }
            assert!(
                result.is_err() && unreadable_keys(&engine, &before) == unreadable,
                "call {call}"
            );
        }
    }
}

#[test]
fn damage_in_the_flushed_log_is_no_gap() {
    // Each frame is 641 bytes long. The first three are flushed.
    for (frame, is_gap) in [(0, false), (1, false), (2, false), (3, true)] {
        let disk = SimulatedDisk::new();
        let (engine, _) = open_large(&disk).expect("opens");
        for number in 0..5 {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, vec![number].into(), vec![number; 600].into());
            assert_eq!(engine.commit(&[batch]), Ok(true));
            if number == 2 {
                assert!(engine.seal() && engine.flush().expect("flushed"));
            }
        }
        // The key of the frame's record.
        disk.flip_bit(&segment_name(2), 641 * usize::from(frame) + 40);
        let (engine, _) = open_large(&disk).expect("opens");
        assert_eq!(engine.gap().is_some(), is_gap, "frame {frame}");
        for number in (0..5).filter(|_| !is_gap) {
            let damaged = Err(record::corrupt(Keyspace::Objects, &[number]));
            let expected =
                if number == frame { damaged } else { Ok(Some(vec![number; 600].into())) };
            assert_eq!(engine.get(Keyspace::Objects, &[number]), expected);
        }
    }
}
