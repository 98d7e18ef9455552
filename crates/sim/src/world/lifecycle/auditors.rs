//! Checks that a key that doesn't change is listed exactly when a strict get finds it (rule 26).
//!
//! Each auditor has keys of its own, of every type, and either writes or compares. It abandons a key after a failed write, which
//! may still arrive. Nothing expires during a run, so clocks don't matter; the expiries themselves are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{Amount, BucketName, Metadata, ObjectKey, ObjectState, Value};
use stator_core::quorum::QuorumOptions;
use stator_core::time::WallTime;
use stator_core::types::{Document, Update};
use stator_db::{Db, Error, Expiry, Mutation, Preconditions};

use super::bucket;
use super::clients::{entries, name};
use crate::clock::true_time;
use crate::draw::{Chance, Draw};
use crate::world::World;

const BUCKETS: [&str; 3] = ["catalog", "catalog", "strong.catalog"];
const KEYS: usize = 8;
const MEMBERS: u64 = 3;
const LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);

#[derive(Clone, Debug)]
struct Auditor {
    draw: Draw,
    bucket: BucketName,
    prefix: String,
    /// How often each key was abandoned for a new name.
    renames: [u32; KEYS],
}

#[derive(Clone, Debug)]
enum Step {
    Write(usize, Mutation),
    /// In key order if there is a prefix.
    Compare {
        prefix: Option<String>,
        limit: u32,
    },
}

impl Auditor {
    fn key(&self, slot: usize) -> ObjectKey {
        name(self.bucket.clone(), &format!("{}{slot}.{}", self.prefix, self.renames[slot]))
    }

    fn next_step(&mut self, now: WallTime) -> Step {
        let draw = &mut self.draw;
        if draw.happens(Chance::percent(20)) {
            let prefix = draw.happens(Chance::percent(50)).then(|| self.prefix.clone());
            return Step::Compare { prefix, limit: *draw.pick(&[2, 100]) };
        }
        let (slot, expiry) = (draw.index(KEYS), now.after(LIFETIME));
        let member = Bytes::from(draw.below(MEMBERS).to_string());
        let register = Update::Set(Document::Register("1".into()));
        let field = draw.happens(Chance::percent(40)).then(|| register.clone());
        let update = |update| Mutation::Update(update, Expiry::Never);
        let mutation = match (draw.below(8), slot) {
            (0, _) => Mutation::Delete,
            (1 | 2, _) => Mutation::Renew(Some(expiry)),
            (_, 0 | 1) => Mutation::Put(
                Value { bytes: "v".into(), metadata: Metadata::default() },
                Expiry::At(expiry),
            ),
            (_, 2) => Mutation::Add(Amount::parse(b"1").expect("a number"), Expiry::Never),
            (_, 3) => update(Update::Set(
                draw.pick(&[Document::Flag(true), Document::Min(1), Document::Max(1)]).clone(),
            )),
            (_, 4) => update(register),
            (_, 5) => update(Update::Members([(member, field.is_some())].into())),
            (_, 6) => update(Update::Fields([(member, field)].into())),
            _ => update(Update::Scores([(member, field)].into())),
        };
        Step::Write(slot, mutation)
    }

    /// Returns the difference that a comparison has found.
    async fn execute(self, db: Db<'_>, step: Step) -> Result<Option<String>, Error> {
        let is_strong = self.bucket.is_strong();
        let db = db.with_quorum(if is_strong {
            QuorumOptions::default()
        } else {
            crate::layout::overlapping()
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
        let order = if prefix.is_some() { "key" } else { "token" };
        let entries = entries(db, self.bucket.clone(), prefix, limit).await?;
        let listing: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.key, entry.outline)).collect();
        let describe = |state: Option<&ObjectState>| match state {
            Some(state) if state.count_visible(db.now()).values > 0 => {
                format!("present until {:?}", state.last_expiry().map(WallTime::as_millis))
            }
            _ => "absent".to_owned(),
        };
        for key in (0..KEYS).map(|slot| self.key(slot)) {
            let found = describe(Some(&db.get(&key).await?.state));
            let listed = describe(listing.get(&key));
            if listed != found {
                return Ok(Some(format!(
                    "listed {key} in {order} order as {listed}, but a get finds it {found}"
                )));
            }
        }
        Ok(None)
    }
}

impl World {
    pub(super) fn begin_auditors(&mut self, draw: &Draw) {
        for (number, name) in BUCKETS.into_iter().enumerate() {
            let prefix = format!("{number}/");
            self.audit_later(Auditor {
                draw: draw.child(&prefix),
                bucket: bucket(name),
                prefix,
                renames: [0; KEYS],
            });
        }
    }

    fn audit_later(&mut self, mut auditor: Auditor) {
        let pause = auditor.draw.wait(Duration::from_millis(150));
        self.unless_healed_after(pause, |world| world.audit(auditor));
    }

    fn audit(&mut self, mut auditor: Auditor) {
        let node = self.node_for_task(auditor.draw.index(self.nodes.len()));
        let step = auditor.next_step(true_time(self.now));
        let written = if let Step::Write(slot, _) = step { Some(slot) } else { None };
        self.judge_version_floors(node);
        if written.is_none() {
            self.judge_counts(node);
        }
        let client = auditor.clone();
        self.spawn(
            node,
            |node| async move { client.execute(node.db(), step).await },
            move |world, result| {
                match (result, written) {
                    (Some(Ok(Some(difference))), _) => world.amiss(node, &difference),
                    (Some(Ok(None)), None) => world.deeds.listings += 1,
                    (Some(Ok(None) | Err(Error::NotFound | Error::NotRenewable)), _)
                    | (_, None) => {}
                    (_, Some(slot)) => auditor.renames[slot] += 1,
                }
                world.audit_later(auditor);
            },
        );
    }
}
