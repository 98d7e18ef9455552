//! Drops buckets (rule 27), and makes empty Redis databases strong (rule 28).
//!
//! ```text
//! drop:        learn what a majority knows of the bucket -> push its next generation
//! conversion:  announce it, which closes the database -> all members find it empty -> save the result -> push it
//! ```
//!
//! A conversion is part of its leader's own fact. So it ends if the leader restarts or is removed.

use std::collections::{BTreeMap, BTreeSet};

use super::Membership;
use super::spread::{Enough, Waiting};
use super::versions::LIFECYCLES;
use crate::identity::NodeId;
use crate::lifecycle::{Conversion, ConversionFact, Databases};
use crate::membership::admin::{AdminDone, AdminError, AdminId};
use crate::membership::facts::Facts;
use crate::object::BucketName;
use crate::ring::RingVersion;
use crate::time::{Deadline, Instant};

#[derive(Debug, Default)]
pub(super) struct Conversions {
    led: Option<Led>,
    /// For each conversion, whether each shard that has reported has found the database empty.
    verdicts: BTreeMap<u64, BTreeMap<u8, bool>>,
}

/// The conversion that this node leads.
#[derive(Clone, Copy, Debug)]
struct Led {
    conversion: Conversion,
    requester: AdminId,
    /// The ring whose members must confirm it.
    ring: RingVersion,
    /// None once it has succeeded, and only waits for the disk.
    deadline: Option<Instant>,
}

impl Conversions {
    pub(super) fn due(&self) -> Option<Instant> {
        self.led?.deadline
    }

    pub(super) fn fact(&self, shards: u8) -> ConversionFact {
        let verdict = |(id, found): (&u64, &BTreeMap<u8, bool>)| {
            let is_empty = found.values().all(|is_empty| *is_empty);
            (!is_empty || found.len() == usize::from(shards)).then_some((*id, is_empty))
        };
        ConversionFact {
            led: self.led.map(|led| led.conversion),
            verdicts: self.verdicts.iter().filter_map(verdict).collect(),
        }
    }
}

impl Membership {
    fn do_all_know_lifecycles(&self) -> Result<(), AdminError> {
        // Since the first drop, no older release could join.
        if self.facts.facts().generations.is_empty()
            || self.peers.all().any(|node| self.lacks(node, LIFECYCLES))
        {
            self.do_all_support(LIFECYCLES, |names| AdminError::WithoutLifecycles { names })?;
        }
        Ok(())
    }

    /// Asks the members about their buckets first: one of them may know of a drop that this node has missed.
    pub(super) fn begin_drop(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        self.can_reach_majority(self.member_ring()?)?;
        self.do_all_know_lifecycles()?;
        self.list_buckets(requester, deadline, Some(bucket))
    }

    /// Drops a bucket, once these members know the same buckets as this node.
    pub(super) fn drop_bucket(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        alike: &BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        let is_majority = self.ring_as_member().is_some_and(|ring| {
            ring.members.keys().filter(|node| alike.contains(node)).count() >= ring.majority()
        });
        if !is_majority {
            return self
                .reply(requester, Err(AdminError::NoMajority { names: self.missing(alike) }));
        }
        if !self.facts.facts().buckets.contains_key(&bucket) {
            return self.reply(requester, Err(AdminError::UnknownBucket(bucket)));
        }
        let (done, enough) = (AdminDone::BucketDropped, Enough::MajorityAndAllLive);
        self.push(
            self.next_generation(bucket),
            Waiting { requester, done, enough, deadline: deadline.at() },
        );
    }

    fn next_generation(&self, bucket: BucketName) -> Facts {
        let generation = self.facts.facts().generation(&bucket).next();
        Facts { generations: [(bucket, generation)].into(), ..Facts::default() }
    }

