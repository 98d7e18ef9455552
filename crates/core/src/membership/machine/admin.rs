//! Handles operator requests to stage or discard changes and to set bucket properties. See `planning` and
//! `commit` for the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Membership;
use super::shared::Shared;
use super::spread::{NextStep, PushQuorum, PushWaiter};
use super::{access, cancel, commit, planning, status, versions};
use crate::bucket::{
    BucketFact, BucketProperties, Choice, Choices, FixedProperties, LastChanges, MutableProperties,
    Property,
};
use crate::feature::DataFormat;
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId, AdminRequest, AdminResponse};
use crate::membership::facts::{Facts, StagedFact};
use crate::membership::staging;
use crate::object::{BucketName, ConflictRule, Generation};
use crate::quorum::{
    QuorumSettings, ReadQuorum, ReplicaCount, WriteQuorum, resolve_region_confirms,
};
use crate::ring::{Ring, StagedChange};
use crate::time::{Deadline, Stamp};

/// How long an operator waits for a majority to receive a staged change.
pub(super) const PUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change of properties waits for members beyond a majority, since the client's next put may go to any.
const SLOW_MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The properties that an operator wants for a bucket.
#[derive(Debug)]
pub(super) struct BucketRequest {
    pub(super) bucket: BucketName,
    pub(super) n: Option<u8>,
    pub(super) conflicts: Option<ConflictRule>,
    pub(super) mutable: MutableProperties,
    pub(super) changed: Vec<Property>,
}

/// Facts to push to the members, and the response to send once enough of them have acknowledged.
pub(super) type AdminUpdate = (Facts, AdminResponse);

impl Membership {
    /// Handles an operator's request, and responds immediately if possible.
    pub(super) fn on_admin_request(
        &mut self,
        id: AdminId,
        request: AdminRequest,
        deadline: Deadline,
    ) {
        match self.execute(id, request, deadline) {
            Ok(None) => {}
            Ok(Some(response)) => self.shared.reply(id, Ok(response)),
            Err(error) => self.shared.reply(id, Err(error)),
        }
    }

