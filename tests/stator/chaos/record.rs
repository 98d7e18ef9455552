//! Records the history of a round as its clients observe it.
//!
//! Each value encodes the write that produced it ([`stator_sim::payload`]). Fields that need access to the
//! nodes' internals, such as mint times and stamps, are left empty.

use std::time::{Duration, Instant};

use stator_client::{Context, Fetched, Sibling};
use stator_core::identity::ActorId;
use stator_core::object::context::SealedContext;
use stator_core::object::{Metadata, Value};
use stator_core::time::Stamp;
use stator_core::version::Dot;
use stator_sim::client::SavedContext;
use stator_sim::history::{
    CallKind, CallOutcome, CallStart, History, KeyHistory, Origin, ReadResult, RequiredAcks, Seen,
    Version, WriteKind,
};
use stator_sim::payload::CallId;
use stator_sim::payload::verify_payload;

use super::tombstones::{cover_tombstones, may_be_collected};

/// Builds a history as calls start and finish.
#[derive(Debug)]
pub(super) struct Recorder {
    history: History,
    started_at: Instant,
    /// Responses that the API should never return.
    pub(super) anomalies: Vec<String>,
}

impl Recorder {
    /// Starts recording a history for `keys`.
    pub(super) fn new(keys: Vec<KeyHistory>) -> Self {
        let history = History { keys, ..History::default() };
        Self { history, started_at: Instant::now(), anomalies: Vec::new() }
    }

    /// The history recorded so far.
    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// The time since recording started.
    pub(super) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// The current time on the history's clock.
    fn now(&self) -> stator_core::time::Instant {
        stator_core::time::Instant::default().after(self.started_at.elapsed())
    }

    /// Describes a call from `client` to `node` that starts now.
    pub(super) fn call_start(&self, key: usize, client: usize, node: usize) -> CallStart {
        CallStart { key, client, node, at: self.now(), site: 0 }
    }

    /// Records the start of a get.
    pub(super) fn begin_get(
        &mut self,
        start: CallStart,
        quorum: stator_core::quorum::ReadQuorum,
    ) -> CallId {
        self.history.start_get(start, quorum.r(), quorum.pr(), quorum.mode())
    }

    /// Records the start of a write whose context covers `seen`.
    pub(super) fn begin_write(
        &mut self,
        start: CallStart,
        kind: WriteKind,
        quorum: stator_core::quorum::WriteQuorum,
        seen: &Seen,
    ) -> CallId {
        let needs = RequiredAcks {
            w: quorum.w(),
            dw: quorum.dw(),
            pw: quorum.pw(),
            mode: quorum.mode(),
            regions: 1,
        };
        self.history.start_write(start, kind, needs, seen)
    }

    /// Records the outcome of a call.
    pub(super) fn end(&mut self, call: CallId, fate: CallOutcome) {
        let at = self.now();
        if let Some((key, index)) = self.history.write_of(call) {
            let write_count = self.history.keys[key].writes.len();
            let write = &mut self.history.keys[key].writes[index];
            if write.kind == WriteKind::BlindDelete {
                // A blind delete does its own read at an unknown time, so it may have seen any write started
                // so far.
                (0..write_count)
                    .filter(|&other| other != index)
                    .for_each(|e| write.may_supersede.insert(e));
            }
        }
        self.history.finish_call(call, at, fate);
    }

    /// Records an acknowledged write and its claimed number of durable copies. Returns the writes that the
    /// response's context covers.
    pub(super) fn on_acknowledged(&mut self, call: CallId, durable: u32) -> Seen {
        self.end(call, CallOutcome::Done);
        let (key, index) = self.history.write_of(call).expect("it began as a write");
        let write = &mut self.history.keys[key].writes[index];
        write.durable_at_ack = Some(u8::try_from(durable).unwrap_or(u8::MAX));
        self.history.seen_by_writer(key, index)
    }

    /// Records that a running node didn't respond in time.
    pub(super) fn on_unanswered(&mut self, call: CallId) {
        self.history.unanswered.push(call);
    }