    /// Returns the answer; none if there will be one later.
    pub(super) fn begin_conversion(
        &mut self,
        requester: AdminId,
        database: u8,
        deadline: Deadline,
    ) -> Result<Option<AdminDone>, AdminError> {
        let ring = self.member_ring()?;
        if database >= Databases::COUNT {
            let why = format!(
                "database {database} can't be made strong: name one from 0 to 15. 16 to 31 are always strong"
            );
            return Err(AdminError::InvalidBucket(why));
        }
        if ring.strong_databases || self.disk.facts.lifecycles.strong_databases.contains(database) {
            return Ok(Some(AdminDone::MadeStrong));
        }
        let down = self.silent_members();
        if !down.is_empty() {
            return Err(AdminError::Unconfirmed { database, names: down });
        }
        self.do_all_know_lifecycles()?;
        if self.is_change_under_way() {
            return Err(self.under_way());
        }
        if self.conversions.led.is_some() {
            return Err(AdminError::Busy);
        }
        let (ring, conversion) = (ring.version, Conversion { database, id: self.random.bits() });
        self.conversions.led =
            Some(Led { conversion, requester, ring, deadline: Some(deadline.at()) });
        self.own.has_new_report = true;
        Ok(None)
    }

    fn silent_members(&self) -> Vec<String> {
        let members =
            self.ring_as_member().into_iter().flat_map(|ring| ring.members.keys().copied());
        self.names_of(members.filter(|&node| self.is_silent(node)))
    }

    pub(super) fn shard_inspected(&mut self, shard: u8, conversion: u64, is_empty: bool) {
        let earlier =
            self.conversions.verdicts.entry(conversion).or_default().insert(shard, is_empty);
        self.own.has_new_report |= earlier.is_none();
    }

    /// Forgets the verdicts on conversions that have ended, and ends the one that this node leads once it is decided.
    pub(super) fn continue_conversion(&mut self) {
        let open = &self.disk.facts.lifecycles.conversions;
        let ended =
            self.conversions.verdicts.extract_if(.., |id, _| !open.iter().any(|it| it.id == *id));
        self.own.has_new_report |= ended.count() > 0;
        let Some(led @ Led { conversion: Conversion { database, .. }, requester, .. }) =
            self.conversions.led
        else {
            return;
        };
        if self.disk.facts.lifecycles.strong_databases.contains(database) {
            (self.conversions.led, self.own.has_new_report) = (None, true);
            // Dropping the old bucket frees its tombstones and ends its change feeds.
            let facts = self.next_generation(BucketName::of_redis_database(database));
            let deadline = Deadline::after(self.now.instant, Deadline::MAX_TIMEOUT);
            return self.push_done(requester, facts, AdminDone::MadeStrong, deadline);
        }
        let Some(deadline) = led.deadline else { return };
        match self.count_verdicts(led) {
            Ok(()) => {
                self.conversions.led = Some(Led { deadline: None, ..led });
                self.learn(&Facts {
                    strong_databases: Databases::of(database),
                    ..Facts::default()
                });
            }
            Err(AdminError::Unconfirmed { .. })
                if self.now.instant < deadline && self.silent_members().is_empty() => {}
            Err(error) => {
                (self.conversions.led, self.own.has_new_report) = (None, true);
                self.reply(requester, Err(error));
            }
        }
    }

    /// Succeeds if every member has found the database empty. One that knows a later ring may have handed keys over.
    fn count_verdicts(&self, led: Led) -> Result<(), AdminError> {
        let (ring, Conversion { database, id }) = (self.member_ring()?, led.conversion);
        let members_with = |wanted: Option<bool>| {
            self.names_of(ring.members.keys().copied().filter(|node| {
                let fact = self
                    .facts
                    .facts()
                    .nodes
                    .get(node)
                    .filter(|fact| fact.ring == led.ring && ring.version == led.ring);
                fact.and_then(|fact| fact.conversion.verdicts.get(&id).copied()) == wanted
            }))
        };
        match (members_with(Some(false)), members_with(None)) {
            (names, _) if !names.is_empty() => Err(AdminError::NotEmpty { database, names }),
            (_, names) if !names.is_empty() => Err(AdminError::Unconfirmed { database, names }),
            _ => Ok(()),
        }
    }
}
