use std::collections::BTreeMap;

use stator_core::protocol::store::Keyspace;
use stator_core::random::Random;

use super::*;
use crate::disk::{Fault, Folder, SimulatedDisk};

const ID: u64 = 7;
const SMALL: u64 = 8 * 1024;

type Contents = BTreeMap<Bytes, Bytes>;

/// Opens a log, and returns its contents and the keys of its damaged values.
fn open(disk: &SimulatedDisk) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    open_with(disk, SMALL)
}

/// The same for a log whose first segments have [`SMALL`] bytes.
fn open_roomy(disk: &SimulatedDisk) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    open_with(disk, 16 * SMALL)
}

fn open_with(disk: &SimulatedDisk, most: u64) -> io::Result<(LogWriter, Contents, Vec<Bytes>)> {
    let (mut contents, mut damaged) = (Contents::new(), Vec::new());
    let mut apply = |_: Place, read: Result<WriteOp, DamagedValue>| match read {
        Ok(op) => change(&mut contents, &op),
        Err(value) => damaged.push(value.key),
    };
    let writer = open_log(disk.clone(), (ID, most), &mut apply)?.writer;
    Ok((writer.map_err(|gap| io::Error::new(io::ErrorKind::InvalidData, gap))?, contents, damaged))
}

fn open_log(disk: impl Disk + 'static, log: (u64, u64), apply: Apply<'_>) -> io::Result<OpenedLog> {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    Log::open(&disk, log, Position::default(), |_| false, apply)
}

fn change(contents: &mut Contents, op: &WriteOp) {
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
    fn commit(&mut self, batches: &[Batch]) -> io::Result<Vec<Place>> {
        self.reserve(batches, 0)?;
        self.write(batches)
    }
}

/// One to three batches of a few keys. Now and then one is larger than a segment.
fn some_batches(random: &mut Random) -> Vec<Batch> {
    let batches = (0..=random.below(3)).map(|_| {
        let key = random.below(20);
        if random.below(5) == 0 {
            let mut batch = Batch::new();
            batch.delete(Keyspace::Objects, key.to_le_bytes().to_vec().into());
            return batch;
        }
        let most = if random.below(30) == 0 { 2 * SMALL as u32 } else { 1500 };
        put(key, vec![random.bits() as u8; random.below(most) as usize])
    });
    batches.collect()
}

#[test]
fn a_crash_between_any_two_steps_loses_nothing_acknowledged() {
    let mut random = Random::from_seed([1; 32]);
    let (mut disk, mut kept) = (SimulatedDisk::new(), Contents::new());
    let (mut crashes, mut appeared) = (0, 0);
    while crashes < 2_000 {
        let fault = [Fault::PowerFailure, Fault::PowerFailure, Fault::Error, Fault::Full];
        let fault = fault[random.below(4) as usize];
        disk.fail_at(disk.calls() + u64::from(random.below(60)), fault);
        let mut under_way = kept.clone();
        if let Ok((mut log, found, damage)) = open(&disk) {
            assert_eq!((&found, damage), (&kept, Vec::new()));
            loop {
                let batches = some_batches(&mut random);
                under_way.clone_from(&kept);
                batches.iter().flat_map(Batch::ops).for_each(|op| change(&mut under_way, op));
                if log.commit(&batches).is_err() {
                    break;
                }
                kept.clone_from(&under_way);
                if random.below(3) == 0 && log.log.prepare().is_err() {
                    break;
                }
            }
        }
        crashes += 1;
        // After an error, only the process may have ended.
        if fault == Fault::PowerFailure || random.below(2) == 0 {
            disk.restart(&mut random);
        } else {
            disk.fail_at(u64::MAX, Fault::Error);
        }
        let (_, found, damage) = open(&disk).expect("the disk works again");
        assert!(damage.is_empty());
        if found != kept {
            assert_eq!(found, under_way, "after {crashes} crashes, {fault:?}");
            appeared += 1;
            kept = found;
        }
        if crashes % 50 == 0 {
            // A log that is never cleaned grows for ever.
            disk = SimulatedDisk::new();
            kept.clear();
        }
    }
    assert!(appeared > 10, "only {appeared} commits were whole and not acknowledged");
}

