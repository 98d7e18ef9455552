//! Tests the checkers against one valid history and, for each rule, a history that violates it.

use bytes::Bytes;
use stator_core::identity::{ActorId, NodeId};
use stator_core::object::{BucketName, ConflictRule, Key, ObjectKey};
use stator_core::quorum::QuorumMode;
use stator_core::time::{Instant, Stamp, WallTime};
use stator_core::version::Dot;

use super::*;
use crate::history::{
    CallOutcome, CallStart, Mint, Origin, ReadResult, RequiredAcks, Seen, Version, WriteKind,
};
use crate::payload::CallId;

/// A history of one key with three replicas, written event by event.
struct Script {
    history: History,
    clock: u64,
}

impl Script {
    fn new(rule: ConflictRule) -> Self {
        let bucket = BucketName::new(Bytes::from_static(b"bucket")).expect("it is short");
        let name = ObjectKey::new(bucket, Key::new(Bytes::from_static(b"k")).expect("it is short"));
        let keys = vec![KeyHistory::new(name, rule, 3)];
        Self { history: History { keys, ..History::default() }, clock: 0 }
    }

    fn siblings() -> Self {
        Self::new(ConflictRule::Siblings)
    }

    fn now(&mut self) -> Instant {
        self.clock += 1;
        Instant::from_micros(self.clock)
    }

    fn call_start(&mut self) -> CallStart {
        CallStart { key: 0, client: 0, node: 0, at: self.now(), site: 0 }
    }

    /// Records a strict write with dw=2 by a client that has read the writes in `seen`.
    fn write(&mut self, seen: &[usize], outcome: CallOutcome) -> usize {
        let seen = self.history.keys[0].seen_in(seen.iter().copied());
        self.write_as(WriteKind::Value(3), &seen, outcome)
    }

    fn write_as(&mut self, kind: WriteKind, seen: &Seen, outcome: CallOutcome) -> usize {
        let start = self.call_start();
        let needs = RequiredAcks { w: 2, dw: 2, pw: 0, mode: QuorumMode::Strict, regions: 1 };
        let call = self.history.start_write(start, kind, needs, seen);
        if !matches!(outcome, CallOutcome::Refused(_)) {
            self.mint(call);
        }
        let at = self.now();
        self.history.finish_call(call, at, outcome);
        self.history.keys[0].writes.len() - 1
    }

    fn mint(&mut self, call: CallId) {
        let at = self.now();
        let dot = Dot { actor: ActorId::new(1), counter: self.clock };
        let stamp = Some(Stamp::at(WallTime::from_millis(self.clock)));
        let mint = Mint { dot, node: NodeId::new(1), at, stamp };
        self.history.record_mint(0, Some(call), mint, &[dot]);
    }

    /// Records a strict get with r=2 that returns the writes at `indices`.
    fn read(&mut self, indices: &[usize]) {
        let versions = indices.iter().map(|&index| self.version(index)).collect();
        self.read_versions(versions, false);
    }

    fn final_read(&mut self, indices: &[usize]) {
        let versions = indices.iter().map(|&index| self.version(index)).collect();
        self.read_versions(versions, true);
    }

    fn version(&self, index: usize) -> Version {
        let mint = self.history.keys[0].writes[index].mints.first();
        Version {
            dot: mint.map_or(Dot { actor: ActorId::new(9), counter: 1 }, |mint| mint.dot),
            stamp: mint.and_then(|mint| mint.stamp).unwrap_or_default(),
            origin: Origin::Write(index),
        }
    }

    fn read_versions(&mut self, versions: Vec<Version>, is_final: bool) {
        let start = self.call_start();
        let (r, mode) = (2, QuorumMode::Strict);
        let call = self.history.start_get(start, r, 0, mode);
        let vector_len = self.history.keys[0].dots.len().min(1);
        let read =
            ReadResult { call, started_at: start.at, r, mode, is_final, versions, vector_len };
        self.history.keys[0].reads.push(read);
        let at = self.now();
        self.history.finish_call(call, at, CallOutcome::Done);
    }

