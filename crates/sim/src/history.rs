//! Everything that clients asked and were told, and which writes the replicas minted. The checkers judge
//! this history. It does not depend on the world, so that tests can write histories by hand.
//!
//! # Which write superseded which
//!
//! The truth is kept separately from the core's version vectors. Each write has two sets of earlier
//! writes of its key:
//!
//! - `must`: the writes that its client had truly been shown by the get whose context it sent, and
//!   everything that those writes had seen in turn. The write supersedes all of them. A context from a
//!   put's reply stands for that put as well. But if the put left siblings beside it, the context has it
//!   only as a single dot, which a replica that never had the put can't cover. Then the put is in `may`
//!   alone.
//! - `may`: the writes that it is allowed to supersede. These are the same, and for a delete without a
//!   context, which deletes what its coordinator reads, also everything minted before it.

mod bits;
mod reading;

use crate::payload::CallId;
use crate::redis::CommandHistory;
use crate::strong::StrongHistory;
use crate::types::ValueHistory;
use std::collections::BTreeMap;
use std::time::Duration;

pub use bits::Bits;
pub use reading::{Author, Reading, Version, read_versions};
use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, ObjectKey};
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::quorum::QuorumMode;
use stator_core::time::{Instant, Stamp};
use stator_core::version::Dot;

/// How a call ended, as far as the client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// No answer yet.
    Open,
    /// Carried out: a put was acknowledged, or a get answered.
    Done,
    /// Refused: nothing was written.
    Refused(String),
    /// The outcome is unknown.
    Indeterminate(String),
}

impl Fate {
    /// The fate of a call that was answered with an error.
    pub(crate) fn of(error: &RequestError) -> Self {
        match error.outcome() {
            Outcome::Refused => Self::Refused(error.to_string()),
            Outcome::Indeterminate => Self::Indeterminate(error.to_string()),
        }
    }

    /// The name in summaries.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Done => "done",
            Self::Refused(_) => "refused",
            Self::Indeterminate(_) => "indeterminate",
        }
    }
}

/// What a call asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// A get that needs `r` answers.
    Get {
        /// The number of answers needed.
        r: u8,
        /// How many of those must come from primaries.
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
    pub began: Instant,
    /// When the client learned the outcome.
    pub ended: Option<Instant>,
    pub asked: Asked,
    /// The number of replicas by the smallest ring that was in use during the call.
    pub existing: u8,
    /// The same by the largest.
    pub widest: u8,
    pub fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A put of a value with this many bytes.
    Value(usize),
    /// A delete with a context.
    Tombstone,
    /// A delete of whatever the coordinator reads first.
    DeleteWhatIsRead,
}

/// The quorum that a write needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteNeeds {
    /// The number of acknowledgements.
    pub w: u8,
    /// How many of those must be durable.
    pub dw: u8,
    /// How many of those must come from primaries.
    pub pw: u8,
    pub mode: QuorumMode,
}

/// A write that was minted by a replica.
#[derive(Clone, Debug)]
pub struct Mint {
    /// The write's dot, which identifies it for ever.
    pub dot: Dot,
    /// The node that minted it.
    pub node: NodeId,
    pub at: Instant,
    /// The write's stamp, if the world could see it.
    pub stamp: Option<Stamp>,
}

#[derive(Clone, Debug)]
pub struct Write {
    pub call: CallId,
    pub kind: WriteKind,
    pub needs: WriteNeeds,
    /// Writes that this one certainly supersedes.
    pub must: Bits,
    /// Writes that this one may supersede.
    pub may: Bits,
    /// When replicas minted the write; more than once breaks a rule.
    pub mints: Vec<Mint>,
    /// The siblings in the state in which the write was minted, including itself.
    pub beside: Bits,
    /// How many disks held the write, or a later one that superseded it, when the coordinator
    /// acknowledged it.
    pub durable_at_ack: Option<u8>,
    /// How many nodes had answered when the coordinator acknowledged the write, according to the
    /// coordinator.
    pub answers_at_ack: Option<u8>,
    /// How many of those were primaries.
    pub primaries_at_ack: Option<u8>,
    /// The number of replicas by the smallest ring that was in use until then.
    pub existing_at_ack: u8,
    /// Whether a fault has destroyed the only durable copy, so that nothing is promised any more.
    pub destroyed: bool,
    /// When a replica first dropped the write's tombstone, if it was a delete. From then on the
    /// tombstone may exist or not, but what it superseded must not.
    pub collected: Option<Instant>,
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
    pub readings: Vec<Reading>,
    /// The write behind each minted dot.
    pub dots: BTreeMap<Dot, Option<usize>>,
    /// What each backup has of the key.
    pub backups: Vec<BackupOf>,
}