#[test]
fn what_is_read_at_a_place_is_what_was_written_there() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = |apply: Apply<'_>| {
        let disk = Folder::open(dir.path().join("log"), 2).expect("a folder");
        open_log(disk, (ID, SMALL), apply).expect("opens")
    };
    let mut places = Vec::new();
    {
        let mut log = open(&mut |_, _| ()).writer.expect("no gap");
        for number in 0..40 {
            let batches = [put(number, vec![1; 700]), put(number + 100, Vec::new())];
            places.extend(log.commit(&batches).expect("written"));
        }
    }
    let mut found = Vec::new();
    let OpenedLog { log, torn, .. } = open(&mut |place, op| found.push((place, op)));
    assert_eq!(torn, None);
    assert_eq!(found.iter().map(|(place, _)| *place).collect::<Vec<_>>(), places);
    for (place, op) in found {
        assert_eq!(log.read(place).expect("read"), op.ok());
    }
}

#[test]
fn of_a_damaged_frame_only_the_damaged_value_is_lost() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_roomy(&disk).expect("opens");
    log.commit(&[put(1, vec![1; 50])]).expect("written");
    let places = log.commit(&[put(2, vec![2; 50]), put(3, vec![3; 50])]).expect("written");
    log.commit(&[put(4, vec![4; 50])]).expect("written");
    disk.flip("1.log", places[0].at as usize + 30);
    assert_eq!(log.log.read(places[0]).expect("read"), None);
    let (_, found, damaged) = open_roomy(&disk).expect("opens");
    assert_eq!(found.keys().map(|key| key[0]).collect::<Vec<_>>(), [1, 3, 4]);
    assert_eq!(damaged, [[2, 0, 0, 0][..].to_vec()]);
}

#[test]
fn an_unreadable_sector_loses_what_is_in_it() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_roomy(&disk).expect("opens");
    let write = |number| log.commit(&[put(number, vec![1; 1500])]).expect("written");
    let places: Vec<Place> = (0..3).flat_map(write).collect();
    disk.spoil("1.log", places[1].at as usize + 1000);
    // Nobody has written there yet.
    disk.spoil("1.log", SMALL as usize - 1);
    let (log, found, damaged) = open_roomy(&disk).expect("opens");
    assert_eq!(found.keys().map(|key| key[0]).collect::<Vec<_>>(), [0, 2]);
    assert_eq!(damaged, [[1, 0, 0, 0][..].to_vec()]);
    // Here a frame may have been, and nobody can tell.
    disk.spoil("1.log", log.at as usize);
    let error = open_roomy(&disk).err().expect("the log can't be used");
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn segments_grow_with_the_log() {
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open(&disk).expect("opens");
    log.log.prepare().expect("prepared");
    assert!(log.log.segments.total() <= 3 * SMALL / 16, "a new log takes little room");
    for number in 0..200 {
        log.commit(&[put(number, vec![1; 400])]).expect("written");
    }
    assert_eq!(log.segment.bytes, SMALL);
    let (log, found, _) = open(&disk).expect("opens");
    assert_eq!((found.len(), log.segment.bytes), (200, SMALL));
}

#[test]
fn starts_take_no_room() {
    let disk = SimulatedDisk::new();
    for number in 0..50 {
        let (mut log, found, _) = open_roomy(&disk).expect("opens");
        assert_eq!(found.len(), number as usize);
        log.log.prepare().expect("prepared");
        log.commit(&[put(number, vec![1; 100])]).expect("written");
    }
    // One with all frames, those that are ready, and the end mark.
    assert_eq!(disk.names().expect("listed").len(), 4);
}

/// Two frames fill a segment, so that damage is at its beginning and at its end.
#[test]
fn no_changed_byte_of_a_synced_frame_loses_a_change_unnoticed() {
    const FRAMES: u32 = 5;
    let disk = SimulatedDisk::new();
    let (mut log, ..) = open_roomy(&disk).expect("opens");
    let write = |number| log.commit(&[put(number, vec![7; SMALL as usize / 3])]).expect("written");
    let places: Vec<Place> = (0..FRAMES).flat_map(write).collect();
    for place in &places[..places.len() - 1] {
        let (name, start) = (format!("{}.log", place.segment), place.at as usize - 28);
        for at in (start..start + 60).step_by(3) {
            disk.flip(&name, at);
            match open_roomy(&disk) {
                Ok((_, found, damaged)) => assert_eq!(found.len() + damaged.len(), FRAMES as usize),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData),
            }
            disk.flip(&name, at);
        }
    }
}