    fn failed_checkers(&self) -> Vec<&'static str> {
        let mut checkers: Vec<_> = check(&self.history).iter().map(|v| v.checker).collect();
        checkers.dedup();
        checkers
    }
}

fn refused() -> CallOutcome {
    CallOutcome::Refused("too few replicas".to_owned())
}

fn indeterminate() -> CallOutcome {
    CallOutcome::Indeterminate("no answer".to_owned())
}

#[test]
fn valid_history_has_no_violations() {
    let mut script = Script::siblings();
    let a = script.write(&[], CallOutcome::Done);
    let b = script.write(&[], CallOutcome::Done);
    script.read(&[a, b]);
    let merged = script.write(&[a, b], CallOutcome::Done);
    script.write(&[merged], refused());
    let unacked = script.write(&[merged], indeterminate());
    script.read(&[merged]);
    script.read(&[unacked]);
    script.final_read(&[unacked]);
    assert_eq!(check(&script.history), []);
}

#[test]
fn acknowledged_detects_lost_write() {
    let mut script = Script::siblings();
    let a = script.write(&[], CallOutcome::Done);
    let b = script.write(&[], CallOutcome::Done);
    script.read(&[a, b]);
    script.final_read(&[b]);
    assert!(script.failed_checkers().contains(&"acknowledged"));
}

#[test]
fn acknowledged_detects_write_superseded_by_lost_write() {
    let mut script = Script::siblings();
    let a = script.write(&[], CallOutcome::Done);
    script.write(&[a], indeterminate());
    script.final_read(&[]);
    assert!(script.failed_checkers().contains(&"acknowledged"));
}

#[test]
fn acknowledged_detects_stale_lww_winner() {
    let mut script = Script::new(ConflictRule::LastWriteWins);
    let old = script.write(&[], CallOutcome::Done);
    script.write(&[], CallOutcome::Done);
    script.final_read(&[old]);
    assert!(script.failed_checkers().contains(&"acknowledged"));
}

#[test]
fn acknowledged_detects_failed_final_read() {
    let mut script = Script::siblings();
    script.write(&[], CallOutcome::Done);
    let start = script.call_start();
    let call = script.history.start_get(start, 3, 3, QuorumMode::Strict);
    script.history.final_reads.push(call);
    script.history.finish_call(call, start.at, indeterminate());
    assert_eq!(script.failed_checkers(), ["acknowledged"]);
}

#[test]
fn durable_detects_early_ack() {
    let mut script = Script::siblings();
    let write = script.write(&[], CallOutcome::Done);
    script.history.keys[0].writes[write].durable_at_ack = Some(2);
    assert_eq!(script.failed_checkers(), Vec::<&str>::new());
    script.history.keys[0].writes[write].durable_at_ack = Some(1);
    assert_eq!(script.failed_checkers(), ["durable"]);

    let mut script = Script::siblings();
    let write = script.write(&[], CallOutcome::Done);
    script.history.keys[0].writes[write].quorum.pw = 1;
    script.history.keys[0].writes[write].primaries_at_ack = Some(0);
    assert_eq!(script.failed_checkers(), ["durable"]);
}

#[test]
fn resurrection_detects_deleted_value() {
    let mut script = Script::siblings();
    let value = script.write(&[], CallOutcome::Done);
    let seen = script.history.keys[0].seen_in([value]);
    let tombstone = script.write_as(WriteKind::Tombstone, &seen, CallOutcome::Done);
    script.final_read(&[value, tombstone]);
    assert!(script.failed_checkers().contains(&"resurrection"));
}

#[test]
fn resurrection_ignores_indeterminate_overwrite() {
    let mut script = Script::siblings();
    let value = script.write(&[], CallOutcome::Done);
    script.write(&[value], indeterminate());
    script.final_read(&[value]);
    assert_eq!(check(&script.history), []);
}

