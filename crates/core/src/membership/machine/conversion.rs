//! Makes empty Redis databases strong (rule 28).
//!
//! ```text
//! announced for ring v --> each member closes the database, and reports whether it is empty
//!                      --> a majority chooses ring v + 1 --> it names the database: strong, old bucket dropped
//!                                                        --> it doesn't: aborted, the database reopens
//! ```
//!
//! The node that got the request proposes the ring. If it fails to, every member does. A timeout only starts a
//! proposal: the register (rule 15) decides, and does so once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::shared::Shared;
use super::{commit, moving, versions};
use crate::identity::NodeId;
use crate::lifecycle::{Conversion, ConversionFact, Converting, Databases};
use crate::membership::admin::{AdminError, AdminId, AdminRequest, AdminResponse};
use crate::membership::facts::Facts;
use crate::object::{BucketName, Generation};
use crate::ring::RingVersion;
use crate::time::{Deadline, Instant};

/// The part of a request's timeout that is kept for the vote.
const VOTE_TIME: Duration = Duration::from_secs(1);
/// How long other members leave the proposal to the node that got the request.
const TAKEOVER_DELAY: Duration = Deadline::MAX_TIMEOUT;

#[derive(Debug, Default)]
pub(super) struct Conversions {
    request: Option<ConversionRequest>,
    /// The ring with undecided conversions, and when this node stops waiting for their verdicts.
    undecided: Option<(RingVersion, Instant)>,
    /// Whether the database was found empty, by conversion id and reporting shard.
    verdicts: BTreeMap<u64, BTreeMap<u8, bool>>,
}

/// An operator's request that waits for the decision.
#[derive(Debug)]
struct ConversionRequest {
    id: AdminId,
    database: u8,
    ring: RingVersion,
    deadline: Deadline,
    /// The response if the conversion is aborted.
    error: AdminError,
}

impl Conversions {
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let proposal = self.undecided.map(|(_, due)| due).filter(|due| *due > now);
        self.request.iter().map(|request| request.deadline.at()).chain(proposal).min()
    }

    pub(super) fn fact(&self, shards: u8) -> ConversionFact {
        let verdict = |(id, by_shard): (&u64, &BTreeMap<u8, bool>)| {
            let is_empty = by_shard.values().all(|is_empty| *is_empty);
            (!is_empty || by_shard.len() == usize::from(shards)).then_some((*id, is_empty))
        };
        ConversionFact {
            leading: None,
            verdicts: self.verdicts.iter().filter_map(verdict).collect(),
        }
    }
}

impl Membership {
    /// Starts making a Redis database strong. Returns the response, or `None` if it will be sent later.
    pub(super) fn start_conversion(
        &mut self,
        id: AdminId,
        database: u8,
        deadline: Deadline,
    ) -> Result<Option<AdminResponse>, AdminError> {
        let ring = self.shared.member_ring()?;
        if database >= Databases::COUNT {
            let message = format!(
                "database {database} can't be made strong: name one from 0 to 15. 16 to 31 are always strong"
            );
            return Err(AdminError::InvalidBucket(message));
        }
        if ring.strong_databases
            || self.shared.disk.facts.lifecycles.strong_databases.contains(database)
        {
            return Ok(Some(AdminResponse::MadeStrong));
        }
        let down = down_members(&self.shared);
        if !down.is_empty() {
            return Err(AdminError::Unconfirmed { database, names: down });
        }
        let names = self
            .shared
            .names_of(versions::with_first_format(ring.members.keys().copied(), &self.shared));
        if !names.is_empty() {
            return Err(AdminError::OldFormat { names });
        }
        if moving::is_change_in_progress(&self.shared) {
            return Err(commit::in_progress_error(&self.shared));
        }
        if self.conversions.request.is_some() {
            return Err(AdminError::Busy);
        }

        let (ring, timeout) = (ring.version, deadline.remaining(self.shared.now.instant));
        let verdict_timeout = timeout.saturating_sub(VOTE_TIME).max(timeout / 2);
        self.conversions.undecided = Some((ring, self.shared.now.instant.after(verdict_timeout)));
        let error = AdminError::Unconfirmed { database, names: vec!["some members".to_owned()] };
        self.conversions.request = Some(ConversionRequest { id, database, ring, deadline, error });
        let converting = Converting { ring, databases: Databases::single(database) };
        let facts = Facts { converting, ..self.shared.ring_facts() };
        self.shared.merge_facts(&facts);
        for peer in self.shared.ring_peers() {
            self.shared.send_facts(peer, facts.clone(), None);
        }
        Ok(None)
    }

    pub(super) fn on_shard_inspected(&mut self, shard: u8, conversion: u64, is_empty: bool) {
        let previous =
            self.conversions.verdicts.entry(conversion).or_default().insert(shard, is_empty);
        self.own_fact.has_new_report |= previous.is_none();
    }

