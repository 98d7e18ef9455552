//! Injects an I/O error, and separately `ENOSPC`, into each call that modifies the disk.

use super::super::state::State;
use super::*;

const ROUNDS: u8 = 8;
const KEYS: u16 = 24;

/// A fixed workload on a disk with one fault.
struct Run {
    disk: SimulatedDisk,
    fault: Option<(u64, Fault)>,
    engine: Engine,
    acknowledged: Model,
    /// `acknowledged` plus the commit in flight.
    in_flight: Model,
    random: Random,
    poison_count: u32,
}

impl Run {
    fn execute(fault: Option<(u64, Fault)>) -> Self {
        let disk = SimulatedDisk::new();
        if let Some((call, fault)) = fault {
            disk.fail_at(call, fault);
        }
        let mut run = Self {
            engine: open_with_retry(&disk, fault),
            disk,
            fault,
            acknowledged: Model::new(),
            in_flight: Model::new(),
            random: Random::from_seed([6; 32]),
            poison_count: 0,
        };
        for round in 0..ROUNDS {
            (0..5).for_each(|write| run.commit(&[batch(5 * round + write)]));
            run.step(Engine::prepare_segments);
            run.engine.seal();
            run.step(|engine| engine.flush().map(drop));
            run.step(|engine| {
                if round % 3 == 2 { merge_early(engine) } else { engine.merge(Enough) }.map(drop)
            });
            run.step(|engine| engine.clean(Reserve).map(drop));
            if round == ROUNDS / 2 {
                run.reopen();
            }
        }
        run.step(|engine| engine.merge(Enough).map(drop));
        run
    }

    fn commit(&mut self, batches: &[Batch]) {
        batches.iter().flat_map(Batch::ops).for_each(|op| apply(&mut self.in_flight, op));
        self.step(|engine| {
            let is_written = engine.commit(batches)?;
            is_written
                .then_some(())
                .ok_or_else(|| StoreError::Engine("no space left for the commit".into()))
        });
        self.acknowledged.clone_from(&self.in_flight);
    }

    /// Runs a step and retries it on failure: immediately after `ENOSPC`, otherwise after reopening the
    /// store.
    fn step(&mut self, action: impl Fn(&Engine) -> Result<(), StoreError>) {
        let calls_before = self.disk.calls();
        let outcome = action(&self.engine);
        let triggered_fault =
            self.fault.filter(|(call, _)| (calls_before..self.disk.calls()).contains(call));
        let Some((call, fault)) = triggered_fault else { return outcome.expect("no call failed") };
        if fault == Fault::FullOnce && outcome.is_ok() {
            // Without space to extend its segment, the log goes on in the next one.
            assert!(contents(&self.engine) == self.in_flight, "call {call}");
            return;
        }
        let error = outcome.expect_err("a call failed").to_string();
        assert!(contents(&self.engine) == self.acknowledged, "{fault:?} at call {call}: {error}");
        if self.engine.health().is_err() {
            // The log may have lost data, so the store must refuse further writes.
            assert_eq!(fault, Fault::Error, "{error}");
            let commit_error =
                self.engine.commit(&[batch(0)]).expect_err("nothing more is written");
            assert!(matches!(commit_error, StoreError::Poisoned(_)), "{commit_error}");
            self.poison_count += 1;
            self.reopen();
        } else {
            assert_eq!(fault, Fault::FullOnce, "call {call}: {error}");
            assert!(error.contains("no space left for"), "{error}");
        }
        action(&self.engine).unwrap_or_else(|error| panic!("{fault:?} at call {call}: {error}"));
    }

    /// Reopens the store. Once the fault has fired, this may also power-cycle the disk.
    fn reopen(&mut self) {
        let fault_has_fired = self.fault.is_none_or(|(call, _)| self.disk.calls() > call);
        if fault_has_fired && self.random.below(2) == 0 {
            self.disk.restart(&mut self.random);
        }
        self.engine = open_with_retry(&self.disk, self.fault);
        let actual = contents(&self.engine);
        assert!(actual == self.acknowledged || actual == self.in_flight, "{:?}", self.fault);
    }

    /// Checks that no unused file is left on disk.
    fn assert_no_leaked_files(&self) {
        let (newest, state) = State::recover(&self.disk).expect("read").expect("there is one");
        let names = self.disk.list().expect("listed");
        for name in names.iter().filter(|name| *name != crate::log::END_MARK) {
            let (number, kind) = name.split_once('.').expect("N.kind");
            let number: u64 = number.parse().expect("a number");
            let is_used = match kind {
                "log" => number >= state.replay_from || state.segments.contains_key(&number),
                "table" => state.levels.iter().flatten().any(|table| *table == number),
                _ => number == newest,
            };
            assert!(is_used, "{name} was leaked, {:?}", self.fault);
        }
    }
}

/// Opens the store, retrying once if the fault fires during the open.
fn open_with_retry(disk: &SimulatedDisk, fault: Option<(u64, Fault)>) -> Engine {
    let calls_before = disk.calls();
    let result = open(disk);
    let hit_fault = fault.is_some_and(|(call, _)| (calls_before..disk.calls()).contains(&call));
    // A start does without the copy of its state if the disk is full.
    let may_succeed = !hit_fault || matches!(fault, Some((_, Fault::FullOnce)));
    assert!(if result.is_ok() { may_succeed } else { hit_fault }, "{fault:?}");
    let (engine, recovery) = result.or_else(|_| open(disk)).expect("the fault is over");
    assert_eq!(recovery.damaged, [], "{fault:?}");
    engine
}

/// Overwrites some keys. Most values stay in the log, and one is larger than a segment.
fn batch(number: u8) -> Batch {
    let mut batch = Batch::new();
    let key = |factor: u16| (u16::from(number) * factor % KEYS) as u8;
    for key in [key(1), key(7), key(5)] {
        let length = [1_000, 100, 1_500, 700][usize::from(key % 4)];
        let length = if number == 17 { 12 * length } else { length };
        batch.put(Keyspace::Objects, vec![key].into(), vec![number; length].into());
    }
    batch.delete(Keyspace::Objects, vec![key(3)].into());
    batch
}

#[test]
fn fault_at_any_call_keeps_acknowledged_writes() {
    let calls = Run::execute(None).disk.calls();
    let mut poison_count = 0;
    for call in 0..calls {
        for fault in [Fault::Error, Fault::FullOnce] {
            let mut run = Run::execute(Some((call, fault)));
            run.assert_no_leaked_files();
            run.reopen();
            poison_count += run.poison_count;
        }
    }
    assert!(poison_count > 100, "{poison_count} stops in {calls} calls");
}
