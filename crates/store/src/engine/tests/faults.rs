//! Each call that changes the disk fails once: with an input/output error, and for want of room.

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
    /// With the commit that is under way.
    next: Model,
    random: Random,
    stops: u32,
}

impl Run {
    fn play(fault: Option<(u64, Fault)>) -> Self {
        let disk = SimulatedDisk::new();
        if let Some((call, fault)) = fault {
            disk.fail_at(call, fault);
        }
        let mut run = Self {
            engine: start(&disk, fault),
            disk,
            fault,
            acknowledged: Model::new(),
            next: Model::new(),
            random: Random::from_seed([6; 32]),
            stops: 0,
        };
        for round in 0..ROUNDS {
            (0..5).for_each(|write| run.commit(&[batch(5 * round + write)]));
            run.step(Engine::prepare);
            run.engine.seal();
            run.step(|engine| engine.flush().map(drop));
            run.step(|engine| engine.merge(round % 3 == 2).map(drop));
            run.step(|engine| engine.clean(true).map(drop));
            if round == ROUNDS / 2 {
                run.open_again();
            }
        }
        run.step(|engine| engine.merge(false).map(drop));
        run
    }

    fn commit(&mut self, batches: &[Batch]) {
        batches.iter().flat_map(Batch::ops).for_each(|op| change(&mut self.next, op));
        self.step(|engine| {
            let has_room = engine.commit(batches)?;
            has_room
                .then_some(())
                .ok_or_else(|| StoreError::Engine("there is no room for it".into()))
        });
        self.acknowledged.clone_from(&self.next);
    }

    /// Takes a step. If it fails, takes it again: at once if there was no room, else after a start.
    fn step(&mut self, act: impl Fn(&Engine) -> Result<(), StoreError>) {
        let before = self.disk.calls();
        let outcome = act(&self.engine);
        let struck = self.fault.filter(|(call, _)| (before..self.disk.calls()).contains(call));
        let Some((call, fault)) = struck else { return outcome.expect("no call failed") };
        let error = outcome.expect_err("a call failed").to_string();
        assert!(contents(&self.engine) == self.acknowledged, "{fault:?} at call {call}: {error}");
        if self.engine.health().is_err() {
            // What the log may have lost can't be written again.
            assert_eq!(fault, Fault::Error, "{error}");
            let refused = self.engine.commit(&[batch(0)]).expect_err("nothing more is written");
            assert!(matches!(refused, StoreError::Poisoned(_)), "{refused}");
            self.stops += 1;
            self.open_again();
        } else {
            assert_eq!(fault, Fault::FullOnce, "call {call}: {error}");
            assert!(error.contains("there is no room for"), "{error}");
        }
        act(&self.engine).unwrap_or_else(|error| panic!("{fault:?} at call {call}: {error}"));
    }

    /// Starts the process again, or the machine if the fault is over.
    fn open_again(&mut self) {
        let is_over = self.fault.is_none_or(|(call, _)| self.disk.calls() > call);
        if is_over && self.random.below(2) == 0 {
            self.disk.restart(&mut self.random);
        }
        self.engine = start(&self.disk, self.fault);
        let found = contents(&self.engine);
        assert!(found == self.acknowledged || found == self.next, "{:?}", self.fault);
    }

    /// Checks that every file is of use.
    fn assert_tidy(&self) {
        let (newest, state) = State::newest(&self.disk).expect("read").expect("there is one");
        let names = self.disk.names().expect("listed");
        for name in names.iter().filter(|name| *name != crate::log::END_MARK) {
            let (number, kind) = name.split_once('.').expect("N.kind");
            let number: u64 = number.parse().expect("a number");
            let is_used = match kind {
                "log" => number >= state.replay_from || state.segments.contains_key(&number),
                "table" => state.levels.iter().flatten().any(|table| *table == number),
                _ => number == newest,
            };
            assert!(is_used, "{name} is left, {:?}", self.fault);
        }
    }
}

/// Opens the store, again if a call fails meanwhile.
fn start(disk: &SimulatedDisk, fault: Option<(u64, Fault)>) -> Engine {
    let before = disk.calls();
    let opened = open(disk);
    let is_struck = fault.is_some_and(|(call, _)| (before..disk.calls()).contains(&call));
    assert_eq!(opened.is_err(), is_struck, "{fault:?}");
    let (engine, flaws) = opened.or_else(|_| open(disk)).expect("the fault is over");
    assert_eq!(flaws.damaged, [], "{fault:?}");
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
fn any_call_may_fail_and_nothing_acknowledged_is_lost() {
    let calls = Run::play(None).disk.calls();
    let mut stops = 0;
    for call in 0..calls {
        for fault in [Fault::Error, Fault::FullOnce] {
            let mut run = Run::play(Some((call, fault)));
            run.assert_tidy();
            run.open_again();
            stops += run.stops;
        }
    }
    assert!(stops > 100, "{stops} stops in {calls} calls");
}