    /// Returns the response, or `None` if it will be sent later.
    fn execute(
        &mut self,
        id: AdminId,
        request: AdminRequest,
        deadline: Deadline,
    ) -> Result<Option<AdminResponse>, AdminError> {
        let mut quorum = PushQuorum::MajorityOrAllLive;
        let (facts, response) = match request {
            AdminRequest::Status => {
                return Ok(Some(AdminResponse::Status(status::status(&self.joiner, &self.shared))));
            }
            AdminRequest::Plan => {
                let mut plan = planning::plan(&self.shared)?;
                match self.check_joiners(&plan) {
                    // The version arrives with the next heartbeat, for which a commit waits.
                    Ok(()) | Err(AdminError::VersionUnknown { .. }) => {}
                    Err(error) => {
                        plan.warnings.insert(0, format!("this can't be committed: {error}"));
                    }
                }
                return Ok(Some(AdminResponse::Plan(plan)));
            }
            AdminRequest::Bucket(bucket) => return find_bucket(&bucket, &self.shared).map(Some),
            // After a forced recovery, the removed nodes still have a majority of their old ring.
            _ if self.joiner.is_expelled() => return Err(AdminError::NotMember),
            AdminRequest::Buckets => {
                return self
                    .pushes
                    .list_buckets(id, deadline, NextStep::List, &mut self.shared)
                    .map(|()| None);
            }
            AdminRequest::DropBucket(bucket) => {
                return self.start_drop(id, bucket, deadline).map(|()| None);
            }
            AdminRequest::MakeStrong(database) => {
                return self.start_conversion(id, database, deadline);
            }
            AdminRequest::Commit { version, give_up } => {
                return self.commit(id, version, None, &give_up, deadline).map(|()| None);
            }
            AdminRequest::CommitReviewed { version, digest, give_up } => {
                return self.commit(id, version, Some(digest), &give_up, deadline).map(|()| None);
            }
            AdminRequest::Recover => return self.recover(id, None, deadline).map(|()| None),
            AdminRequest::RecoverReviewed(nodes) => {
                return self.recover(id, Some(&nodes), deadline).map(|()| None);
            }
            AdminRequest::Stage { node, change: StagedChange::RemoveDead }
                if self.shared.facts.facts().is_leaving(node) =>
            {
                // The node is already off the ring, so the only thing left is to stop waiting for it.
                let dead = [node].into();
                commit::check_give_up(&dead, &BTreeSet::new(), &self.shared)?;
                self.declare_dead(id, dead, deadline);
                return Ok(None);
            }
            AdminRequest::GiveUp(node) if self.shared.facts.facts().is_leaving(node) => {
                self.declare_dead(id, [node].into(), deadline);
                return Ok(None);
            }
            AdminRequest::ChangeUser(_)
            | AdminRequest::RemoveUser(_)
            | AdminRequest::ResetAccess
            | AdminRequest::MergeAccess(_)
            | AdminRequest::LimitBucket { .. } => {
                let (facts, response) = access::change_access(request, &self.shared)?;
                self.pushes.push_best_effort(id, facts, response, deadline, &mut self.shared);
                return Ok(None);
            }
            AdminRequest::RecordRestore => {
                let mut facts = Facts::default();
                facts.change.restored = self.shared.facts.facts().restore_version();
                let response = AdminResponse::RestoreRecorded;
                self.pushes.push_best_effort(id, facts, response, deadline, &mut self.shared);
                return Ok(None);
            }
            AdminRequest::ConfirmNoUsers => {
                quorum = PushQuorum::AnyWithoutUsers;
                (Facts::default(), AdminResponse::NoUsers)
            }
            // Many clients may request this concurrently. One push is enough.
            AdminRequest::EnableTypes if self.shared.facts.facts().uses_types => {
                return Ok(Some(AdminResponse::TypesEnabled));
            }
            AdminRequest::EnableTypes => {
                self.shared.member_ring()?;
                let facts = Facts { uses_types: true, ..Facts::default() };
                self.pushes.push_best_effort(
                    id,
                    facts,
                    AdminResponse::TypesEnabled,
                    deadline,
                    &mut self.shared,
                );
                return Ok(None);
            }
            AdminRequest::GiveUp(node) => stage(node, StagedChange::RemoveDead, &self.shared)?,
            AdminRequest::Stage { node, change } => stage(node, change, &self.shared)?,
            AdminRequest::Cancel(version) => cancel::cancel(version, &self.shared)?,
            AdminRequest::Discard => discard(&self.shared)?,
            AdminRequest::SetBucket { bucket, n, conflicts, mutable, changed } => {
                let request = BucketRequest { bucket, n, conflicts, mutable, changed };
                self.shared.require_majority(self.shared.member_ring()?)?;
                if n.is_some() || conflicts.is_some() {
                    self.start_choice(id, request, deadline)?;
                } else {
                    self.set_bucket(id, &request, deadline)?;
                }
                return Ok(None);
            }
        };
        let deadline = deadline.at().min(self.shared.now.instant.after(PUSH_TIMEOUT));
        let waiter = PushWaiter { requester: id, response, quorum, deadline };
        self.pushes.push(facts, waiter, &mut self.shared);
        Ok(None)
    }

    /// Continues the requests whose queries have finished.
    pub(super) fn continue_bucket_requests(&mut self) {
        // A request may start another query, which a sole member finishes at once.
        while let Some((query, answered)) = self.pushes.take_finished_query(&mut self.shared) {
            let requester = query.requester;
            match query.next_step {
                NextStep::List => self.reply_with_buckets(requester, &answered),
                NextStep::Drop(bucket, deadline) => {
                    self.drop_bucket(requester, bucket, &answered, deadline);
                }
                NextStep::Choose(choice) => self.continue_choice(requester, *choice, answered),
            }
        }
    }

