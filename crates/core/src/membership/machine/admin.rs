//! Operators' requests to stage or discard changes and to set buckets' properties. (`planning` and `commit`
//! handle the rest.)

use std::collections::BTreeSet;
use std::time::Duration;

use super::Membership;
use super::spread::{Enough, Waiting};
use super::versions::{RESIZING, TYPES};
use crate::bucket::{
    BucketFact, BucketProperties, FixedProperties, LastChanges, MutableProperties, Part,
};
use crate::identity::NodeId;
use crate::membership::admin::{AdminDone, AdminError, AdminId, AdminRequest};
use crate::membership::facts::{Facts, StagedFact};
use crate::membership::staging;
use crate::object::{BucketName, ConflictRule, Generation};
use crate::quorum::{QuorumOptions, ReadQuorum, ReplicaCount, WriteQuorum};
use crate::ring::{Ring, StagedChange};
use crate::time::{Deadline, Stamp};

/// The longest time for which an operator waits until a majority knows a staged change.
const PUSH_PATIENCE: Duration = Duration::from_secs(5);

/// The properties that an operator wants for a bucket.
struct BucketRequest {
    bucket: BucketName,
    n: Option<u8>,
    conflicts: Option<ConflictRule>,
    mutable: MutableProperties,
    parts: Vec<Part>,
}

/// Facts to be sent to the members, and the answer once enough of them know these.
pub(super) type Answer = (Facts, AdminDone);

impl Membership {
    /// Answers an operator's request at once, or begins to carry it out.
    pub(super) fn administer(&mut self, id: AdminId, request: AdminRequest, deadline: Deadline) {
        match self.carry_out(id, request, deadline) {
            Ok(None) => {}
            Ok(Some(done)) => self.reply(id, Ok(done)),
            Err(error) => self.reply(id, Err(error)),
        }
    }

