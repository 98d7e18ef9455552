//! Handles operator requests to stage or discard changes and to set bucket properties. See `planning` and
//! `commit` for the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Membership;
use super::spread::{NextStep, PushQuorum, PushWaiter};
use crate::bucket::{
    BucketFact, BucketProperties, Choice, Choices, FixedProperties, LastChanges, MutableProperties,
    PropertyGroup,
};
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
    pub(super) groups: Vec<PropertyGroup>,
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
            Ok(Some(response)) => self.reply(id, Ok(response)),
            Err(error) => self.reply(id, Err(error)),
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
            AdminRequest::Status => return Ok(Some(AdminResponse::Status(self.status()))),
            AdminRequest::Plan => return self.plan().map(|plan| Some(AdminResponse::Plan(plan))),
            AdminRequest::Bucket(bucket) => return self.bucket(&bucket).map(Some),
            // After a forced recovery, the removed nodes still have a majority of their old ring.
            _ if self.expulsion.is_some() => return Err(AdminError::NotMember),
            AdminRequest::Buckets => {
                return self.list_buckets(id, deadline, NextStep::List).map(|()| None);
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
                if self.facts.facts().is_leaving(node) =>
            {
                // The node is already off the ring, so the only thing left is to stop waiting for it.
                let dead = [node].into();
                self.check_give_up(&dead, &BTreeSet::new())?;
                self.declare_dead(id, dead, deadline);
                return Ok(None);
            }
            AdminRequest::GiveUp(node) if self.facts.facts().is_leaving(node) => {
                self.declare_dead(id, [node].into(), deadline);
                return Ok(None);
            }
            AdminRequest::ChangeUser(_)
            | AdminRequest::RemoveUser(_)
            | AdminRequest::ResetAccess
            | AdminRequest::MergeAccess(_)
            | AdminRequest::LimitBucket { .. } => {
                let (facts, response) = self.change_access(request)?;
                self.push_best_effort(id, facts, response, deadline);
                return Ok(None);
            }
            AdminRequest::ConfirmNoUsers => {
                quorum = PushQuorum::AnyWithoutUsers;
                (Facts::default(), AdminResponse::NoUsers)
            }
            // Many clients may request this concurrently. One push is enough.
            AdminRequest::EnableTypes if self.facts.facts().uses_types => {
                return Ok(Some(AdminResponse::TypesEnabled));
            }
            AdminRequest::EnableTypes => {
                self.member_ring()?;
                let facts = Facts { uses_types: true, ..Facts::default() };
                self.push_best_effort(id, facts, AdminResponse::TypesEnabled, deadline);
                return Ok(None);
            }
            AdminRequest::GiveUp(node) => self.stage(node, StagedChange::RemoveDead)?,
            AdminRequest::Stage { node, change } => self.stage(node, change)?,
            AdminRequest::Cancel(version) => self.cancel(version)?,
            AdminRequest::Discard => self.discard()?,
            AdminRequest::SetBucket { bucket, n, conflicts, mutable, groups } => {
                let request = BucketRequest { bucket, n, conflicts, mutable, groups };
                self.require_majority(self.member_ring()?)?;
                if n.is_some() || conflicts.is_some() {
                    self.start_choice(id, request, deadline)?;
                } else {
                    self.set_bucket(id, &request, deadline)?;
                }
                return Ok(None);
            }
        };
        let deadline = deadline.at().min(self.now.instant.after(PUSH_TIMEOUT));
        let waiter = PushWaiter { requester: id, response, quorum, deadline };
        self.push(facts, waiter);
        Ok(None)
    }

    pub(super) fn member_ring(&self) -> Result<&Ring, AdminError> {
        self.ring_as_member().map(AsRef::as_ref).ok_or(AdminError::NotMember)
    }

    fn stage(&self, node: NodeId, change: StagedChange) -> Result<AdminUpdate, AdminError> {
        self.member_ring()?;
        if let Some(reason) = staging::validation_error(self.facts.facts(), node, &change) {
            return Err(AdminError::InvalidChange(reason));
        }
        if matches!(change, StagedChange::RenameRegion(..)) {
            self.require_regions()?;
        }
        let key = (node, change.slot());
        let fact = StagedFact { at: self.mint(), change: Some(change) };
        let facts = Facts { staged: [(key, fact)].into(), ..Facts::default() };
        Ok((facts, AdminResponse::Staged))
    }

    fn discard(&self) -> Result<AdminUpdate, AdminError> {
        self.member_ring()?;
        let facts = staging::discard_all(self.facts.facts(), self.mint());
        Ok((facts, AdminResponse::Discarded))
    }

    fn bucket(&self, bucket: &BucketName) -> Result<AdminResponse, AdminError> {
        let ring = self.member_ring()?;
        let fact = self.facts.facts().buckets.get(bucket).copied();
        let defaults = || BucketProperties::defaults(bucket, ring.replicas);
        let properties = fact.as_ref().map_or_else(defaults, |fact| fact.properties(ring));
        Ok(AdminResponse::Bucket { properties, fact })
    }

    /// Registers buckets that were created implicitly by their first writes, with default properties. Their
    /// data already exists, so no limit applies here.
    pub(super) fn add_buckets(&mut self, mut buckets: BTreeSet<(BucketName, Generation)>) {
        let Some(ring) = self.ring_as_member().cloned() else { return };
        let facts = self.facts.facts();
        buckets.retain(|(bucket, generation)| {
            !facts.buckets.contains_key(bucket) && *generation == facts.generation(bucket)
        });
        if buckets.is_empty() {
            return;
        }
        let created_at = self.mint();
        // Use the lowest stamp, so that an operator's concurrent change on another node wins over these
        // defaults.
        let last_changes = LastChanges::all((Stamp::default(), created_at.1));
        let fact = |(bucket, _): (BucketName, _)| {
            let properties = BucketProperties::defaults(&bucket, ring.replicas);
            (bucket, BucketFact::new(properties, &ring, created_at, last_changes))
        };
        self.merge_facts(&facts.for_buckets(buckets.into_iter().map(fact).collect()));
    }

    /// Applies a request, and responds once a majority has saved the result. Its `n` and `conflicts` count as
    /// acknowledged from here on, so the members must have confirmed them (see `choice`).
    pub(super) fn set_bucket(
        &mut self,
        requester: AdminId,
        request: &BucketRequest,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let mut fact = self.changed_bucket(request)?;
        let at = self.mint();
        fact.choices.merge(&Choices {
            n: request.n.map(|_| Choice { at, value: fact.fixed.n }),
            conflicts: request.conflicts.map(|value| Choice { at, value }),
        });
        let now = self.now.instant;
        let waiter = PushWaiter {
            requester,
            response: AdminResponse::BucketSet(fact.properties(self.member_ring()?)),
            quorum: PushQuorum::Majority { all_live_until: now.after(SLOW_MEMBER_TIMEOUT) },
            deadline: deadline.at().min(now.after(PUSH_TIMEOUT)),
        };
        self.push(self.bucket_facts(&request.bucket, &fact), waiter);
        Ok(())
    }

    pub(super) fn bucket_facts(&self, bucket: &BucketName, fact: &BucketFact) -> Facts {
        self.facts.facts().for_buckets([(bucket.clone(), *fact)].into())
    }

    /// Checks a request, and returns the bucket as the request would leave it.
    pub(super) fn changed_bucket(&self, request: &BucketRequest) -> Result<BucketFact, AdminError> {
        let ring = self.member_ring()?;
        check_strong(request)?;
        let at = self.mint();
        let mut fact = if let Some(fact) = self.facts.facts().buckets.get(&request.bucket).copied()
        {
            check_unchanged(request, fact.properties(ring).fixed)?;
            fact
        } else {
            let properties = BucketProperties {
                fixed: fixed_properties(request, ring)?,
                mutable: request.mutable,
            };
            // This node may have missed the bucket's creation, so its defaults must lose to any setting.
            BucketFact::new(properties, ring, at, LastChanges::all((Stamp::default(), at.1)))
        };
        request.groups.iter().for_each(|&group| fact.set_group(group, &request.mutable, at));
        let properties = fact.properties(ring);
        check_mutable(properties.fixed, &properties.mutable)?;
        if let Some(level) = request.mutable.quorum.region_confirms {
            let regions = ring.regions.len() as u8;
            resolve_region_confirms(level, regions, regions)
                .map_err(|error| AdminError::InvalidBucket(error.to_string()))?;
            if !ring.uses_regions() {
                self.require_regions()?;
            }
        }
        Ok(fact)
    }

    /// Fails unless a majority is reachable. Without this check, both sides of a split could create the same
    /// bucket with different properties, and one side could lose values when they merge.
    pub(super) fn require_majority(&self, ring: &Ring) -> Result<(), AdminError> {
        let is_down = |node: &&NodeId| self.peers.suspected.contains_key(node);
        let down: Vec<String> =
            ring.members.keys().filter(is_down).map(|&node| self.name_of(node)).collect();
        if ring.members.len() - down.len() >= ring.majority() {
            return Ok(());
        }
        Err(AdminError::NoMajority { names: down })
    }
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
    let unsupported = [
        PropertyGroup::Reads,
        PropertyGroup::Writes,
        PropertyGroup::Mode,
        PropertyGroup::MaxSiblings,
    ];
    let has_unsupported = request.groups.iter().any(|group| unsupported.contains(group));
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