    /// Applies a request, and responds once a majority has saved the result. Its `n` and `conflicts` count as
    /// acknowledged from here on, so the members must have confirmed them (see `choice`).
    pub(super) fn set_bucket(
        &mut self,
        requester: AdminId,
        request: &BucketRequest,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let mut fact = changed_bucket(request, &self.shared)?;
        let at = self.shared.mint();
        fact.choices.merge(&Choices {
            n: request.n.map(|_| Choice { at, value: fact.fixed.n }),
            conflicts: request.conflicts.map(|value| Choice { at, value }),
        });
        let now = self.shared.now.instant;
        let waiter = PushWaiter {
            requester,
            response: AdminResponse::BucketSet(fact.properties(self.shared.member_ring()?)),
            quorum: PushQuorum::Majority { all_live_until: now.after(SLOW_MEMBER_TIMEOUT) },
            deadline: deadline.at().min(now.after(PUSH_TIMEOUT)),
        };
        self.pushes.push(
            bucket_facts(&request.bucket, &fact, &self.shared),
            waiter,
            &mut self.shared,
        );
        Ok(())
    }

    fn reply_with_buckets(&mut self, requester: AdminId, answered: &BTreeSet<NodeId>) {
        let facts = self.shared.facts.facts();
        let buckets = facts
            .buckets
            .iter()
            .filter_map(|(name, fact)| Some((name.clone(), fact.properties(facts.ring.as_ref()?))));
        let response = AdminResponse::Buckets {
            buckets: buckets.collect(),
            unreachable: self.shared.missing_members(answered),
        };
        self.shared.reply(requester, Ok(response));
    }
}

fn stage(node: NodeId, change: StagedChange, cx: &Shared) -> Result<AdminUpdate, AdminError> {
    cx.member_ring()?;
    if let Some(reason) = staging::validation_error(cx.facts.facts(), node, &change) {
        return Err(AdminError::InvalidChange(reason));
    }
    if matches!(change, StagedChange::RenameRegion(..)) {
        versions::require_regions(cx)?;
    }
    let key = (node, change.slot());
    let fact = StagedFact { at: cx.mint(), change: Some(change) };
    let facts = Facts { staged: [(key, fact)].into(), ..Facts::default() };
    Ok((facts, AdminResponse::Staged))
}

fn discard(cx: &Shared) -> Result<AdminUpdate, AdminError> {
    cx.member_ring()?;
    let facts = staging::discard_all(cx.facts.facts(), cx.mint());
    Ok((facts, AdminResponse::Discarded))
}

fn find_bucket(bucket: &BucketName, cx: &Shared) -> Result<AdminResponse, AdminError> {
    let ring = cx.member_ring()?;
    let fact = cx.facts.facts().buckets.get(bucket).copied();
    let defaults = || BucketProperties::defaults(bucket, ring.replicas);
    let properties = fact.as_ref().map_or_else(defaults, |fact| fact.properties(ring));
    Ok(AdminResponse::Bucket { properties, fact })
}

/// Registers buckets that were created implicitly by their first writes, with default properties. Their
/// data already exists, so no limit applies here.
pub(super) fn add_buckets(mut buckets: BTreeSet<(BucketName, Generation)>, cx: &mut Shared) {
    let Some(ring) = cx.ring_as_member().cloned() else { return };
    let facts = cx.facts.facts();
    buckets.retain(|(bucket, generation)| {
        !facts.buckets.contains_key(bucket) && *generation == facts.generation(bucket)
    });
    if buckets.is_empty() {
        return;
    }
    let created_at = cx.mint();
    // Use the lowest stamp, so that an operator's concurrent change on another node wins over these
    // defaults.
    let last_changes = LastChanges::all((Stamp::default(), created_at.1));
    let fact = |(bucket, _): (BucketName, _)| {
        let properties = BucketProperties::defaults(&bucket, ring.replicas);
        (bucket, BucketFact::new(properties, &ring, created_at, last_changes))
    };
    cx.merge_facts(&facts.for_buckets(buckets.into_iter().map(fact).collect()));
}

pub(super) fn bucket_facts(bucket: &BucketName, fact: &BucketFact, cx: &Shared) -> Facts {
    cx.facts.facts().for_buckets([(bucket.clone(), *fact)].into())
}

