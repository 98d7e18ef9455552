//! A record of all client calls, their outcomes, and the writes that replicas minted. This is the checkers'
//! input. It is independent of the world, so tests can build histories by hand.
//!
//! # Which write superseded which
//!
//! The ground truth is tracked separately from the core's version vectors. Each write has two sets of earlier
//! writes to its key:
//!
//! - `must_supersede`: the writes returned by the get that supplied its context and, transitively, all writes
//!   that those had seen. A context from a put's response also covers the put itself, unless the put left
//!   siblings. In that case the context records the put only as a single dot, which a replica that never
//!   received it can't cover, so the put is only in `may_supersede`.
//! - `may_supersede`: all of the above and, for a delete without a context (whose coordinator reads first),
//!   every write minted before it.

mod bits;
mod read;

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, ObjectKey};
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::quorum::QuorumMode;
use stator_core::time::{Instant, Stamp};
use stator_core::version::Dot;

use crate::network::Site;
use crate::payload::CallId;
use crate::redis::CommandHistory;
use crate::strong::StrongHistory;
use crate::types::ValueHistory;

pub use bits::BitSet;
pub use read::{Origin, ReadResult, Version, read_versions};

/// How a call ended, as far as the client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// No response yet.
    Pending,
    /// The call succeeded.
    Done,
    /// Refused: nothing was written.
    Refused(String),
    /// The outcome is unknown.
    Indeterminate(String),
}

impl CallOutcome {
    /// Classifies an error response.
    pub(crate) fn from_error(error: &RequestError) -> Self {
        match error.outcome() {
            Outcome::Refused => Self::Refused(error.to_string()),
            Outcome::Indeterminate => Self::Indeterminate(error.to_string()),
        }
    }

    /// The outcome's name in summaries.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Pending => "open",
            Self::Done => "done",
            Self::Refused(_) => "refused",
            Self::Indeterminate(_) => "indeterminate",
        }
    }
}

/// Whether a call is a get or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// A get that needs `r` responses.
    Get {
        /// The number of responses needed.
        r: u8,
        /// The number of responses that must come from primaries.
        pr: u8,
        mode: QuorumMode,
    },
    /// A write, by its index among the key's writes.
    Write(usize),
}

#[derive(Clone, Debug)]
pub struct Call {
    /// The index of the key.
    pub key: usize,
    pub client: usize,
    /// The index of the node that was called.
    pub node: usize,
    /// That node's site.
    pub site: Site,
    pub started_at: Instant,
    /// When the client learned the outcome.
    pub ended_at: Option<Instant>,
    pub kind: CallKind,
    /// The lowest replica count of any ring in use during the call.
    pub min_replicas: u8,
    /// The highest replica count of any ring in use during the call.
    pub max_replicas: u8,
    pub outcome: CallOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A put of a value with this many bytes.
    Value(usize),
    /// A delete with a context.
    Tombstone,
    /// A delete without a context, whose coordinator reads first.
    BlindDelete,
}

/// The quorum that a write needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredAcks {
    /// The number of acknowledgements.
    pub w: u8,
    /// The number of durable acknowledgements.
    pub dw: u8,
    /// The number of acknowledgements from primaries.
    pub pw: u8,
    /// The number of regions in which it needed them.
    pub regions: u8,
    pub mode: QuorumMode,
}

/// A write that was minted by a replica.
#[derive(Clone, Debug)]
pub struct Mint {
    /// The dot that permanently identifies the write.
    pub dot: Dot,
    /// The node that minted it.
    pub node: NodeId,
    pub at: Instant,
    /// The write's stamp, if the simulator observed it.
    pub stamp: Option<Stamp>,
}