    /// Records the result of a get. Returns the client's new context, if there is one.
    pub(super) fn on_read(
        &mut self,
        call: CallId,
        result: Fetched,
        phase: Phase,
    ) -> Option<SavedContext> {
        let &stator_sim::history::Call { key, started_at, kind, .. } = self.history.call(call);
        let CallKind::Get { r, mode, .. } = kind else { return None };
        let (context, versions) = self.versions(key, result);
        let is_final = phase == Phase::Final;
        if is_final {
            self.history.final_reads.push(call);
        }
        let reading = ReadResult { call, started_at, r, mode, is_final, versions, vector_len: 0 };
        let mut seen = self.history.keys[key].seen_in(reading.writes());
        cover_tombstones(&self.history, key, &reading, &mut seen.may_supersede);
        self.history.keys[key].reads.push(reading);
        self.end(call, CallOutcome::Done);
        Some(SavedContext { context: SealedContext::new(context?.0.into()), seen })
    }

    /// Records that the final read of a key failed.
    pub(super) fn on_unreadable(&mut self, call: CallId) {
        self.history.final_reads.push(call);
    }

    /// Whether a missing key could be explained by a garbage-collected tombstone, which clients can't
    /// observe.
    fn may_be_collected(&self, key: usize) -> bool {
        self.history.keys[key].writes.iter().any(|write| may_be_collected(&self.history, write))
    }

    fn versions(&mut self, key: usize, result: Fetched) -> (Option<Context>, Vec<Version>) {
        match result {
            Fetched::NotFound { context } => {
                let deleted = context.is_some() || self.may_be_collected(key);
                let deleted = deleted.then(|| version(Origin::Untraced));
                (context, deleted.into_iter().collect())
            }
            Fetched::Object(object) => {
                let value = value(object.value, object.head.content_type, object.head.meta);
                let author = self.find_author(key, &value);
                let deletions = (0..object.head.deletions).map(|_| version(Origin::Untraced));
                let versions = std::iter::once(version(author)).chain(deletions).collect();
                (object.head.context, versions)
            }
            Fetched::Siblings(siblings) => {
                let versions = siblings.siblings.into_iter();
                (siblings.context, versions.map(|sibling| self.sibling(key, sibling)).collect())
            }
        }
    }

    /// Converts a sibling, and checks that its dot (the entity tag) always identifies the same write.
    fn sibling(&mut self, key: usize, sibling: Sibling) -> Version {
        let dot = sibling.etag.as_deref().and_then(parse_dot);
        let author = if sibling.deleted {
            Origin::Untraced
        } else {
            self.find_author(key, &value(sibling.value, sibling.content_type, sibling.meta))
        };
        let Some(dot) = dot else {
            return version(Origin::Invalid(format!("the tag {:?} is no dot", sibling.etag)));
        };
        let write = match author {
            Origin::Write(index) => Some(index),
            Origin::Untraced | Origin::Invalid(_) => None,
        };
        let first_write = *self.history.keys[key].dots.entry(dot).or_insert(write);
        let author = match author {
            Origin::Invalid(error) => Origin::Invalid(error),
            _ if first_write != write => Origin::Invalid(format!("{dot:?} stands for two writes")),
            author => author,
        };
        Version { dot, ..version(author) }
    }

    fn find_author(&self, key: usize, value: &Value) -> Origin {
        let call = match verify_payload(value) {
            Ok(call) => call,
            Err(error) => return Origin::Invalid(error),
        };
        match self.history.write_of(call) {
            Some((written_key, index)) if written_key == key => Origin::Write(index),
            Some((written_key, _)) => {
                let written_key = &self.history.keys[written_key].name;
                Origin::Invalid(format!("#{} was written to {written_key}", call.0))
            }
            None => Origin::Invalid(format!("#{} is no write", call.0)),
        }
    }
}

/// The phase of the round in which a get is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// While faults are being injected.
    Chaos,
    /// After healing, when all replicas are read.
    Final,
}

fn version(origin: Origin) -> Version {
    let dot = Dot { actor: ActorId::new(0), counter: 0 };
    Version { dot, stamp: Stamp::default(), origin }
}

fn value(
    bytes: bytes::Bytes,
    content_type: Option<String>,
    meta: impl IntoIterator<Item = (String, String)>,
) -> Value {
    let user = meta.into_iter().map(|(name, text)| (name.into(), text.into())).collect();
    let content_type = content_type.unwrap_or_default().into();
    Value { bytes, metadata: Metadata { content_type, user, expires_at: None } }
}

/// Parses an entity tag of the form `"ACTOR-COUNTER"`, both in hex.
fn parse_dot(tag: &str) -> Option<Dot> {
    let (actor, counter) = tag.strip_prefix('"')?.strip_suffix('"')?.split_once('-')?;
    let hex = |text| u64::from_str_radix(text, 16).ok();
    Some(Dot { actor: ActorId::new(hex(actor)?), counter: hex(counter)? })
}