/// Checks a request, and returns the bucket as the request would leave it.
pub(super) fn changed_bucket(
    request: &BucketRequest,
    cx: &Shared,
) -> Result<BucketFact, AdminError> {
    let ring = cx.member_ring()?;
    check_strong(request)?;
    let at = cx.mint();
    let mut fact = if let Some(fact) = cx.facts.facts().buckets.get(&request.bucket).copied() {
        check_unchanged(request, fact.properties(ring).fixed)?;
        fact
    } else {
        let properties =
            BucketProperties { fixed: fixed_properties(request, ring)?, mutable: request.mutable };
        // This node may have missed the bucket's creation, so its defaults must lose to any setting.
        BucketFact::new(properties, ring, at, LastChanges::all((Stamp::default(), at.1)))
    };
    request.changed.iter().for_each(|&property| fact.set(property, &request.mutable, at));
    if cx.facts.facts().common_format() < DataFormat::FOURTH {
        // Older members would relay the stamps of groups alone, and then keep different values under equal stamps.
        fact.last_changes = fact.last_changes.grouped();
    }
    let properties = fact.properties(ring);
    check_mutable(properties.fixed, &properties.mutable)?;
    if let Some(level) = request.mutable.quorum.region_confirms {
        let regions = ring.regions.len() as u8;
        resolve_region_confirms(level, regions, regions)
            .map_err(|error| AdminError::InvalidBucket(error.to_string()))?;
        if !ring.uses_regions() {
            versions::require_regions(cx)?;
        }
    }
    Ok(fact)
}

/// Fails if the request would change the fixed properties of an existing bucket.
fn check_unchanged(request: &BucketRequest, fixed: FixedProperties) -> Result<(), AdminError> {
    let same_n = request.n.is_none_or(|n| n == fixed.n);
    let same_conflicts = request.conflicts.is_none_or(|conflicts| conflicts == fixed.conflicts);
    if same_n && same_conflicts {
        return Ok(());
    }
    Err(AdminError::BucketFixed { bucket: request.bucket.clone(), fixed })
}

/// The fixed properties of a new bucket.
fn fixed_properties(request: &BucketRequest, ring: &Ring) -> Result<FixedProperties, AdminError> {
    let defaults = BucketProperties::defaults(&request.bucket, ring.replicas).fixed;
    let n = request.n.unwrap_or(defaults.n);
    if n == 0 || n > ring.replicas {
        let max = ring.replicas;
        let text = format!("n={n} is not possible: this cluster keeps from 1 to {max} replicas");
        return Err(AdminError::InvalidBucket(text));
    }
    let conflicts = request.conflicts.unwrap_or(defaults.conflicts);
    if request.bucket.is_redis_database() && conflicts != defaults.conflicts {
        let text = "the buckets redis.0 to redis.15 are lww: use another bucket for siblings";
        return Err(AdminError::InvalidBucket(text.to_owned()));
    }
    if request.bucket.is_strong() && (FixedProperties { n, conflicts } != defaults) {
        return Err(only_ttl_error());
    }
    Ok(FixedProperties { n, conflicts })
}

/// Rejects quorum and sibling settings for strong buckets, which have neither.
fn check_strong(request: &BucketRequest) -> Result<(), AdminError> {
    let has_unsupported = request.changed.iter().any(|&property| property != Property::Ttl);
    if request.bucket.is_strong() && has_unsupported { Err(only_ttl_error()) } else { Ok(()) }
}

fn only_ttl_error() -> AdminError {
    let text = "a bucket whose name begins with strong. has no properties but ttl: a majority of all \
                owners decides";
    AdminError::InvalidBucket(text.to_owned())
}

/// Checks that a bucket's default quorums are achievable with its `n`, and that `max_siblings` is nonzero.
fn check_mutable(fixed: FixedProperties, mutable: &MutableProperties) -> Result<(), AdminError> {
    let count = ReplicaCount { configured: fixed.n, existing: fixed.n };
    let defaults = QuorumSettings::default();
    let read = ReadQuorum::resolve(count, &mutable.quorum, &defaults).map(drop);
    let write = WriteQuorum::resolve(count, &mutable.quorum, &defaults).map(drop);
    read.and(write).map_err(|error| AdminError::InvalidBucket(error.to_string()))?;
    if mutable.max_siblings == 0 {
        let text = "max_siblings=0 would refuse every write: use at least 1";
        return Err(AdminError::InvalidBucket(text.to_owned()));
    }
    Ok(())
}