#[test]
fn invention_detects_unwritten_value_and_double_mint() {
    let mut script = Script::siblings();
    let version = Version {
        dot: Dot { actor: ActorId::new(5), counter: 1 },
        stamp: Stamp::default(),
        origin: Origin::Invalid("it is mixed".to_owned()),
    };
    script.read_versions(vec![version], false);
    assert_eq!(script.failed_checkers(), ["invention"]);

    let mut script = Script::siblings();
    let write = script.write(&[], CallOutcome::Done);
    script.mint(script.history.keys[0].writes[write].call);
    assert_eq!(script.failed_checkers(), ["invention"]);
}

#[test]
fn fate_detects_visible_refused_write() {
    let mut script = Script::siblings();
    let write = script.write(&[], refused());
    script.read(&[write]);
    assert_eq!(script.failed_checkers(), ["fate"]);

    let mut script = Script::siblings();
    let write = script.write(&[], refused());
    script.mint(script.history.keys[0].writes[write].call);
    assert_eq!(script.failed_checkers(), ["fate"]);
}

#[test]
fn siblings_detects_superseded_version() {
    let mut script = Script::siblings();
    let a = script.write(&[], indeterminate());
    let b = script.write(&[a], indeterminate());
    script.read(&[a, b]);
    assert_eq!(script.failed_checkers(), ["siblings"]);

    let mut script = Script::siblings();
    let a = script.write(&[], indeterminate());
    script.read(&[a, a]);
    assert_eq!(script.failed_checkers(), ["siblings"]);

    let mut script = Script::new(ConflictRule::LastWriteWins);
    let (a, b) = (script.write(&[], indeterminate()), script.write(&[], indeterminate()));
    script.read(&[a, b]);
    assert_eq!(script.failed_checkers(), ["siblings"]);
}

#[test]
fn strict_detects_stale_read_but_allows_concurrent_writes() {
    let mut script = Script::siblings();
    let a = script.write(&[], CallOutcome::Done);
    script.write(&[a], CallOutcome::Done);
    script.read(&[a]);
    assert_eq!(script.failed_checkers(), ["strict"]);

    let mut script = Script::siblings();
    let a = script.write(&[], CallOutcome::Done);
    script.write(&[a], indeterminate());
    script.read(&[a]);
    assert_eq!(script.failed_checkers(), Vec::<&str>::new());

    let mut script = Script::new(ConflictRule::LastWriteWins);
    let a = script.write(&[], CallOutcome::Done);
    script.write(&[], CallOutcome::Done);
    script.read(&[a]);
    assert_eq!(script.failed_checkers(), ["strict"]);

    // The overwritten version has the newer stamp.
    let mut script = Script::new(ConflictRule::LastWriteWins);
    let a = script.write(&[], CallOutcome::Done);
    let b = script.write(&[a], CallOutcome::Done);
    script.history.keys[0].writes[b].mints[0].stamp = Some(Stamp::default());
    script.read(&[a]);
    assert_eq!(script.failed_checkers(), ["strict"]);
}

#[test]
fn bounds_detects_each_violation() {
    let mutations: [fn(&mut History); 6] = [
        |history| history.unanswered.push(CallId(0)),
        |history| history.duplicate_responses.push(CallId(0)),
        |history| history.unattributed_mints = 1,
        |history| history.stray_frames = 1,
        |history| history.violations.push("a tree drifted".to_owned()),
        |history| history.keys[0].reads[0].vector_len = 2,
    ];
    for mutate in mutations {
        let mut script = Script::siblings();
        let a = script.write(&[], CallOutcome::Done);
        script.read(&[a]);
        assert_eq!(script.failed_checkers(), Vec::<&str>::new());
        mutate(&mut script.history);
        assert_eq!(script.failed_checkers(), ["bounds"]);
    }
}