/// What a backup has of a key.
#[derive(Clone, Debug)]
pub struct BackupOf {
    pub began: Instant,
    pub ended: Instant,
    /// How many nodes were missing that may have had copies.
    pub missing: usize,
    pub versions: Vec<Version>,
}

/// What a client has been shown of a key.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// What the client's next write certainly supersedes.
    pub must: Bits,
    /// What the client's next write may supersede.
    pub may: Bits,
}

/// All calls and their outcomes.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub keys: Vec<KeyHistory>,
    pub calls: Vec<Call>,
    /// Minted writes without a known call.
    pub unattributed_mints: u64,
    /// Frames between nodes that were still on their way after the end, when everything should be quiet.
    pub restless_frames: u64,
    /// Calls to healthy nodes that had no answer long after their deadline.
    pub unanswered: Vec<CallId>,
    /// The final gets, from all replicas, after everything had healed.
    pub last_reads: Vec<CallId>,
    pub answered_twice: Vec<CallId>,
    /// Puts that were refused for lack of replicas although enough had been reachable for long.
    pub unavailable: Vec<CallId>,
    /// The collection rounds that replicas carried out.
    pub collections: Collections,
    /// What clients of strong keys were told.
    pub strong: StrongHistory,
    /// The calls of each value of the typed objects.
    pub typed: Vec<ValueHistory>,
    /// The Redis commands on each key.
    pub commands: Vec<CommandHistory>,
    /// Forbidden things that nodes were seen to do.
    pub amiss: Vec<String>,
    /// How the copies that consumers of the change feed have built differ from their buckets.
    pub feed: Vec<String>,
    /// Sessions that were lost, or never freed.
    pub expiry: Vec<String>,
    /// What prevented convergence at the end.
    pub unconverged: Vec<String>,
    /// How long after everything had healed all replicas agreed; none if they never did.
    pub converged_after: Option<Duration>,
}

/// The results of collection over all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Collections {
    pub rounds: u64,
    pub dropped: u64,
    /// Version vectors pruned.
    pub pruned: u64,
}

/// The client, node, key and time of a new call.
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    /// The index of the key.
    pub key: usize,
    pub client: usize,
    /// The index of the node called.
    pub node: usize,
    pub at: Instant,
}

impl KeyHistory {
    /// A key without any history.
    pub fn new(name: ObjectKey, rule: ConflictRule, replicas: u8) -> Self {
        Self {
            name,
            rule,
            replicas,
            writes: Vec::new(),
            readings: Vec::new(),
            dots: BTreeMap::new(),
            backups: Vec::new(),
        }
    }

    /// Everything that these writes of the key have superseded, in both senses, and the writes
    /// themselves.
    pub fn seen_in(&self, writes: impl IntoIterator<Item = usize>) -> Seen {
        let mut seen = Seen::default();
        for place in writes {
            let write = &self.writes[place];
            seen.must.join(&write.must);
            seen.may.join(&write.may);
            seen.must.insert(place);
            seen.may.insert(place);
        }
        seen
    }

    /// Deletes whose tombstones were dropped by this time, or by now if there is none.
    pub fn collected(&self, by: Option<Instant>) -> impl Iterator<Item = usize> + '_ {
        let until = by.unwrap_or(Instant::from_micros(u64::MAX));
        let writes = self.writes.iter().enumerate();
        let dropped =
            writes.filter(move |(_, write)| write.collected.is_some_and(|at| at <= until));
        dropped.map(|(place, _)| place)
    }

    /// The result of the final read, if there was one.
    pub fn last_reading(&self) -> Option<&Reading> {
        self.readings.iter().rev().find(|reading| reading.last)
    }
}

impl History {
    /// Records a get that needs `r` answers, `pr` of them from primaries.
    pub fn begin_get(&mut self, begun: Begun, (r, pr): (u8, u8), mode: QuorumMode) -> CallId {
        self.begin(begun, Asked::Get { r, pr, mode })
    }

    /// Records a write by a client that has been shown `seen`.
    pub fn begin_write(
        &mut self,
        begun: Begun,
        kind: WriteKind,
        needs: WriteNeeds,
        seen: &Seen,
    ) -> CallId {
        let place = self.keys[begun.key].writes.len();
        let call = self.begin(begun, Asked::Write(place));
        self.keys[begun.key].writes.push(Write {
            call,
            kind,
            needs,
            must: seen.must.clone(),
            may: seen.may.clone(),
            mints: Vec::new(),
            beside: Bits::default(),
            durable_at_ack: None,
            answers_at_ack: None,
            primaries_at_ack: None,
            existing_at_ack: u8::MAX,
            destroyed: false,
            collected: None,
        });
        call
    }

