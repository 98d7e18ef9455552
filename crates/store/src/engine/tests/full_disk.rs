//! A disk that another program has filled, also one that needs room to overwrite data.

use super::*;

fn put(key: u16, length: usize) -> [Batch; 1] {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key.to_be_bytes().to_vec().into(), vec![1; length].into());
    [batch]
}

/// The disk fills at any call, and then has room again, with or without a crash.
#[test]
fn a_write_without_room_is_refused_and_the_store_continues() {
    let mut random = Random::from_seed([8; 32]);
    let disk = SimulatedDisk::new();
    let (mut engine, _) = open(&disk).expect("opens");
    let mut model = Model::new();
    for round in 0..300 {
        let fault = [Fault::FullCopyOnWrite, Fault::Full][round % 2];
        disk.fail_at(disk.calls() + u64::from(random.below(40)), fault);
        let (refused, with_refused) = loop {
            let _ = work(&engine, &mut random);
            let (batches, mut next) = (some_batches(&mut random), model.clone());
            batches.iter().flat_map(Batch::ops).for_each(|op| change(&mut next, op));
            match engine.commit(&batches) {
                Ok(true) => model = next,
                Ok(false) => break (batches, next),
                Err(error) => panic!("round {round}, {fault:?}: {error}"),
            }
        };
        assert_eq!(engine.commit(&refused), Ok(false), "round {round}");
        assert!(contents(&engine) == model, "round {round}: a refused write is visible");

        disk.fail_at(u64::MAX, fault);
        // The cleaner may be the first to find room.
        for _ in 0..random.below(4) {
            engine.clean(true).expect("there is room");
        }
        if random.below(3) == 0 {
            disk.restart(&mut random);
            engine = open(&disk).expect("opens").0;
        }
        let found = contents(&engine);
        assert!(found == model || found == with_refused, "round {round}");
        assert_eq!(engine.commit(&refused), Ok(true), "round {round}");
        model = with_refused;
        if random.below(2) == 0 {
            disk.restart(&mut random);
            engine = open(&disk).expect("opens").0;
        }
        assert!(contents(&engine) == model, "round {round}");
    }
}

/// The end mark may cover the refused frame, so a shorter one in its place would look like a lost end.
#[test]
fn no_other_frame_takes_the_place_of_a_refused_one() {
    let mut random = Random::from_seed([7; 32]);
    for call in 0.. {
        let disk = SimulatedDisk::new();
        let (engine, _) = open_roomy(&disk).expect("opens");
        disk.fail_at(disk.calls() + call, Fault::Full);
        if engine.commit(&put(0, 500)).expect("healthy") {
            assert!(call > 2, "a first frame and its mark take only {call} calls");
            break;
        }
        disk.fail_at(u64::MAX, Fault::Full);
        assert_eq!(engine.commit(&put(1, 1)), Ok(true));
        disk.restart(&mut random);
        let (engine, _) = open_roomy(&disk).expect("opens");
        assert_eq!((engine.gap(), contents(&engine).len()), (None, 2), "call {call}");
    }
}

#[test]
fn writes_leave_room_in_the_log_for_the_next_starts() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    engine.prepare().expect("prepared");
    disk.fail_at(disk.calls(), Fault::FullToNewData);
    let written =
        (0..u16::MAX).take_while(|key| engine.commit(&put(*key, 1)).expect("healthy")).count();
    assert!(written > 400, "the prepared segments took only {written} writes");
    for start in 0..5 {
        let (engine, _) = open_roomy(&disk).expect("opens");
        assert_eq!(engine.commit(&put(9_000 + start, 1)), Ok(true), "start {start}");
        assert_eq!(engine.commit(&put(0, 1)), Ok(false));
    }
}

#[test]
fn spare_segments_give_a_start_room_on_a_copy_on_write_disk() {
    let mut random = Random::from_seed([9; 32]);
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    for key in 0..100 {
        assert_eq!(engine.commit(&put(key, 1_000)), Ok(true));
        work(&engine, &mut random).expect("done");
    }
    engine.prepare().expect("prepared");
    let mut model = contents(&engine);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    for start in 0.. {
        disk.restart(&mut random);
        // The other program has taken all free room again.
        disk.fail_at(disk.calls(), Fault::FullCopyOnWrite);
        assert!(is_full(&open_roomy(&disk).err().expect("a start writes")));
        if Engine::release_spare(&shared, 4_000).expect("released") < 4_000 {
            assert!(start > 3, "only {start} starts");
            break;
        }
        let (engine, flaws) = open_roomy(&disk).expect("there is room");
        assert_eq!((flaws.missing, engine.gap()), (None, None));
        assert!(contents(&engine) == model, "start {start}");
        assert_eq!(engine.commit(&put(200 + start, 1)), Ok(true));
        model = contents(&engine);
    }
    disk.restart(&mut random);
    assert!(contents(&open_roomy(&disk).expect("opens").0) == model);
}

/// A segment behind a gap may look unused and still have frames to salvage.
#[test]
fn a_log_with_a_gap_has_no_spare_segments() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_roomy(&disk).expect("opens");
    assert_eq!(engine.commit(&put(0, 100)), Ok(true));
    engine.prepare().expect("prepared");
    disk.flip("2.log", 0);
    let shared: Arc<dyn Disk> = Arc::new(disk);
    assert_eq!(Engine::release_spare(&shared, u64::MAX).expect("readable"), 0);
}