    /// Returns the answer; none if there will be one later.
    fn carry_out(
        &mut self,
        id: AdminId,
        request: AdminRequest,
        deadline: Deadline,
    ) -> Result<Option<AdminDone>, AdminError> {
        let mut enough = Enough::MajorityOrAllLive;
        let (facts, done) = match request {
            AdminRequest::Status => return Ok(Some(AdminDone::Status(self.status()))),
            AdminRequest::Plan => return self.plan().map(|plan| Some(AdminDone::Plan(plan))),
            AdminRequest::Bucket(bucket) => return self.bucket(&bucket).map(Some),
            AdminRequest::Buckets => return self.list_buckets(id, deadline, None).map(|()| None),
            AdminRequest::DropBucket(bucket) => {
                return self.begin_drop(id, bucket, deadline).map(|()| None);
            }
            AdminRequest::MakeStrong(database) => {
                return self.begin_conversion(id, database, deadline);
            }
            AdminRequest::Commit { version, give_up } => {
                return self.commit(id, (version, None), &give_up, deadline).map(|()| None);
            }
            AdminRequest::CommitReviewed { version, digest, give_up } => {
                let plan = (version, Some(digest));
                return self.commit(id, plan, &give_up, deadline).map(|()| None);
            }
            AdminRequest::Recover => return self.recover(id, deadline).map(|()| None),
            AdminRequest::Stage { node, change: StagedChange::RemoveDead }
                if self.facts.facts().is_leaving(node) =>
            {
                // The node is already off the ring, so the only thing left is to stop waiting for it.
                let dead = [node].into();
                self.may_give_up(&dead, &BTreeSet::new())?;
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
            | AdminRequest::AdoptAccess(_)
            | AdminRequest::LimitBucket { .. } => {
                let (facts, done) = self.change_access(request)?;
                self.push_done(id, facts, done, deadline);
                return Ok(None);
            }
            // Many clients may ask at the same moment. One push is enough.
            AdminRequest::UseTypes if self.facts.facts().uses_types => {
                return Ok(Some(AdminDone::TypesUsed));
            }
            AdminRequest::UseTypes => {
                self.do_all_support(TYPES, |names| AdminError::WithoutTypes { names })?;
                let facts = Facts { uses_types: true, ..Facts::default() };
                self.push_done(id, facts, AdminDone::TypesUsed, deadline);
                return Ok(None);
            }
            AdminRequest::GiveUp(node) => self.stage(node, StagedChange::RemoveDead)?,
            AdminRequest::Stage { node, change } => self.stage(node, change)?,
            AdminRequest::Discard => self.discard()?,
            AdminRequest::SetBucket { bucket, n, conflicts, mutable, parts } => {
                enough = Enough::Majority;
                self.set_bucket(BucketRequest { bucket, n, conflicts, mutable, parts })?
            }
        };
        let deadline = deadline.at().min(self.now.instant.after(PUSH_PATIENCE));
        let waiting = Waiting { requester: id, done, enough, deadline };
        self.push(facts, waiting);
        Ok(None)
    }

    pub(super) fn member_ring(&self) -> Result<&Ring, AdminError> {
        self.ring_as_member().map(AsRef::as_ref).ok_or(AdminError::NotMember)
    }

    fn stage(&self, node: NodeId, change: StagedChange) -> Result<Answer, AdminError> {
        self.member_ring()?;
        if let Some(objection) = staging::objection(self.facts.facts(), node, &change) {
            return Err(AdminError::InvalidChange(objection));
        }
        if change.slot().is_for_whole_ring() {
            self.do_all_support(RESIZING, |names| AdminError::WithoutResizing { names })?;
        }
        let key = (node, change.slot());
        let fact = StagedFact { at: self.mint(), change: Some(change) };
        let facts = Facts { staged: [(key, fact)].into(), ..Facts::default() };
        Ok((facts, AdminDone::Staged))
    }

    fn discard(&self) -> Result<Answer, AdminError> {
        self.member_ring()?;
        let facts = staging::withdrawn(self.facts.facts(), self.mint());
        Ok((facts, AdminDone::Discarded))
    }

    fn bucket(&self, bucket: &BucketName) -> Result<AdminDone, AdminError> {
        let ring = self.member_ring()?;
        let fact = self.facts.facts().buckets.get(bucket).copied();
        let defaults = || BucketProperties::defaults(bucket, ring.replicas);
        let properties = fact.as_ref().map_or_else(defaults, |fact| fact.properties(ring));
        Ok(AdminDone::Bucket { properties, fact })
    }

    /// First writes have created these buckets with default properties. Their data exists, so no limit applies here.
    pub(super) fn add_buckets(&mut self, mut buckets: BTreeSet<(BucketName, Generation)>) {
        let Some(ring) = self.ring_as_member().cloned() else { return };
        let known = self.facts.facts();
        buckets.retain(|(bucket, generation)| {
            !known.buckets.contains_key(bucket) && *generation == known.generation(bucket)
        });
        if buckets.is_empty() {
            return;
        }
        let made = self.mint();
        // This stamp is below all others, so properties that an operator sets at the same time on another node win.
        let changed = LastChanges::all((Stamp::default(), made.1));
        let fact = |(bucket, _): (BucketName, _)| {
            let properties = BucketProperties::defaults(&bucket, ring.replicas);
            (bucket, BucketFact::new(properties, &ring, made, changed))
        };
        self.learn(&known.about(buckets.into_iter().map(fact).collect()));
    }

    fn set_bucket(&self, request: BucketRequest) -> Result<Answer, AdminError> {
        let ring = self.member_ring()?;
        self.can_reach_majority(ring)?;
        check_strong(&request)?;
        let at = self.mint();
        let fact = if let Some(mut fact) = self.facts.facts().buckets.get(&request.bucket).copied()
        {
            check_unchanged(&request, fact.properties(ring).fixed)?;
            request.parts.iter().for_each(|&part| fact.change(part, &request.mutable, at));
            fact
        } else {
            let properties =
                BucketProperties { fixed: fixed_by(&request, ring)?, mutable: request.mutable };
            BucketFact::new(properties, ring, at, LastChanges::all(at))
        };
        let properties = fact.properties(ring);
        check_mutable(properties.fixed, &properties.mutable)?;
        let done = AdminDone::BucketSet(properties);
        let facts = self.facts.facts().about([(request.bucket, fact)].into());
        Ok((facts, done))
    }

    /// The other side of a split may create the same bucket with other properties, and lose values to these
    /// later. So only a majority may set them.
    pub(super) fn can_reach_majority(&self, ring: &Ring) -> Result<(), AdminError> {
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
fn fixed_by(request: &BucketRequest, ring: &Ring) -> Result<FixedProperties, AdminError> {
    let defaults = BucketProperties::defaults(&request.bucket, ring.replicas).fixed;
    let n = request.n.unwrap_or(defaults.n);
    if n == 0 || n > ring.replicas {
        let most = ring.replicas;
        let text = format!("n={n} is not possible: this cluster keeps from 1 to {most} replicas");
        return Err(AdminError::InvalidBucket(text));
    }
    let conflicts = request.conflicts.unwrap_or(defaults.conflicts);
    if request.bucket.is_redis_database() && conflicts != defaults.conflicts {
        let text = "the buckets redis.0 to redis.15 are lww: use another bucket for siblings";
        return Err(AdminError::InvalidBucket(text.to_owned()));
    }
    if request.bucket.is_strong() && (FixedProperties { n, conflicts } != defaults) {
        return Err(only_ttl());
    }
    Ok(FixedProperties { n, conflicts })
}

/// Strong buckets have no quorums and no siblings.
fn check_strong(request: &BucketRequest) -> Result<(), AdminError> {
    let is_fixed = [Part::Reads, Part::Writes, Part::Mode, Part::MaxSiblings];
    let asks_more = request.parts.iter().any(|part| is_fixed.contains(part));
    if request.bucket.is_strong() && asks_more { Err(only_ttl()) } else { Ok(()) }
}

fn only_ttl() -> AdminError {
    let text = "a bucket whose name begins with strong. has no properties but ttl: a majority of all \
                owners decides";
    AdminError::InvalidBucket(text.to_owned())
}

/// The default quorums of a bucket must be possible with its `n`.
fn check_mutable(fixed: FixedProperties, mutable: &MutableProperties) -> Result<(), AdminError> {
    let count = ReplicaCount { wanted: fixed.n, existing: fixed.n };
    let defaults = QuorumOptions::default();
    let read = ReadQuorum::resolve(count, &mutable.quorum, &defaults).map(drop);
    let write = WriteQuorum::resolve(count, &mutable.quorum, &defaults).map(drop);
    read.and(write).map_err(|error| AdminError::InvalidBucket(error.to_string()))?;
    if mutable.max_siblings == 0 {
        let text = "max_siblings=0 would refuse every write: use at least 1";
        return Err(AdminError::InvalidBucket(text.to_owned()));
    }
    Ok(())
}