    /// Records how many replicas a call's object has by a ring that is in use. The call can't require
    /// more.
    pub fn exist(&mut self, call: CallId, existing: u8) {
        let call = &mut self.calls[call.0 as usize];
        (call.existing, call.widest) = (call.existing.min(existing), call.widest.max(existing));
    }

    /// Lowers a call's quorum to a majority of the smallest ring that was in use during it.
    pub fn require_majority(&mut self, call: CallId) {
        let majority = self.call(call).existing / 2 + 1;
        if let Some((key, place)) = self.write_of(call) {
            let needs = &mut self.keys[key].writes[place].needs;
            (needs.w, needs.dw) = (needs.w.min(majority), needs.dw.min(majority));
        } else if let Asked::Get { r, .. } = &mut self.calls[call.0 as usize].asked {
            *r = majority.min(*r);
        }
    }

    fn begin(&mut self, begun: Begun, asked: Asked) -> CallId {
        let Begun { key, client, node, at } = begun;
        self.calls.push(Call {
            key,
            client,
            node,
            began: at,
            ended: None,
            asked,
            existing: u8::MAX,
            widest: 0,
            fate: Fate::Open,
        });
        CallId(self.calls.len() as u64 - 1)
    }

    pub fn call(&self, call: CallId) -> &Call {
        &self.calls[call.0 as usize]
    }

    /// The key and index of a call's write; none if the call is a get.
    pub fn write_of(&self, call: CallId) -> Option<(usize, usize)> {
        let call = self.calls.get(usize::try_from(call.0).ok()?)?;
        match call.asked {
            Asked::Write(place) => Some((call.key, place)),
            Asked::Get { .. } => None,
        }
    }

    /// Records that a fault has destroyed the only durable copy of a write, which may appear or not from
    /// now on.
    pub fn destroyed(&mut self, key: usize, place: usize) {
        let write = &mut self.keys[key].writes[place];
        write.destroyed = true;
        let call = &mut self.calls[write.call.0 as usize];
        if call.fate == Fate::Done {
            call.fate = Fate::Indeterminate("a fault destroyed its only durable copy".to_owned());
        }
    }

    /// Records that a replica has dropped the tombstones with these dots.
    pub fn collected(&mut self, key: usize, at: Instant, dots: &[Dot]) {
        let history = &mut self.keys[key];
        for place in dots.iter().filter_map(|dot| history.dots.get(dot).copied().flatten()) {
            let write = &mut history.writes[place];
            if !matches!(write.kind, WriteKind::Value(_)) {
                write.collected.get_or_insert(at);
            }
        }
    }

    /// Records how a call ended. Only the first answer counts.
    pub fn end(&mut self, call: CallId, at: Instant, fate: Fate) {
        let destroyed =
            self.write_of(call).is_some_and(|(key, place)| self.keys[key].writes[place].destroyed);
        let call = &mut self.calls[call.0 as usize];
        if call.fate == Fate::Open {
            call.ended = Some(at);
            call.fate = match fate {
                Fate::Done if destroyed => {
                    Fate::Indeterminate("a fault destroyed its only durable copy".to_owned())
                }
                fate => fate,
            };
        }
    }

    /// Records that a replica minted a write, in a state with these `siblings`.
    pub fn minted(&mut self, key: usize, call: Option<CallId>, mint: Mint, siblings: &[Dot]) {
        let place = call.and_then(|call| self.write_of(call)).map(|(_, place)| place);
        let history = &mut self.keys[key];
        history.dots.insert(mint.dot, place);
        let Some(place) = place else {
            self.unattributed_mints += 1;
            return;
        };
        let beside: Bits =
            siblings.iter().filter_map(|dot| history.dots.get(dot).copied().flatten()).collect();
        let earlier: Vec<usize> = match history.writes[place].kind {
            WriteKind::DeleteWhatIsRead => history.dots.values().copied().flatten().collect(),
            WriteKind::Value(_) | WriteKind::Tombstone => Vec::new(),
        };
        let write = &mut history.writes[place];
        write.mints.push(mint);
        write.beside = beside;
        earlier.into_iter().filter(|&other| other != place).for_each(|e| write.may.insert(e));
    }

    /// What the client of an acknowledged write has seen, according to the context of the reply.
    pub fn seen_by_writer(&self, key: usize, place: usize) -> Seen {
        let write = &self.keys[key].writes[place];
        let mut seen = Seen { must: write.must.clone(), may: write.may.clone() };
        seen.may.insert(place);
        if write.beside.contains(place) && write.beside.iter().count() == 1 {
            seen.must.insert(place);
        }
        seen
    }
}
