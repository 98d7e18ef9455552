use std::collections::BTreeMap;

use stator_core::protocol::store::{Batch, WriteOp};
use stator_core::random::Random;

use super::*;
use crate::disk::{Fault, RealDisk, SimulatedDisk};

const LOG_ID: u64 = 7;
const SEGMENT_BYTES: u64 = 8 * 1024;

type Contents = BTreeMap<Bytes, Bytes>;

/// Opens a log, and returns its contents and the keys of its damaged values.
fn open(disk: &SimulatedDisk) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    open_with(disk, SEGMENT_BYTES)
}

/// Like [`open`], but even the first segments are [`SEGMENT_BYTES`] long.
fn open_large(disk: &SimulatedDisk) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    open_with(disk, 16 * SEGMENT_BYTES)
}

fn open_with(
    disk: &SimulatedDisk,
    segment_bytes: u64,
) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    let (mut contents, mut damaged) = (Contents::new(), Vec::new());
    let mut apply = |_: Location, record: Result<Change, DamagedValue>| match record {
        Ok(change) => apply_change(&mut contents, change),
        Err(value) => damaged.push(value.key),
    };
    let writer = open_log(disk.clone(), LOG_ID, segment_bytes, &mut apply)?.writer;
    Ok((writer.map_err(|gap| io::Error::new(io::ErrorKind::InvalidData, gap))?, contents, damaged))
}

fn open_log(
    disk: impl Disk + 'static,
    id: u64,
    segment_bytes: u64,
    apply: Apply<'_>,
) -> io::Result<OpenedLog> {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    Log::open(&disk, id, segment_bytes, Position::default(), |_| false, apply)
}

fn apply_change(contents: &mut Contents, change: Change) {
    match (change.key.clone(), change.into_value()) {
        (key, Some(value)) => contents.insert(key, value),
        (key, None) => contents.remove(&key),
    };
}

fn apply_op(contents: &mut Contents, op: &WriteOp) {
    match op {
        WriteOp::Put { key, value, .. } => contents.insert(key.clone(), value.clone()),
        WriteOp::Delete { key, .. } => contents.remove(key),
    };
}

fn put(key: u32, value: Vec<u8>) -> Batch {
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, key.to_le_bytes().to_vec().into(), value.into());
    batch
}

impl LogWriter {
    fn commit(&mut self, batches: &[Batch]) -> io::Result<Vec<Location>> {
        let changes = Change::from_batches(batches, false);
        self.reserve(&changes, 0)?;
        self.write(&changes)
    }
}

/// Generates one to three batches over a small set of keys. A few exceed a segment.
fn random_batches(random: &mut Random) -> Vec<Batch> {
    let batches = (0..=random.below(3)).map(|_| {
        let key = random.below(20);
        if random.below(5) == 0 {
            let mut batch = Batch::new();
            batch.delete(Keyspace::Objects, key.to_le_bytes().to_vec().into());
            return batch;
        }
        let max_len = if random.below(30) == 0 { 2 * SEGMENT_BYTES as u32 } else { 1500 };
        put(key, vec![random.bits() as u8; random.below(max_len) as usize])
    });
    batches.collect()
}

#[test]
fn crash_at_any_step_keeps_acknowledged_writes() {
    let mut random = Random::from_seed([1; 32]);
    let (mut disk, mut acknowledged) = (SimulatedDisk::new(), Contents::new());
    let (mut crashes, mut unacked_survivors) = (0, 0);
    while crashes < 2_000 {
        let fault = [Fault::PowerFailure, Fault::PowerFailure, Fault::Error, Fault::Full];
        let fault = fault[random.below(4) as usize];
        disk.fail_at(disk.calls() + u64::from(random.below(60)), fault);
        let mut in_flight = acknowledged.clone();
        if let Ok((mut log, contents, damaged)) = open(&disk) {
            assert_eq!((&contents, damaged), (&acknowledged, Vec::new()));
            loop {
                let batches = random_batches(&mut random);
                in_flight.clone_from(&acknowledged);
                batches.iter().flat_map(Batch::ops).for_each(|op| apply_op(&mut in_flight, op));
                if log.commit(&batches).is_err() {
                    break;
                }
                acknowledged.clone_from(&in_flight);
                if random.below(3) == 0 && log.log.prepare().is_err() {
                    break;
                }
            }
        }
        crashes += 1;
        // After an I/O error, sometimes restart only the process, which keeps the page cache.
        if fault == Fault::PowerFailure || random.below(2) == 0 {
            disk.restart(&mut random);
        } else {
            disk.fail_at(u64::MAX, Fault::Error);
        }
        let (_, contents, damaged) = open(&disk).expect("the disk works again");
        assert!(damaged.is_empty());
        if contents != acknowledged {
            assert_eq!(contents, in_flight, "after {crashes} crashes, {fault:?}");
            unacked_survivors += 1;
            acknowledged = contents;
        }
        if crashes % 50 == 0 {
            // Start over, since nothing cleans this log.
            disk = SimulatedDisk::new();
            acknowledged.clear();
        }
    }
    assert!(unacked_survivors > 10, "only {unacked_survivors} unacknowledged commits survived");
}

