//! Behaviour on a disk that another program has filled, including copy-on-write disks, where even overwrites
//! need space.

use super::*;

fn put(key: u16, length: usize) -> [Batch; 1] {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key.to_be_bytes().to_vec().into(), vec![1; length].into());
    [batch]
}

/// The disk fills up at a random call and space is freed later, with or without a crash in between.
#[test]
fn full_disk_refuses_write_then_recovers() {
    let mut random = Random::from_seed([8; 32]);
    let disk = SimulatedDisk::new();
    let (mut engine, _) = open(&disk).expect("opens");
    let mut model = Model::new();
    for round in 0..300 {
        let fault = [Fault::FullCopyOnWrite, Fault::Full][round % 2];
        if round >= 100 {
            engine.upgrade_format();
        }
        disk.fail_at(disk.calls() + u64::from(random.below(40)), fault);
        let (refused_batches, model_if_applied) = loop {
            let _ = random_maintenance(&engine, &mut random);
            let (batches, mut next) = (random_batches(&mut random), model.clone());
            batches.iter().flat_map(Batch::ops).for_each(|op| apply(&mut next, op));
            match engine.commit(&batches) {
                Ok(true) => model = next,
                Ok(false) => break (batches, next),
                Err(error) => panic!("round {round}, {fault:?}: {error}"),
            }
        };
        assert_eq!(engine.commit(&refused_batches), Ok(false), "round {round}");
        assert!(contents(&engine) == model, "round {round}: a refused write is visible");

        disk.fail_at(u64::MAX, fault);
        // The cleaner may be the first to write once space is available.
        for _ in 0..random.below(4) {
            engine.clean(Reserve).expect("space is available");
        }
        if random.below(3) == 0 {
            disk.restart(&mut random);
            engine = open(&disk).expect("opens").0;
        }
        let actual = contents(&engine);
        assert!(actual == model || actual == model_if_applied, "round {round}");
        assert_eq!(engine.commit(&refused_batches), Ok(true), "round {round}");
        model = model_if_applied;
        if random.below(2) == 0 {
            disk.restart(&mut random);
            engine = open(&disk).expect("opens").0;
        }
        assert!(contents(&engine) == model, "round {round}");
    }
}

/// The end mark may already cover the refused frame, so replacing it with a shorter one would look like a
/// truncated log.
#[test]
fn refused_frame_is_never_replaced() {
    let mut random = Random::from_seed([7; 32]);
    for call in 0.. {
        let disk = SimulatedDisk::new();
        let (engine, _) = open_large(&disk).expect("opens");
        disk.fail_at(disk.calls() + call, Fault::Full);
        if engine.commit(&put(0, 500)).expect("healthy") {
            assert!(call > 2, "a first frame and its mark take only {call} calls");
            break;
        }
        disk.fail_at(u64::MAX, Fault::Full);
        assert_eq!(engine.commit(&put(1, 1)), Ok(true));
        disk.restart(&mut random);
        let (engine, _) = open_large(&disk).expect("opens");
        assert_eq!((engine.gap(), contents(&engine).len()), (None, 2), "call {call}");
    }
}

#[test]
fn writes_leave_log_headroom_for_restarts() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    engine.prepare_segments().expect("prepared");
    disk.fail_at(disk.calls(), Fault::FullExceptOverwrites);
    let write_count =
        (0..u16::MAX).take_while(|key| engine.commit(&put(*key, 1)).expect("healthy")).count();
    assert!(write_count > 400, "the prepared segments took only {write_count} writes");
    for start in 0..5 {
        let (engine, _) = open_large(&disk).expect("opens");
        assert_eq!(engine.commit(&put(9_000 + start, 1)), Ok(true), "start {start}");
        assert_eq!(engine.commit(&put(0, 1)), Ok(false));
    }
}

#[test]
fn releasing_spares_allows_restart_on_full_cow_disk() {
    let mut random = Random::from_seed([9; 32]);
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    for key in 0..100 {
        assert_eq!(engine.commit(&put(key, 1_000)), Ok(true));
        random_maintenance(&engine, &mut random).expect("done");
    }
    engine.prepare_segments().expect("prepared");
    let mut model = contents(&engine);
    let dyn_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    for start in 0.. {
        disk.restart(&mut random);
        // The other program has used up all free space again.
        disk.fail_at(disk.calls(), Fault::FullCopyOnWrite);
        assert!(is_full(&open_large(&disk).err().expect("a start writes")));
        if Engine::release_spare(&dyn_disk, 4_000).expect("released") < 4_000 {
            assert!(start > 3, "only {start} starts");
            break;
        }
        let (engine, recovery) = open_large(&disk).expect("space is available");
        assert_eq!((recovery.missing_segment, engine.gap()), (None, None));
        assert!(contents(&engine) == model, "start {start}");
        assert_eq!(engine.commit(&put(200 + start, 1)), Ok(true));
        model = contents(&engine);
    }
    disk.restart(&mut random);
    assert!(contents(&open_large(&disk).expect("opens").0) == model);
}

/// A segment after a gap may look unused but still hold frames to salvage.
#[test]
fn log_with_gap_has_no_spare_segments() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    assert_eq!(engine.commit(&put(0, 100)), Ok(true));
    engine.prepare_segments().expect("prepared");
    disk.flip_bit("2.log", 0);
    let dyn_disk: Arc<dyn Disk> = Arc::new(disk);
    assert_eq!(Engine::release_spare(&dyn_disk, u64::MAX).expect("readable"), 0);
}
