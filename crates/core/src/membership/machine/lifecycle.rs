//! Drops buckets (rule 27), and makes empty Redis databases strong (rule 28).
//!
//! ```text
//! drop:        learn what a majority knows of the bucket -> push its next generation
//! conversion:  announce it, which closes the database -> all members find it empty -> save the result -> push it
//! ```
//!
//! A conversion is part of its leader's own fact, so it is aborted if the leader restarts or is removed.

use std::collections::{BTreeMap, BTreeSet};

use super::Membership;
use super::spread::{PushQuorum, PushWaiter};
use crate::feature::Feature;
use crate::identity::NodeId;
use crate::lifecycle::{Conversion, ConversionFact, Databases};
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::facts::Facts;
use crate::object::BucketName;
use crate::ring::RingVersion;
use crate::time::{Deadline, Instant};

#[derive(Debug, Default)]
pub(super) struct Conversions {
    leading: Option<ActiveConversion>,
    /// Whether the database was found empty, by conversion id and reporting shard.
    verdicts: BTreeMap<u64, BTreeMap<u8, bool>>,
}

/// The conversion that this node leads.
#[derive(Clone, Copy, Debug)]
struct ActiveConversion {
    conversion: Conversion,
    requester: AdminId,
    /// The ring whose members must confirm that the database is empty.
    ring: RingVersion,
    /// `None` once the conversion has succeeded and is only waiting to be saved.
    deadline: Option<Instant>,
}

impl Conversions {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.leading?.deadline
    }

    pub(super) fn fact(&self, shards: u8) -> ConversionFact {
        let verdict = |(id, by_shard): (&u64, &BTreeMap<u8, bool>)| {
            let is_empty = by_shard.values().all(|is_empty| *is_empty);
            (!is_empty || by_shard.len() == usize::from(shards)).then_some((*id, is_empty))
        };
        ConversionFact {
            leading: self.leading.map(|active| active.conversion),
            verdicts: self.verdicts.iter().filter_map(verdict).collect(),
        }
    }
}

impl Membership {
    fn require_lifecycle_support(&self) -> Result<(), AdminError> {
        // Older releases can't join after the first drop, so from then on only check if a peer is known to be
        // too old.
        if self.facts.facts().generations.is_empty()
            || self.peers.all().any(|node| !self.supports(node, Feature::Lifecycles))
        {
            self.require_feature(Feature::Lifecycles, |names| AdminError::LifecyclesUnsupported {
                names,
            })?;
        }
        Ok(())
    }

    /// Starts a drop by syncing buckets with the members, since one of them may know of a drop that this node
    /// has missed.
    pub(super) fn start_drop(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        self.require_majority(self.member_ring()?)?;
        self.require_lifecycle_support()?;
        self.list_buckets(requester, deadline, Some(bucket))
    }

    /// Drops a bucket. `in_sync` are the members that have the same buckets as this node.
    pub(super) fn drop_bucket(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        in_sync: &BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        let is_majority = self.ring_as_member().is_some_and(|ring| {
            ring.members.keys().filter(|node| in_sync.contains(node)).count() >= ring.majority()
        });
        if !is_majority {
            return self.reply(
                requester,
                Err(AdminError::NoMajority { names: self.missing_members(in_sync) }),
            );
        }
        if !self.facts.facts().buckets.contains_key(&bucket) {
            return self.reply(requester, Err(AdminError::UnknownBucket(bucket)));
        }
        let (response, quorum) = (AdminResponse::BucketDropped, PushQuorum::MajorityAndAllLive);
        self.push(
            self.next_generation(bucket),
            PushWaiter { requester, response, quorum, deadline: deadline.at() },
        );
    }

    fn next_generation(&self, bucket: BucketName) -> Facts {
        let generation = self.facts.facts().generation(&bucket).next();
        Facts { generations: [(bucket, generation)].into(), ..Facts::default() }
    }