#[test]
fn records_are_readable_by_location() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = |apply: Apply<'_>| {
        let disk = RealDisk::open(dir.path().join("log"), 2).expect("a folder");
        open_log(disk, LOG_ID, SEGMENT_BYTES, apply).expect("opens")
    };
    let mut locations = Vec::new();
    {
        let mut log = open(&mut |_, _| ()).writer.expect("no gap");
        for number in 0..40 {
            let batches = [put(number, vec![1; 700]), put(number + 100, Vec::new())];
            locations.extend(log.commit(&batches).expect("written"));
        }
    }
    let mut records = Vec::new();
    let OpenedLog { log, torn_bytes, .. } = open(&mut |location, op| records.push((location, op)));
    assert_eq!(torn_bytes, None);
    assert_eq!(records.iter().map(|(location, _)| *location).collect::<Vec<_>>(), locations);
    for (location, op) in records {
        assert_eq!(log.read(location).expect("read"), op.ok());
    }
}

#[test]
fn damaged_value_does_not_affect_rest_of_frame() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_large(&disk).expect("opens");
    log.commit(&[put(1, vec![1; 50])]).expect("written");
    let locations = log.commit(&[put(2, vec![2; 50]), put(3, vec![3; 50])]).expect("written");
    log.commit(&[put(4, vec![4; 50])]).expect("written");
    disk.flip_bit("1.log", locations[0].offset as usize + 30);
    assert_eq!(log.log.read(locations[0]).expect("read"), None);
    let (_, contents, damaged) = open_large(&disk).expect("opens");
    assert_eq!(contents.keys().map(|key| key[0]).collect::<Vec<_>>(), [1, 3, 4]);
    assert_eq!(damaged, [[2, 0, 0, 0][..].to_vec()]);
}

#[test]
fn unreadable_sector_loses_only_its_contents() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_large(&disk).expect("opens");
    let write = |number| log.commit(&[put(number, vec![1; 1500])]).expect("written");
    let locations: Vec<Location> = (0..3).flat_map(write).collect();
    disk.make_unreadable("1.log", locations[1].offset as usize + 1000);
    // This sector is still unused.
    disk.make_unreadable("1.log", SEGMENT_BYTES as usize - 1);
    let (log, contents, damaged) = open_large(&disk).expect("opens");
    assert_eq!(contents.keys().map(|key| key[0]).collect::<Vec<_>>(), [0, 2]);
    assert_eq!(damaged, [[1, 0, 0, 0][..].to_vec()]);
    // This sector could hide another frame.
    disk.make_unreadable("1.log", log.offset as usize);
    let error = open_large(&disk).err().expect("the log can't be used");
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn segment_size_grows_with_log() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open(&disk).expect("opens");
    log.log.prepare().expect("prepared");
    assert!(
        log.log.segments.total_bytes() <= 3 * SEGMENT_BYTES / 16,
        "a new log uses little space"
    );
    for number in 0..200 {
        log.commit(&[put(number, vec![1; 400])]).expect("written");
    }
    assert_eq!(log.segment.capacity, SEGMENT_BYTES);
    let (log, contents, _) = open(&disk).expect("opens");
    assert_eq!((contents.len(), log.segment.capacity), (200, SEGMENT_BYTES));
}

#[test]
fn restarts_use_no_extra_space() {
    let disk = SimulatedDisk::new();
    for number in 0..50 {
        let (mut log, contents, _) = open_large(&disk).expect("opens");
        assert_eq!(contents.len(), number as usize);
        log.log.prepare().expect("prepared");
        log.commit(&[put(number, vec![1; 100])]).expect("written");
    }
    // The active segment, two spares and the end mark.
    assert_eq!(disk.list().expect("listed").len(), 4);
}

/// Each segment holds two frames, so this covers damage at both the start and the end of a segment.
#[test]
fn corrupt_synced_frame_never_causes_silent_loss() {
    const FRAMES: u32 = 5;
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_large(&disk).expect("opens");
    let write =
        |number| log.commit(&[put(number, vec![7; SEGMENT_BYTES as usize / 3])]).expect("written");
    let locations: Vec<Location> = (0..FRAMES).flat_map(write).collect();
    for location in &locations[..locations.len() - 1] {
        let (name, start) = (format!("{}.log", location.segment), location.offset as usize - 28);
        for offset in (start..start + 60).step_by(3) {
            disk.flip_bit(&name, offset);
            match open_large(&disk) {
                Ok((_, contents, damaged)) => {
                    assert_eq!(contents.len() + damaged.len(), FRAMES as usize);
                }
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData),
            }
            disk.flip_bit(&name, offset);
        }
    }
}