#[derive(Clone, Debug)]
pub struct Write {
    pub call: CallId,
    pub kind: WriteKind,
    pub quorum: RequiredAcks,
    /// Writes that this one certainly supersedes.
    pub must_supersede: BitSet,
    /// Writes that this one may supersede.
    pub may_supersede: BitSet,
    /// One entry for each time the write was minted. More than one is a violation.
    pub mints: Vec<Mint>,
    /// The object's siblings right after the write was minted, including the write itself.
    pub siblings: BitSet,
    /// How many disks held the write, or a later one that superseded it, when the coordinator
    /// acknowledged it.
    pub durable_at_ack: Option<u8>,
    /// The number of responses that the coordinator reported when it acknowledged the write.
    pub responses_at_ack: Option<u8>,
    /// The number of primaries among `responses_at_ack`.
    pub primaries_at_ack: Option<u8>,
    /// The lowest replica count of any ring in use before the acknowledgement.
    pub replicas_at_ack: u8,
    /// The number of regions that the coordinator reported when it acknowledged the write.
    pub regions_at_ack: u8,
    /// Whether a fault has destroyed the only durable copy, which voids all guarantees for the write.
    pub destroyed: bool,
    /// For a delete, when its tombstone was first collected by any replica. From then on the tombstone may or
    /// may not exist, but the versions that it superseded must not.
    pub collected_at: Option<Instant>,
}

/// A key and everything that happened to it.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    pub name: ObjectKey,
    /// How conflicts are resolved.
    pub rule: ConflictRule,
    /// The number of replicas.
    pub replicas: u8,
    /// The key's writes, in the order of their calls.
    pub writes: Vec<Write>,
    /// The results of gets, in the order in which they ended.
    pub reads: Vec<ReadResult>,
    /// Maps each minted dot to the index of its write.
    pub dots: BTreeMap<Dot, Option<usize>>,
    /// The key's contents in each backup.
    pub backups: Vec<KeyBackup>,
}

/// A key's contents in one backup.
#[derive(Clone, Debug)]
pub struct KeyBackup {
    pub started_at: Instant,
    pub ended_at: Instant,
    /// The number of unavailable nodes that may have had copies.
    pub missing_nodes: usize,
    pub versions: Vec<Version>,
}

/// The writes to a key that a client has observed.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Writes that the client's next write must supersede.
    pub must_supersede: BitSet,
    /// Writes that the client's next write may supersede.
    pub may_supersede: BitSet,
}

/// All calls and their outcomes.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub keys: Vec<KeyHistory>,
    pub calls: Vec<Call>,
    /// Minted writes without a known call.
    pub unattributed_mints: u64,
    /// Frames still in flight after the run, when the cluster should be idle.
    pub stray_frames: u64,
    /// Calls to healthy nodes that were still unanswered long after their deadline.
    pub unanswered: Vec<CallId>,
    /// The gets that read from all replicas after all faults had healed.
    pub final_reads: Vec<CallId>,
    pub duplicate_responses: Vec<CallId>,
    /// Puts that were refused for lack of replicas although enough had long been reachable.
    pub unavailable: Vec<CallId>,
    pub disk_reads: DiskReads,
    /// Statistics of the collection rounds.
    pub collections: CollectionStats,
    /// The calls on strong keys.
    pub strong: StrongHistory,
    /// The call history of each typed value.
    pub typed: Vec<ValueHistory>,
    /// The Redis commands on each key.
    pub commands: Vec<CommandHistory>,
    /// The keys that pipelines wrote.
    pub pipelined: Vec<PipelinedKey>,
    /// Invariant violations detected during the run.
    pub violations: Vec<String>,
    /// Differences between the buckets and the copies built by change feed consumers.
    pub feed: Vec<String>,
    /// Messages that the receiver would reject or misread.
    pub wire: Vec<String>,
    /// Sessions that were lost, or never freed.
    pub expiry: Vec<String>,
    /// Updates of shared collections that were lost or torn.
    pub ledger: Vec<String>,
    /// Broken promises of the operator's tools.
    pub tools: Vec<String>,
    /// The reasons why the replicas did not converge.
    pub unconverged: Vec<String>,
    /// The time from healing to convergence, or `None` if the replicas never converged.
    pub converged_after: Option<Duration>,
}

/// A key that one pipeline wrote, and that only its client uses.
#[derive(Clone, Debug, Default)]
pub struct PipelinedKey {
    pub name: String,
    /// The pipeline's last value, if its client waited and all commands succeeded.
    pub last_acknowledged: Option<String>,
    /// The command that another node acknowledged after the client had given up.
    pub later_write: Option<String>,
    /// Whether clocks disagreed meanwhile, so that the order of writes is unknown.
    pub had_wrong_clocks: bool,
    /// The result of the final read, if there was one.
    pub final_value: Option<String>,
}

