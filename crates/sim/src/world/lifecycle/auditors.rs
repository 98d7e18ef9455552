//! Checks that an unchanging key is listed if and only if a strict get finds it (rule 26).
//!
//! Each auditor has its own keys, covering every type, and never writes while it compares. It abandons a key
//! after a failed write, since the write may still take effect. Expiry times are compared too, but nothing
//! expires during a run, so clocks don't matter.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::feature::Feature;
use stator_core::object::{Amount, BucketName, Metadata, ObjectKey, ObjectState, Value};
use stator_core::protocol::keys::KeyBounds;
use stator_core::quorum::QuorumSettings;
use stator_core::time::WallTime;
use stator_core::types::{Document, Update};
use stator_db::{Db, Error, Expiry, Mutation, Preconditions};

use super::bucket;
use super::clients::{list_entries, object_key};
use crate::clock::true_time;
use crate::rng::{Chance, Rng};
use crate::world::World;

const BUCKETS: [&str; 3] = ["catalog", "catalog", "strong.catalog"];
const KEYS: usize = 8;
const MEMBERS: u64 = 3;
const LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);

#[derive(Clone, Debug)]
struct Auditor {
    rng: Rng,
    bucket: BucketName,
    prefix: String,
    /// For each slot, how many times its key was abandoned and replaced by a new one.
    renames: [u32; KEYS],
}

#[derive(Clone, Debug)]
enum Step {
    Write(usize, Mutation),
    /// Compares a listing with gets. The listing is in key order if there is a prefix.
    Compare {
        prefix: Option<String>,
        limit: u32,
    },
}

impl Auditor {
    fn key(&self, slot: usize) -> ObjectKey {
        object_key(self.bucket.clone(), &format!("{}{slot}.{}", self.prefix, self.renames[slot]))
    }

    fn next_step(&mut self, now: WallTime) -> Step {
        let rng = &mut self.rng;
        if rng.roll(Chance::percent(20)) {
            let prefix = rng.roll(Chance::percent(50)).then(|| self.prefix.clone());
            return Step::Compare { prefix, limit: *rng.pick(&[2, 100]) };
        }
        let (slot, expiry) = (rng.index(KEYS), now.after(LIFETIME));
        let member = Bytes::from(rng.below(MEMBERS).to_string());
        let register = Update::Set(Document::Register("1".into()));
        let field = rng.roll(Chance::percent(40)).then(|| register.clone());
        let update = |update| Mutation::Update(update, Expiry::Never);
        let mutation = match (rng.below(8), slot) {
            (0, _) => Mutation::Delete,
            (1 | 2, _) => Mutation::Renew(Some(expiry)),
            (_, 0 | 1) => Mutation::Put(
                Value { bytes: "v".into(), metadata: Metadata::default() },
                Expiry::At(expiry),
            ),
            (_, 2) => Mutation::Add(Amount::parse(b"1").expect("a number"), Expiry::Never),
            (_, 3) => update(Update::Set(
                rng.pick(&[Document::Flag(true), Document::Min(1), Document::Max(1)]).clone(),
            )),
            (_, 4) => update(register),
            (_, 5) => update(Update::Members([(member, field.is_some())].into())),
            (_, 6) => update(Update::Fields([(member, field)].into())),
            _ => update(Update::Scores([(member, field)].into())),
        };
        Step::Write(slot, mutation)
    }

    fn random_bounds(&self) -> KeyBounds {
        let mut rng = self.rng.clone();
        let mut bound = |slots: std::ops::Range<usize>| {
            let key = self.key(slots.start + rng.index(slots.len()));
            rng.roll(Chance::percent(40)).then(|| key.key().as_bytes().clone())
        };
        let (start, end) = (bound(0..KEYS / 2).unwrap_or_default(), bound(KEYS / 2..KEYS));
        KeyBounds { start, end, is_descending: rng.roll(Chance::percent(50)) }
    }

    /// Runs a step, and describes the mismatch if a comparison finds one.
    async fn execute(self, db: Db<'_>, step: Step) -> Result<Option<String>, Error> {
        let is_strong = self.bucket.is_strong();
        let db = db.with_quorum(if is_strong {
            QuorumSettings::default()
        } else {
            crate::layout::overlapping_quorums()
        });
        match step {
            Step::Write(slot, mutation) => {
                db.write(self.key(slot), mutation, Preconditions::default()).await.map(|_| None)
            }
            Step::Compare { prefix, limit } => self.compare(&db, prefix, limit).await,
        }
    }

    async fn compare(
        &self,
        db: &Db<'_>,
        prefix: Option<String>,
        limit: u32,
    ) -> Result<Option<String>, Error> {
        let is_by_key = prefix.is_some();
        let order = if is_by_key { "key" } else { "token" };
        let has_bounds = is_by_key && db.node().view().all_support(Feature::KeyRanges);
        let bounds = if has_bounds { self.random_bounds() } else { KeyBounds::default() };
        let entries = list_entries(db, self.bucket.clone(), prefix, bounds.clone(), limit).await?;
        let names = || entries.iter().map(|entry| entry.key.key().as_bytes());
        if is_by_key && !names().is_sorted_by(|a, b| bounds.precedes(a, b)) {
            return Ok(Some(format!("listed {:?} for {bounds:?}", names().collect::<Vec<_>>())));
        }
        let listing: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.key, entry.outline)).collect();
        let describe = |state: Option<&ObjectState>| match state {
            Some(state) if state.count_visible(db.now()).values > 0 => {
                format!("present until {:?}", state.last_expiry().map(WallTime::as_millis))
            }
            _ => "absent".to_owned(),
        };
        for key in (0..KEYS).map(|slot| self.key(slot)) {
            let state = db.get(&key).await?.state;
            let from_get = describe(Some(&state).filter(|_| bounds.contains(key.key().as_bytes())));
            let from_listing = describe(listing.get(&key));
            if from_listing != from_get {
                return Ok(Some(format!(
                    "listed {key} in {order} order within {bounds:?} as {from_listing}, but a get finds it {from_get}"
                )));
            }
        }
        Ok(None)
    }
}

impl World {
    pub(super) fn start_auditors(&mut self, rng: &Rng) {
        for (number, name) in BUCKETS.into_iter().enumerate() {
            let prefix = format!("{number}/");
            self.audit_later(Auditor {
                rng: rng.child(&prefix),
                bucket: bucket(name),
                prefix,
                renames: [0; KEYS],
            });
        }
    }

    fn audit_later(&mut self, mut auditor: Auditor) {
        let delay = auditor.rng.exponential(Duration::from_millis(150));
        self.schedule_unless_healing(delay, |world| world.audit(auditor));
    }

    fn audit(&mut self, mut auditor: Auditor) {
        let node = self.local_node_for_task(0, auditor.rng.index(self.nodes.len()));
        let step = auditor.next_step(true_time(self.now));
        let written_slot = if let Step::Write(slot, _) = step { Some(slot) } else { None };
        self.check_version_floors(node);
        if written_slot.is_none() {
            self.check_counts(node);
        }
        let client = auditor.clone();
        self.spawn(
            node,
            |node| async move { client.execute(node.db(), step).await },
            move |world, result| {
                match (result, written_slot) {
                    (Some(Ok(Some(difference))), _) => world.report_violation(node, &difference),
                    (Some(Ok(None)), None) => world.stats.listings += 1,
                    (Some(Ok(None) | Err(Error::NotFound | Error::NotRenewable)), _)
                    | (_, None) => {}
                    (_, Some(slot)) => auditor.renames[slot] += 1,
                }
                world.audit_later(auditor);
            },
        );
    }
}