    /// Starts making a Redis database strong. Returns the response, or `None` if it will be sent later.
    pub(super) fn start_conversion(
        &mut self,
        requester: AdminId,
        database: u8,
        deadline: Deadline,
    ) -> Result<Option<AdminResponse>, AdminError> {
        let ring = self.member_ring()?;
        if database >= Databases::COUNT {
            let message = format!(
                "database {database} can't be made strong: name one from 0 to 15. 16 to 31 are always strong"
            );
            return Err(AdminError::InvalidBucket(message));
        }
        if ring.strong_databases || self.disk.facts.lifecycles.strong_databases.contains(database) {
            return Ok(Some(AdminResponse::MadeStrong));
        }
        let down = self.down_members();
        if !down.is_empty() {
            return Err(AdminError::Unconfirmed { database, names: down });
        }
        self.require_lifecycle_support()?;
        if self.is_change_in_progress() {
            return Err(self.in_progress_error());
        }
        if self.conversions.leading.is_some() {
            return Err(AdminError::Busy);
        }
        let (ring, conversion) = (ring.version, Conversion { database, id: self.random.bits() });
        self.conversions.leading =
            Some(ActiveConversion { conversion, requester, ring, deadline: Some(deadline.at()) });
        self.own_fact.has_new_report = true;
        Ok(None)
    }

    fn down_members(&self) -> Vec<String> {
        let members =
            self.ring_as_member().into_iter().flat_map(|ring| ring.members.keys().copied());
        self.names_of(members.filter(|&node| self.is_down(node)))
    }

    pub(super) fn on_shard_inspected(&mut self, shard: u8, conversion: u64, is_empty: bool) {
        let previous =
            self.conversions.verdicts.entry(conversion).or_default().insert(shard, is_empty);
        self.own_fact.has_new_report |= previous.is_none();
    }

    /// Drops the verdicts of finished conversions, and completes this node's own conversion once it is
    /// decided.
    pub(super) fn continue_conversion(&mut self) {
        let ongoing = &self.disk.facts.lifecycles.conversions;
        let ended = self
            .conversions
            .verdicts
            .extract_if(.., |id, _| !ongoing.iter().any(|conversion| conversion.id == *id));
        self.own_fact.has_new_report |= ended.count() > 0;
        let Some(
            active @ ActiveConversion { conversion: Conversion { database, .. }, requester, .. },
        ) = self.conversions.leading
        else {
            return;
        };
        if self.disk.facts.lifecycles.strong_databases.contains(database) {
            (self.conversions.leading, self.own_fact.has_new_report) = (None, true);
            // Dropping the old bucket frees its tombstones and ends its change feeds.
            let facts = self.next_generation(BucketName::for_redis_database(database));
            let deadline = Deadline::after(self.now.instant, Deadline::MAX_TIMEOUT);
            return self.push_best_effort(requester, facts, AdminResponse::MadeStrong, deadline);
        }
        let Some(deadline) = active.deadline else { return };
        match self.count_verdicts(active) {
            Ok(()) => {
                self.conversions.leading = Some(ActiveConversion { deadline: None, ..active });
                self.merge_facts(&Facts {
                    strong_databases: Databases::single(database),
                    ..Facts::default()
                });
            }
            Err(AdminError::Unconfirmed { .. })
                if self.now.instant < deadline && self.down_members().is_empty() => {}
            Err(error) => {
                (self.conversions.leading, self.own_fact.has_new_report) = (None, true);
                self.reply(requester, Err(error));
            }
        }
    }

    /// Succeeds if every member has found the database empty. A verdict from a later ring doesn't count,
    /// because that member may have handed keys over.
    fn count_verdicts(&self, active: ActiveConversion) -> Result<(), AdminError> {
        let (ring, Conversion { database, id }) = (self.member_ring()?, active.conversion);
        let members_with = |verdict: Option<bool>| {
            self.names_of(ring.members.keys().copied().filter(|node| {
                let fact = self
                    .facts
                    .facts()
                    .nodes
                    .get(node)
                    .filter(|fact| fact.ring == active.ring && ring.version == active.ring);
                fact.and_then(|fact| fact.conversion.verdicts.get(&id).copied()) == verdict
            }))
        };
        match (members_with(Some(false)), members_with(None)) {
            (names, _) if !names.is_empty() => Err(AdminError::NotEmpty { database, names }),
            (_, names) if !names.is_empty() => Err(AdminError::Unconfirmed { database, names }),
            _ => Ok(()),
        }
    }
}