/// A value may contain a node's backup, and replay searches the bytes of a torn frame for later frames.
#[test]
fn replay_ignores_log_embedded_in_value() {
    let mut random = Random::from_seed([2; 32]);
    for _ in 0..50 {
        let disk = SimulatedDisk::new();
        let (mut log, ..) = open(&disk).expect("opens");
        log.commit(&[put(1, vec![1; 200])]).expect("written");
        let mut other_log = vec![0; SEGMENT_BYTES as usize / 2];
        {
            // Build another node's log, with the same segment number but more frames.
            let other_disk = SimulatedDisk::new();
            let result =
                open_log(other_disk.clone(), LOG_ID + 1, 16 * SEGMENT_BYTES, &mut |_, _| ());
            let mut log = result.expect("opens").writer.expect("no gap");
            (0..9).for_each(|number| drop(log.commit(&[put(number, vec![9; 200])])));
            other_disk.reader("1.log").read_at(&mut other_log, 0).expect("read");
        }
        disk.fail_at(disk.calls() + 1, Fault::PowerFailure);
        log.commit(&[put(2, other_log)]).expect_err("no power");
        disk.restart(&mut random);
        let (_, contents, damaged) = open(&disk).expect("opens");
        assert!(damaged.is_empty());
        assert!(contents.keys().all(|key| key[0] <= 2), "{contents:?}");
        assert_eq!(contents.get(&[1, 0, 0, 0][..]).map(Bytes::len), Some(200));
    }
}

/// Writes three segments with two frames each. Returns the writer and the location of each record.
fn three_segments(disk: &SimulatedDisk) -> (LogWriter, Vec<Location>) {
    let (mut log, ..) = open_large(disk).expect("opens");
    let write = |number| {
        log.commit(&[put(number, vec![7; SEGMENT_BYTES as usize / 2 - 100])]).expect("written")
    };
    let locations = (0..6).flat_map(write).collect();
    (log, locations)
}

/// Returns the replayed keys and the gap, if any.
fn replay(disk: &SimulatedDisk) -> (Vec<u8>, Option<Gap>) {
    let mut contents = Contents::new();
    let mut apply = |_, record: Result<_, _>| apply_change(&mut contents, record.expect("intact"));
    let opened_log = open_log(disk.clone(), LOG_ID, 16 * SEGMENT_BYTES, &mut apply).expect("opens");
    assert!(
        opened_log.writer.is_ok() || opened_log.torn_bytes.is_none(),
        "a gap is not a torn write"
    );
    (contents.keys().map(|key| key[0]).collect(), opened_log.writer.err())
}

fn gap_after(location: Location) -> Gap {
    Gap { after: Position { segment: location.segment, offset: location.end() } }
}

#[test]
fn missing_segment_is_gap_and_others_are_replayed() {
    for (lost_frame, expected_keys) in [(2, [0, 1, 4, 5]), (4, [0, 1, 2, 3])] {
        let disk = SimulatedDisk::new();
        let (_, locations) = three_segments(&disk);
        disk.remove(&segment_name(locations[lost_frame].segment)).expect("removed");
        let calls = disk.calls();
        assert_eq!(
            replay(&disk),
            (expected_keys.to_vec(), Some(gap_after(locations[lost_frame - 1])))
        );
        assert_eq!(disk.calls(), calls, "nothing was changed");
    }
}

#[test]
fn truncated_segment_is_gap_after_crash() {
    let disk = SimulatedDisk::new();
    let (_, locations) = three_segments(&disk);
    let (name, mut prefix) =
        (segment_name(locations[5].segment), vec![0; locations[5].offset as usize + 100]);
    disk.reader(&name).read_at(&mut prefix, 0).expect("read");
    disk.create(&name).and_then(|file| file.write_at(&prefix, 0)).expect("written");
    assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4], Some(gap_after(locations[4]))));
}

#[test]
fn damaged_last_frame_within_end_mark_is_gap() {
    for is_clean_stop in [true, false] {
        let disk = SimulatedDisk::new();
        let (mut log, locations) = three_segments(&disk);
        if is_clean_stop {
            log.mark_end().expect("marked");
        } else {
            open_large(&disk).expect("opens");
        }
        disk.flip_bit(&segment_name(locations[5].segment), locations[5].offset as usize);
        assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4], Some(gap_after(locations[4]))));
    }
}

#[test]
fn damaged_end_mark_falls_back_to_previous() {
    for slot in [0, 4096] {
        let disk = SimulatedDisk::new();
        let (mut log, locations) = three_segments(&disk);
        log.mark_end().expect("marked");
        disk.flip_bit(END_MARK, slot + 5);
        disk.remove(&segment_name(locations[5].segment)).expect("removed");
        assert_eq!(replay(&disk).1, Some(gap_after(locations[3])));
    }
}

#[test]
fn missing_end_mark_is_recreated() {
    let disk = SimulatedDisk::new();
    let (_, locations) = three_segments(&disk);
    disk.remove(END_MARK).expect("removed");
    assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4, 5], None));
    disk.remove(&segment_name(locations[5].segment)).expect("removed");
    assert_eq!(replay(&disk).1, Some(gap_after(locations[3])));
}
