//! The cleaner keeps the store small without holding up writes.

use super::*;

const SPACE_SIZES: Sizes = Sizes {
    segment: 16 << 10,
    memtable: 64 << 10,
    log_per_memtable: 64 << 10,
    table: 16 << 10,
    first_level: 64 << 10,
};

fn put(engine: &Engine, key: u16, value: Vec<u8>) {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key.to_be_bytes().to_vec().into(), value.into());
    assert_eq!(engine.commit(&[batch]), Ok(true));
}

#[test]
fn overwrites_level_off_below_twice_the_live_data() {
    for (keys, value_bytes) in [(2_000, 1_000), (4_000, 200)] {
        let (engine, _) =
            Engine::open(Arc::new(SimulatedDisk::new()), SPACE_SIZES, 7).expect("opens");
        engine.upgrade_format();
        let (mut random, mut largest) = (Random::from_seed([6; 32]), 0);
        let noise: Vec<u8> = (0..1 << 16).map(|_| random.bits() as u8).collect();
        for step in 0..5 * keys {
            let key = if step < keys { step } else { random.below(keys) };
            put(
                &engine,
                key as u16,
                noise[random.below(60_000) as usize..][..value_bytes].to_vec(),
            );
            if step % 20 == 0 {
                while engine.maintain(Enough).expect("done") {}
                largest = largest.max(engine.stats().disk_bytes);
            }
        }
        let live_bytes = u64::from(keys) * value_bytes as u64;
        assert!(largest <= 2 * live_bytes, "{largest} bytes for {live_bytes}");
    }
}

/// A few keys are looked up, and many are found by a scan.
#[test]
fn flush_counts_each_shadowed_value_once() {
    let sizes = Sizes { memtable: 1 << 30, log_per_memtable: 1 << 30, ..SPACE_SIZES };
    for step in [3, 100] {
        let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), sizes, 7).expect("opens");
        let write_and_flush = |step: usize| {
            (0..900).step_by(step).for_each(|key| put(&engine, key, vec![1; 600]));
            engine.seal();
            assert!(engine.flush().expect("flushed"));
            let segments = engine.lock_maintenance().state.segments.clone();
            segments.values().map(|usage| usage.garbage().live).sum::<u64>()
        };
        let live = write_and_flush(1);
        assert_eq!([write_and_flush(step), write_and_flush(step)], [live; 2]);
    }
}

#[test]
fn flush_runs_between_pieces_of_a_segment() {
    let sizes = Sizes { segment: 16 << 20, ..SPACE_SIZES };
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), sizes, 7).expect("opens");
    engine.upgrade_format();
    // These values shrink, so that one segment has many pieces.
    for key in (0..12_000).chain(0..8_000) {
        put(&engine, key, vec![key as u8; 600]);
    }
    while engine.flush().expect("flushed") || merge_early(&engine).expect("merged") {}
    assert!(engine.clean(Enough).expect("cleaned"));
    assert!(engine.lock_maintenance().cleaner.is_active());
    // The cleaner has read this key's old value, but must look it up only after the flush.
    put(&engine, 9_000, vec![1; 600]);
    engine.seal();
    assert!(engine.maintain(Enough).expect("done"));
    assert!(engine.sealed_count() == 0 && engine.lock_maintenance().cleaner.is_active());
    while engine.maintain(Enough).expect("done") {}
    let model = contents(&engine);
    assert_eq!(model.len(), 12_000);
    for ((_, key), value) in model {
        assert_eq!(value[0], if key[..] == 9_000_u16.to_be_bytes() { 1 } else { key[1] });
    }
}

#[test]
fn long_merge_lets_flushes_through() {
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), SPACE_SIZES, 7).expect("opens");
    (0..3_000).for_each(|key| put(&engine, key, vec![1; 20]));
    assert!(engine.flush().expect("flushed"));
    (0..1_000).for_each(|key| put(&engine, key, vec![2; 20]));
    let model = contents(&engine);
    assert!(engine.sealed_count() > 0 && merge_early(&engine).expect("merged"));
    assert_eq!(engine.sealed_count(), 0);
    assert!(contents(&engine) == model);
}

#[test]
fn merge_backlog_slows_writes_and_ends_throttling() {
    let sizes =
        Sizes { memtable: 1 << 20, log_per_memtable: 1 << 20, table: 1 << 20, ..SPACE_SIZES };
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), sizes, 7).expect("opens");
    let (engine, urgency) = (Arc::new(engine), Arc::new(Mutex::new(Vec::new())));
    let add_table = |engine: &Engine, keys| {
        let mut batch = Batch::new();
        for key in 0..keys {
            batch.put(Keyspace::Objects, u16::to_be_bytes(key).to_vec().into(), "value".into());
        }
        assert_eq!(engine.commit(&[batch]), Ok(true));
        engine.seal();
    };
    add_table(&engine, 30_000);
    assert!(engine.flush().expect("flushed"));
    // Each chunk of the merge lets one more table into level 0.
    let (weak, log) = (Arc::downgrade(&engine), Arc::clone(&urgency));
    engine.set_throttle(move |is_urgent| {
        let engine = weak.upgrade().expect("in use");
        log.lock().push((is_urgent, engine.write_delay(|| 1 << 16), engine.should_stall_writes()));
        if engine.sealed_count() == 0 {
            add_table(&engine, 1);
        }
    });
    assert!(merge_early(&engine).expect("merged"));
    let steps = urgency.lock().clone();
    assert_eq!(steps[0], (false, None, false));
    let before_stall = steps.iter().rfind(|(.., is_stalled)| !is_stalled).expect("there are steps");
    assert!(matches!(before_stall, (true, Some(_), _)), "{steps:?}");
    assert!(steps.is_sorted(), "{steps:?}");
}

#[test]
fn writes_are_slowed_only_while_most_of_the_log_is_dead() {
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), SPACE_SIZES, 7).expect("opens");
    for key in (0..1_000).chain((0..1_000).filter(|key| key % 10 > 0)) {
        assert_eq!(engine.write_delay(|| 1 << 20), None);
        put(
            &engine,
            key,
            vec![
                1;
                if engine.get(Keyspace::Objects, &key.to_be_bytes()) == Ok(None) {
                    1_000
                } else {
                    1
                }
            ],
        );
    }
    engine.seal();
    while engine.flush().expect("flushed") || merge_early(&engine).expect("merged") {}
    assert!(engine.write_delay(|| 1 << 20) > engine.write_delay(|| 1 << 10));
    assert!(engine.is_cleaning_urgent());
    assert_eq!(engine.maintain_beside_repairs(Enough), Ok(true), "urgent cleaning goes on");
    (0..3).for_each(|_| assert!(engine.clean(Enough).expect("cleaned")));
    assert!(engine.write_delay(|| 1).is_some() && !engine.is_cleaning_urgent(), "nobody writes");
    while engine.maintain_beside_repairs(Enough).expect("done") {}
    assert!(engine.write_delay(|| 1).is_some(), "other cleaning waits for repairs");
    while engine.maintain(Enough).expect("done") {}
    assert_eq!(engine.write_delay(|| 1 << 20), None);
}