impl PipelinedKey {
    /// All values of pipelines begin with this.
    pub const VALUE_PREFIX: &str = "piped-";

    pub fn new(name: String) -> Self {
        Self { name, ..Self::default() }
    }
}

/// Collection statistics, summed over all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CollectionStats {
    pub rounds: u64,
    pub dropped: u64,
    /// Version vectors pruned.
    pub pruned: u64,
}

/// The client, node, key and time of a new call.
#[derive(Clone, Copy, Debug)]
pub struct CallStart {
    /// The index of the key.
    pub key: usize,
    pub client: usize,
    /// The index of the node called.
    pub node: usize,
    pub site: Site,
    pub at: Instant,
}

impl KeyHistory {
    /// Creates an empty history for a key.
    pub fn new(name: ObjectKey, rule: ConflictRule, replicas: u8) -> Self {
        Self {
            name,
            rule,
            replicas,
            writes: Vec::new(),
            reads: Vec::new(),
            dots: BTreeMap::new(),
            backups: Vec::new(),
        }
    }

    /// Returns `writes` plus all writes that they must or may supersede.
    pub fn seen_in(&self, writes: impl IntoIterator<Item = usize>) -> Seen {
        let mut seen = Seen::default();
        for index in writes {
            let write = &self.writes[index];
            seen.must_supersede.union_with(&write.must_supersede);
            seen.may_supersede.union_with(&write.may_supersede);
            seen.must_supersede.insert(index);
            seen.may_supersede.insert(index);
        }
        seen
    }

    /// Returns the deletes whose tombstones were collected by `cutoff`, or so far if it is `None`.
    pub fn collected_deletes(&self, cutoff: Option<Instant>) -> impl Iterator<Item = usize> + '_ {
        let until = cutoff.unwrap_or(Instant::from_micros(u64::MAX));
        let writes = self.writes.iter().enumerate();
        let dropped =
            writes.filter(move |(_, write)| write.collected_at.is_some_and(|at| at <= until));
        dropped.map(|(index, _)| index)
    }

    /// The result of the final read, if there was one.
    pub fn final_read(&self) -> Option<&ReadResult> {
        self.reads.iter().rev().find(|read| read.is_final)
    }
}

/// The rows that were read from cold disks: by other threads, and by shards, which waited for them.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskReads {
    pub warmed: u64,
    pub blocking: u64,
}

impl History {
    /// Records a get that needs `r` responses, `pr` of them from primaries.
    pub fn start_get(&mut self, start: CallStart, r: u8, pr: u8, mode: QuorumMode) -> CallId {
        self.start_call(start, CallKind::Get { r, pr, mode })
    }

    /// Records a write by a client that has observed `seen`.
    pub fn start_write(
        &mut self,
        start: CallStart,
        kind: WriteKind,
        quorum: RequiredAcks,
        seen: &Seen,
    ) -> CallId {
        let index = self.keys[start.key].writes.len();
        let call = self.start_call(start, CallKind::Write(index));
        self.keys[start.key].writes.push(Write {
            call,
            kind,
            quorum,
            must_supersede: seen.must_supersede.clone(),
            may_supersede: seen.may_supersede.clone(),
            mints: Vec::new(),
            siblings: BitSet::default(),
            durable_at_ack: None,
            responses_at_ack: None,
            primaries_at_ack: None,
            replicas_at_ack: u8::MAX,
            regions_at_ack: 0,
            destroyed: false,
            collected_at: None,
        });
        call
    }

    /// Records the key's replica count in one of the rings used during a call. The count caps the call's
    /// quorum.
    pub fn record_replicas(&mut self, call: CallId, replicas: u8) {
        let call = &mut self.calls[call.0 as usize];
        (call.min_replicas, call.max_replicas) =
            (call.min_replicas.min(replicas), call.max_replicas.max(replicas));
    }

    /// Caps a call's quorum at a majority of the lowest replica count in use during the call.
    pub fn require_majority(&mut self, call: CallId) {
        let majority = self.call(call).min_replicas / 2 + 1;
        if let Some((key, index)) = self.write_of(call) {
            let quorum = &mut self.keys[key].writes[index].quorum;
            (quorum.w, quorum.dw) = (quorum.w.min(majority), quorum.dw.min(majority));
        } else if let CallKind::Get { r, .. } = &mut self.calls[call.0 as usize].kind {
            *r = majority.min(*r);
        }
    }