/// People store backups of nodes, and a torn frame is searched for frames behind it.
#[test]
fn a_copy_of_the_log_in_a_value_is_not_taken_for_the_log() {
    let mut random = Random::from_seed([2; 32]);
    for _ in 0..50 {
        let disk = SimulatedDisk::new();
        let (mut log, ..) = open(&disk).expect("opens");
        log.commit(&[put(1, vec![1; 200])]).expect("written");
        let mut other = vec![0; SMALL as usize / 2];
        {
            // Another node's log has the same numbers, and is further ahead.
            let theirs = SimulatedDisk::new();
            let opened = open_log(theirs.clone(), (ID + 1, 16 * SMALL), &mut |_, _| ());
            let mut log = opened.expect("opens").writer.expect("no gap");
            (0..9).for_each(|number| drop(log.commit(&[put(number, vec![9; 200])])));
            theirs.reader("1.log").read_at(&mut other, 0).expect("read");
        }
        disk.fail_at(disk.calls() + 1, Fault::PowerFailure);
        log.commit(&[put(2, other)]).expect_err("no power");
        disk.restart(&mut random);
        let (_, found, damage) = open(&disk).expect("opens");
        assert!(damage.is_empty());
        assert!(found.keys().all(|key| key[0] <= 2), "{found:?}");
        assert_eq!(found.get(&[1, 0, 0, 0][..]).map(Bytes::len), Some(200));
    }
}

/// A log of three segments with two frames each, and the place of each frame's record.
fn three_segments(disk: &SimulatedDisk) -> (LogWriter, Vec<Place>) {
    let (mut log, ..) = open_roomy(disk).expect("opens");
    let write = |number| log.commit(&[put(number, vec![7; SMALL as usize / 3])]).expect("written");
    let places = (0..6).flat_map(write).collect();
    (log, places)
}

/// The keys that a replay finds, and the gap.
fn replay(disk: &SimulatedDisk) -> (Vec<u8>, Option<Gap>) {
    let mut contents = Contents::new();
    let mut apply = |_, read: Result<_, _>| change(&mut contents, &read.expect("whole"));
    let opened = open_log(disk.clone(), (ID, 16 * SMALL), &mut apply).expect("opens");
    assert!(opened.writer.is_ok() || opened.torn.is_none(), "a gap is no torn write");
    (contents.keys().map(|key| key[0]).collect(), opened.writer.err())
}

fn gap_after(place: Place) -> Gap {
    Gap { after: Position { segment: place.segment, at: place.end() } }
}

#[test]
fn a_missing_segment_is_a_gap_even_after_a_crash_and_the_others_are_replayed() {
    for (lost, kept) in [(2, [0, 1, 4, 5]), (4, [0, 1, 2, 3])] {
        let disk = SimulatedDisk::new();
        let (_, places) = three_segments(&disk);
        disk.remove(&segment_name(places[lost].segment)).expect("removed");
        let calls = disk.calls();
        assert_eq!(replay(&disk), (kept.to_vec(), Some(gap_after(places[lost - 1]))));
        assert_eq!(disk.calls(), calls, "nothing was changed");
    }
}

#[test]
fn a_truncated_segment_is_a_gap_even_after_a_crash() {
    let disk = SimulatedDisk::new();
    let (_, places) = three_segments(&disk);
    let (name, mut kept) = (segment_name(places[5].segment), vec![0; places[5].at as usize + 100]);
    disk.reader(&name).read_at(&mut kept, 0).expect("read");
    disk.create(&name).and_then(|file| file.write_at(&kept, 0)).expect("written");
    assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4], Some(gap_after(places[4]))));
}

#[test]
fn a_last_frame_that_a_stop_or_a_start_has_seen_is_not_torn() {
    for is_stopped in [true, false] {
        let disk = SimulatedDisk::new();
        let (mut log, places) = three_segments(&disk);
        if is_stopped {
            log.mark_end().expect("marked");
        } else {
            open_roomy(&disk).expect("opens");
        }
        disk.flip(&segment_name(places[5].segment), places[5].at as usize);
        assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4], Some(gap_after(places[4]))));
    }
}

#[test]
fn a_damaged_end_mark_leaves_the_one_before() {
    for slot in [0, 4096] {
        let disk = SimulatedDisk::new();
        let (mut log, places) = three_segments(&disk);
        log.mark_end().expect("marked");
        disk.flip(END_MARK, slot + 5);
        disk.remove(&segment_name(places[5].segment)).expect("removed");
        assert_eq!(replay(&disk).1, Some(gap_after(places[3])));
    }
}

#[test]
fn a_log_without_an_end_mark_is_whole_and_gets_one() {
    let disk = SimulatedDisk::new();
    let (_, places) = three_segments(&disk);
    disk.remove(END_MARK).expect("removed");
    assert_eq!(replay(&disk), (vec![0, 1, 2, 3, 4, 5], None));
    disk.remove(&segment_name(places[5].segment)).expect("removed");
    assert_eq!(replay(&disk).1, Some(gap_after(places[3])));
}
