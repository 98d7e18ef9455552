//! Bounds on the bytes that are written and stored, for mixed sizes. The sizes are those of a real store, divided by 128.

use super::*;

const SCALED_SIZES: Sizes = Sizes {
    segment: 128 << 10,
    memtable: 64 << 10,
    log_per_memtable: 512 << 10,
    table: 64 << 10,
    first_level: 512 << 10,
};
const SMALL_BYTES: usize = 100;
const KEY_BYTES: usize = 16;

struct Workload {
    disk: SimulatedDisk,
    engine: Engine,
    random: Random,
    noise: Bytes,
    /// The size of each live value.
    sizes: BTreeMap<u32, usize>,
    user_bytes: u64,
}

impl Workload {
    fn new(seed: u8) -> Self {
        let disk = SimulatedDisk::new();
        let (engine, _) = Engine::open(Arc::new(disk.clone()), SCALED_SIZES, 7).expect("opens");
        engine.upgrade_format();
        let mut random = Random::from_seed([seed; 32]);
        let noise = (0..1 << 20).map(|_| random.bits() as u8).collect();
        Self { disk, engine, random, noise, sizes: BTreeMap::new(), user_bytes: 0 }
    }

    /// Commits values of these sizes, or deletions, and lets the maintenance catch up.
    fn write(&mut self, changes: impl IntoIterator<Item = (u32, Option<usize>)>) {
        let mut batch = Batch::new();
        for (number, size) in changes {
            let key = xxhash_rust::xxh3::xxh3_128(&number.to_be_bytes()).to_be_bytes().to_vec();
            if let Some(size) = size {
                let start = self.random.below((self.noise.len() - size) as u32) as usize;
                batch.put(Keyspace::Hints, key.into(), self.noise.slice(start..start + size));
                self.sizes.insert(number, size);
            } else {
                batch.delete(Keyspace::Hints, key.into());
                batch.freed_bytes += self.sizes.remove(&number).unwrap_or(0) as u64;
            }
        }
        self.user_bytes += batch.bytes() as u64;
        assert_eq!(self.engine.commit(&[batch]), Ok(true));
        while self.engine.maintain(Enough).expect("done") {}
    }

    fn fill(&mut self, numbers: std::ops::Range<u32>, size: usize) {
        let numbers: Vec<u32> = numbers.collect();
        for chunk in numbers.chunks((SCALED_SIZES.segment as usize / 4 / size).max(1)) {
            self.write(chunk.iter().map(|number| (*number, Some(size))));
        }
    }

    fn live_bytes(&self) -> f64 {
        self.sizes.values().map(|size| size + KEY_BYTES).sum::<usize>() as f64
    }

    /// The size of all files.
    fn stored_bytes(&self) -> f64 {
        let length = |name: &String| self.disk.reader(name).length().expect("it exists");
        self.disk.list().expect("listed").iter().map(length).sum::<u64>() as f64
    }

    /// The bytes that the engine writes for each byte of `work`.
    fn cost(&mut self, work: impl FnOnce(&mut Self)) -> f64 {
        let disk_before = self.disk.written_bytes();
        let user_before = self.user_bytes;
        work(self);
        (self.disk.written_bytes() - disk_before) as f64 / (self.user_bytes - user_before) as f64
    }
}

#[test]
fn large_values_take_little_more_than_their_size() {
    for size in [4 << 10, 17 << 10, 44 << 10, 64 << 10, 200 << 10] {
        let mut workload = Workload::new(1);
        workload.fill(0..(8 << 20) / size as u32, size);
        let ratio = workload.stored_bytes() / workload.live_bytes();
        assert!(ratio <= 1.15, "{ratio} for values of {size} bytes");
    }
}

#[test]
fn large_overwrites_leave_small_objects_alone() {
    let overwrite = |workload: &mut Workload| (0..4).for_each(|_| workload.fill(0..400, 4_000));
    let mut workload = Workload::new(2);
    overwrite(&mut workload);
    let alone = workload.cost(overwrite);
    workload.fill(1_000..31_000, SMALL_BYTES);
    let beside = workload.cost(overwrite);
    assert!(beside <= 1.5 * alone, "{alone} alone, and {beside} beside small objects");
}

#[test]
fn mixed_load_has_bounded_writes_and_space() {
    const KEYS: u32 = 12_000;
    for seed in 0..2 {
        let mut workload = Workload::new(seed);
        let cost = workload.cost(|workload| {
            for step in 0..3_000 {
                let random = &mut workload.random;
                let mut change = |_| {
                    let number = random.below(KEYS);
                    let size = match random.below(200) {
                        0 => 30_000,
                        1..20 => 512 + random.below(4_000),
                        _ => random.below(400),
                    };
                    (number, (random.below(8) > 0).then_some(size as usize))
                };
                let mut changes: Vec<_> = (0..16).map(&mut change).collect();
                // Values that expire in the order in which they were written.
                changes.extend([(KEYS + 200 + step, Some(2_000)), (KEYS + step, None)]);
                workload.write(changes);
                if step >= 1_000 && step % 50 == 0 {
                    let ratio = workload.stored_bytes() / workload.live_bytes();
                    assert!(ratio <= 2.0, "{ratio} at step {step} of seed {seed}");
                }
            }
        });
        assert!(cost <= 6.0, "{cost} with seed {seed}");
        assert_live_bytes_are_counted(&workload.engine);
    }
}

#[test]
fn full_disk_frees_even_a_small_share() {
    for size in [SMALL_BYTES, 4_000] {
        let mut workload = Workload::new(3);
        let count = ((4 << 20) / size) as u32;
        workload.fill(0..count, size);
        workload.engine.set_disk_low(true);
        workload.engine.seal();
        while workload.engine.maintain(Reserve).expect("done") {}
        let live_before = workload.live_bytes();
        let stored_before = workload.stored_bytes();
        workload.write((0..count).step_by(12).map(|number| (number, None)));
        assert!(
            workload.stored_bytes() >= 0.98 * stored_before,
            "it isn't worth it while there is space"
        );
        while workload.engine.maintain(Reserve).expect("done") {}
        let freed = stored_before - workload.stored_bytes();
        let deleted = live_before - workload.live_bytes();
        assert!(freed >= deleted / 2.0, "{freed} of {deleted} bytes, in values of {size}");
    }
}

#[test]
fn deletions_free_space_without_further_writes() {
    for size in [SMALL_BYTES, 30_000] {
        let mut workload = Workload::new(4);
        let count = ((4 << 20) / size) as u32;
        workload.fill(0..count, size);
        let before = workload.stored_bytes();
        for first in (0..count).step_by(1_000) {
            workload.write((first..count.min(first + 1_000)).map(|number| (number, None)));
        }
        assert!(workload.stored_bytes() <= before / 4.0, "{} for {size}", workload.stored_bytes());
    }
}

#[test]
fn conversion_waits_for_space() {
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), SIZES, 7).expect("opens");
    for key in 0..100 {
        let mut batch = Batch::new();
        batch.put(Keyspace::Hints, vec![key].into(), vec![key; 2_000].into());
        assert_eq!(engine.commit(&[batch]), Ok(true));
    }
    engine.upgrade_format();
    while engine.maintain(Low).expect("done") {}
    assert!(engine.stats().engine.unconverted_bytes > 150_000);
    while engine.maintain(Enough).expect("done") {}
    assert_eq!(engine.stats().engine.unconverted_bytes, 0);
}