    fn start_call(&mut self, start: CallStart, kind: CallKind) -> CallId {
        let CallStart { key, client, node, site, at } = start;
        self.calls.push(Call {
            key,
            client,
            node,
            site,
            started_at: at,
            ended_at: None,
            kind,
            min_replicas: u8::MAX,
            max_replicas: 0,
            outcome: CallOutcome::Pending,
        });
        CallId(self.calls.len() as u64 - 1)
    }

    pub fn call(&self, call: CallId) -> &Call {
        &self.calls[call.0 as usize]
    }

    /// Returns the key index and write index of a call, or `None` if it is a get.
    pub fn write_of(&self, call: CallId) -> Option<(usize, usize)> {
        let call = self.calls.get(usize::try_from(call.0).ok()?)?;
        match call.kind {
            CallKind::Write(index) => Some((call.key, index)),
            CallKind::Get { .. } => None,
        }
    }

    /// Records that a fault has destroyed a write's only durable copy, which makes the write indeterminate.
    pub fn record_destroyed(&mut self, key: usize, index: usize) {
        let write = &mut self.keys[key].writes[index];
        write.destroyed = true;
        let call = &mut self.calls[write.call.0 as usize];
        if call.outcome == CallOutcome::Done {
            call.outcome =
                CallOutcome::Indeterminate("a fault destroyed its only durable copy".to_owned());
        }
    }

    /// Records that a replica has dropped the tombstones with these dots.
    pub fn record_collected(&mut self, key: usize, at: Instant, dots: &[Dot]) {
        let history = &mut self.keys[key];
        for index in dots.iter().filter_map(|dot| history.dots.get(dot).copied().flatten()) {
            let write = &mut history.writes[index];
            if !matches!(write.kind, WriteKind::Value(_)) {
                write.collected_at.get_or_insert(at);
            }
        }
    }

    /// Records how a call ended. Only the first outcome counts.
    pub fn finish_call(&mut self, call: CallId, at: Instant, outcome: CallOutcome) {
        let destroyed =
            self.write_of(call).is_some_and(|(key, index)| self.keys[key].writes[index].destroyed);
        let call = &mut self.calls[call.0 as usize];
        if call.outcome == CallOutcome::Pending {
            call.ended_at = Some(at);
            call.outcome = match outcome {
                CallOutcome::Done if destroyed => {
                    CallOutcome::Indeterminate("a fault destroyed its only durable copy".to_owned())
                }
                outcome => outcome,
            };
        }
    }

    /// Records that a replica minted a write, in a state with these `siblings`.
    pub fn record_mint(&mut self, key: usize, call: Option<CallId>, mint: Mint, siblings: &[Dot]) {
        let index = call.and_then(|call| self.write_of(call)).map(|(_, index)| index);
        let history = &mut self.keys[key];
        history.dots.insert(mint.dot, index);
        let Some(index) = index else {
            self.unattributed_mints += 1;
            return;
        };
        let sibling_writes: BitSet =
            siblings.iter().filter_map(|dot| history.dots.get(dot).copied().flatten()).collect();
        let earlier: Vec<usize> = match history.writes[index].kind {
            WriteKind::BlindDelete => history.dots.values().copied().flatten().collect(),
            WriteKind::Value(_) | WriteKind::Tombstone => Vec::new(),
        };
        let write = &mut history.writes[index];
        write.mints.push(mint);
        write.siblings = sibling_writes;
        earlier
            .into_iter()
            .filter(|&other| other != index)
            .for_each(|e| write.may_supersede.insert(e));
    }

    /// Returns the writes covered by the context in an acknowledged write's response.
    pub fn seen_by_writer(&self, key: usize, index: usize) -> Seen {
        let write = &self.keys[key].writes[index];
        let mut seen = Seen {
            must_supersede: write.must_supersede.clone(),
            may_supersede: write.may_supersede.clone(),
        };
        seen.may_supersede.insert(index);
        if write.siblings.contains(index) && write.siblings.iter().count() == 1 {
            seen.must_supersede.insert(index);
        }
        seen
    }
}