    /// Drops the verdicts of decided conversions, responds to the operator, or proposes a decision.
    pub(super) fn continue_conversions(&mut self) {
        let ongoing = &self.shared.disk.facts.lifecycles.conversions;
        let ended = self
            .conversions
            .verdicts
            .extract_if(.., |id, _| !ongoing.iter().any(|conversion| conversion.id == *id));
        self.own_fact.has_new_report |= ended.count() > 0;
        drop_converted_buckets(&mut self.shared);
        self.finish_conversion_request();
        if self.shared.facts.facts().converting == Converting::default() {
            self.conversions.undecided = None;
        } else if !self.shared.stopped {
            self.propose_decision();
        }
    }

    fn propose_decision(&mut self) {
        let (converting, now) = (self.shared.facts.facts().converting, self.shared.now.instant);
        self.conversions.undecided.take_if(|(ring, _)| *ring != converting.ring);
        let (_, due) =
            *self.conversions.undecided.get_or_insert((converting.ring, now.after(TAKEOVER_DELAY)));
        let is_leader = self
            .conversions
            .request
            .as_ref()
            .is_some_and(|request| request.ring == converting.ring);
        if !is_leader && now < due
            || self.attempts.is_running()
            || moving::is_change_in_progress(&self.shared)
        {
            return;
        }
        let (mut empty, mut awaits_verdict) = (Databases::default(), false);
        for conversion in converting.conversions() {
            let Err(error) = count_verdicts(conversion, &self.shared) else {
                empty.merge(Databases::single(conversion.database));
                continue;
            };
            awaits_verdict |= matches!(error, AdminError::Unconfirmed { .. });
            if let Some(request) = &mut self.conversions.request
                && request.database == conversion.database
            {
                request.error = error;
            }
        }
        let should_wait = awaits_verdict && now < due && down_members(&self.shared).is_empty();
        if let Some(ring) = self.shared.ring_as_member().filter(|_| !should_wait) {
            self.attempts.start(Arc::new(ring.deciding(empty)), None, &mut self.shared);
        }
    }

    fn finish_conversion_request(&mut self) {
        let (saved_ring, now) = (self.shared.disk.ring_version(), self.shared.now.instant);
        let is_finished = |request: &mut ConversionRequest| {
            request.ring < saved_ring || request.deadline.is_expired(now)
        };
        let Some(ConversionRequest { id, database, ring, deadline, error }) =
            self.conversions.request.take_if(is_finished)
        else {
            return;
        };
        if self.shared.disk.facts.lifecycles.strong_databases.contains(database) {
            return self.pushes.push_best_effort(
                id,
                self.shared.ring_facts(),
                AdminResponse::MadeStrong,
                deadline,
                &mut self.shared,
            );
        }
        // With time left, another node's ring has aborted this conversion, for example to decide its own.
        if matches!(error, AdminError::Unconfirmed { .. }) && deadline.remaining(now) > VOTE_TIME {
            return self.on_admin_request(id, AdminRequest::MakeStrong(database), deadline);
        }
        self.shared.reply(
            id,
            Err(if ring < saved_ring { error } else { AdminError::Undecided { database } }),
        );
    }
}

fn down_members(cx: &Shared) -> Vec<String> {
    let dead = cx.facts.facts().dead();
    let members = cx.ring_as_member().into_iter().flat_map(|ring| ring.members.keys().copied());
    cx.names_of(members.filter(|node| cx.is_down(*node) || dead.contains(node)))
}

/// Succeeds if every member has found the database empty.
fn count_verdicts(Conversion { database, id }: Conversion, cx: &Shared) -> Result<(), AdminError> {
    let (ring, nodes) = (cx.member_ring()?, &cx.facts.facts().nodes);
    let verdict_of = |node: &NodeId| nodes.get(node)?.conversion.verdicts.get(&id).copied();
    let members_with = |verdict| {
        cx.names_of(ring.members.keys().copied().filter(|node| verdict_of(node) == verdict))
    };
    match (members_with(Some(false)), members_with(None)) {
        (names, _) if !names.is_empty() => Err(AdminError::NotEmpty { database, names }),
        (_, names) if !names.is_empty() => Err(AdminError::Unconfirmed { database, names }),
        _ => Ok(()),
    }
}

/// Finishes the drop of each strong database's old bucket, whose tombstones would otherwise block moves.
fn drop_converted_buckets(cx: &mut Shared) {
    for bucket in cx.facts.facts().strong_databases.iter().map(BucketName::for_redis_database) {
        let facts = cx.facts.facts();
        if facts.buckets.contains_key(&bucket) || facts.generation(&bucket) == Generation::FIRST {
            cx.merge_facts(&cx.next_generation(bucket));
        }
    }
}
