//! With strict quorums and R + dw > N, a read reflects every write acknowledged in its region before it began: it
//! returns either that write or one that had seen it. In a last-write-wins bucket, it returns nothing that is
//! older than that write or superseded by it. If `replicas` changes, N is the highest value in use during the
//! write or the read.

use stator_core::object::ConflictRule;
use stator_core::quorum::QuorumMode;
use stator_core::time::Instant;

use super::{collected_stamps, format_writes};
use crate::history::{BitSet, Call, CallOutcome, History, KeyHistory, Origin, ReadResult};
use crate::network::Site;

pub(super) fn check(history: &History, key: &KeyHistory) -> Vec<String> {
    let acked_writes = strict_acked_writes(history, key);
    let strict = key.reads.iter().filter(|read| {
        read.mode == QuorumMode::Strict
            && !read.versions.iter().any(|version| version.origin == Origin::Untraced)
    });
    strict
        .filter_map(|read| check_read(key, read, history.call(read.call), &acked_writes))
        .collect()
}

/// A write that was acknowledged with a strict quorum.
struct AckedWrite {
    acked_at: Instant,
    index: usize,
    dw: u8,
    replicas: u8,
    site: Site,
}

fn strict_acked_writes(history: &History, key: &KeyHistory) -> Vec<AckedWrite> {
    let mut acked_writes: Vec<AckedWrite> = Vec::new();
    for (index, write) in key.writes.iter().enumerate() {
        let call = history.call(write.call);
        if let (QuorumMode::Strict, CallOutcome::Done, Some(acked_at)) =
            (write.quorum.mode, &call.outcome, call.ended_at)
        {
            acked_writes.push(AckedWrite {
                acked_at,
                index,
                dw: write.quorum.dw,
                replicas: replicas_during(key, call),
                site: call.site,
            });
        }
    }
    acked_writes.sort_by_key(|acked| (acked.acked_at, acked.index));
    acked_writes
}

const fn replicas_during(key: &KeyHistory, call: &Call) -> u8 {
    if call.max_replicas == 0 { key.replicas } else { call.max_replicas }
}

fn check_read(
    key: &KeyHistory,
    read: &ReadResult,
    call: &Call,
    acked_writes: &[AckedWrite],
) -> Option<String> {
    let (ended_at, replicas) = (call.ended_at, replicas_during(key, call));
    let earlier_count = acked_writes.partition_point(|acked| acked.acked_at < read.started_at);
    let required = acked_writes[..earlier_count].iter().filter(|acked| {
        acked.site == call.site && read.r + acked.dw > replicas.max(acked.replicas)
    });
    let missed = match key.rule {
        ConflictRule::Siblings => {
            let required: BitSet = required.map(|acked| acked.index).collect();
            let seen =
                key.seen_in(read.writes().chain(key.collected_deletes(ended_at))).may_supersede;
            // A read need not see a delete whose tombstone was collected, but it must not see what that
            // delete removed.
            let is_undone = |&index: &usize| {
                let superseded = &key.writes[index].must_supersede;
                key.writes[index].collected_at.is_some()
                    && read.writes().any(|returned| superseded.contains(returned))
            };
            required.first_missing_in(&seen).or_else(|| required.iter().find(is_undone))
        }
        ConflictRule::LastWriteWins => {
            let versions = read.versions.iter().map(|version| (version.stamp, version.dot));
            let newest = versions.chain(collected_stamps(key, ended_at)).max();
            required.map(|acked| acked.index).find(|&index| {
                let mint = key.writes[index].mints.first();
                let version = mint.and_then(|mint| Some((mint.stamp?, mint.dot)));
                let is_missing = |version| newest.is_none_or(|newest| newest < version);
                let is_undone = read
                    .writes()
                    .any(|returned| key.writes[index].must_supersede.contains(returned));
                is_undone || version.is_some_and(is_missing)
            })
        }
    };
    missed.map(|index| {
        format!(
            "the strict get #{} (r={} of {}) returned {} and missed {}, acknowledged before it began",
            read.call.0,
            read.r,
            replicas,
            format_writes(key, read.writes()),
            format_writes(key, [index]),
        )
    })
}
