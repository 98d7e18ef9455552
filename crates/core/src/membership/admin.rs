//! Operator requests to the membership state machine, and their responses.

mod digest;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use digest::PlanDigest;

use crate::access::{Access, ChangeError, Denied, LimitChange, User, UserChange, UserName};
use crate::bucket::{BucketFact, BucketProperties, FixedProperties, MutableProperties, Property};
use crate::identity::NodeId;
use crate::membership::facts::Addresses;
use crate::object::BucketName;
use crate::ring::{Danger, Plan, PlanError, Ring, RingVersion, StagedChange, Weight};

/// Matches an operator's request with its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AdminId(pub u64);

#[derive(Clone, Debug, PartialEq)]
pub enum AdminRequest {
    /// Returns this node's view of the cluster.
    Status,
    /// Stages a change for a node.
    Stage {
        node: NodeId,
        change: StagedChange,
    },
    /// Previews the result of committing all staged changes.
    Plan,
    /// Commits everything that is staged now, even if that has changed since the operator saw the plan.
    Commit {
        /// The version of the ring that the plan would create.
        version: RingVersion,
        /// Members, by name or id, whose data may be lost. A plan that would lose data is committed only if
        /// these members are named.
        give_up: BTreeSet<String>,
    },
    /// Like [`Self::Commit`], but only if the plan still has exactly the changes that the operator reviewed.
    CommitReviewed {
        version: RingVersion,
        digest: PlanDigest,
        give_up: BTreeSet<String>,
    },
    /// Removes a dead node from the ring, accepting the loss of its data. If the node is already leaving, the
    /// change stops waiting for it.
    GiveUp(NodeId),
    /// Cancels the change to this ring, if it is still in progress.
    Cancel(RingVersion),
    /// Discards everything staged.
    Discard,
    /// Recovers from the loss of a majority by removing all unreachable members, so that the rest can
    /// continue.
    Recover,
    /// Like [`Self::Recover`], but removes only nodes of this set, whose loss was assessed. A node that has
    /// failed since then may have the last copy of some data.
    RecoverReviewed(BTreeSet<NodeId>),
    /// Returns a bucket's properties.
    Bucket(BucketName),
    /// Lists all buckets by querying every member.
    Buckets,
    /// Creates a bucket, or changes its properties.
    SetBucket {
        bucket: BucketName,
        /// The number of replicas, if specified. Fixed when the bucket is created.
        n: Option<u8>,
        /// The conflict rule, if specified. Fixed when the bucket is created.
        conflicts: Option<crate::object::ConflictRule>,
        /// The other properties. If the bucket exists, only those in `changed` change.
        mutable: MutableProperties,
        changed: Vec<Property>,
    },
    /// Deletes a bucket with its objects and its properties (rule 27).
    DropBucket(BucketName),
    /// Makes one of the Redis databases 0 to 15 strong, if it is empty (rule 28).
    MakeStrong(u8),
    /// Creates or changes a user.
    ChangeUser(Box<UserChange>),
    RemoveUser(UserName),
    /// Removes all users, which turns access control off.
    ResetAccess,
    /// Merges facts about users and limits, from a backup or a sign-out. Later revocations stay in effect.
    MergeAccess(Box<Access>),
    /// Asks the members whether the cluster still has no users. A node that has left gets no pushes, so it asks
    /// before it serves an anonymous client.
    ConfirmNoUsers,
    /// Records that the cluster has typed objects, which some older releases would misread if they joined.
    EnableTypes,
    /// Sets limits that are shared by all users of a bucket.
    LimitBucket {
        bucket: BucketName,
        changes: Vec<LimitChange>,
    },
    /// Records a restore, or another change in bulk, after which removed nodes hand nothing over (rule 33).
    RecordRestore,
}

pub type AdminResult = Result<AdminResponse, AdminError>;

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum AdminResponse {
    Status(ClusterStatus),
    Staged,
    Plan(Plan),
    /// A majority has chosen the new ring.
    Committed(Arc<Ring>),
    /// These nodes were declared dead, so the change in progress no longer waits for them. Nothing else was
    /// committed.
    DeclaredDead {
        names: Vec<String>,
    },
    Discarded,
    /// The properties of a bucket. `fact` shows whether the bucket exists.
    Bucket {
        /// The properties in effect.
        properties: BucketProperties,
        /// The stored properties, if the bucket exists.
        fact: Option<BucketFact>,
    },
    Buckets {
        /// The buckets with their properties, by name.
        buckets: Vec<(BucketName, BucketProperties)>,
        /// The names of members that did not respond. They may have buckets that are not listed.
        unreachable: Vec<String>,
    },
    /// A majority of the members knows the properties.
    BucketSet(BucketProperties),
    /// The drop is durable on a majority and, unless the deadline expired first, on every reachable member.
    BucketDropped,
    Cancelling(CancelStatus),
    MadeStrong,
    RestoreRecorded,
    /// The user after the change.
    UserChanged(Box<User>),
    /// The change to users or bucket limits was applied.
    AccessChanged,
    /// A member had no users at some time after the request.
    NoUsers,
    TypesEnabled,
}

/// The expected result of a cancellation. More partitions may finish before all nodes have halted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CancelStatus {
    /// The number of partitions that stay with their new owners.
    pub finishing: usize,
    /// The number of partitions that return to their old owners.
    pub returning: usize,
    /// The owners of moving partitions that are down, by name.
    pub waits_for: Vec<String>,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The node has no ring yet, or is not a member of it.
    #[error(
        "this node is not a member of a cluster yet: plan and commit its join on a member. If it is \
         leaving, use a member too, or `stator cluster recover --force` if all are lost for good. \
         If it was removed, `stator cluster rescue` copies its data back"
    )]
    NotMember,
    /// The commit refers to an old plan.
    #[error("{}: check the plan again", stale_message(*requested, current))]
    StaleVersion {
        requested: RingVersion,
        /// The current plan.
        current: Box<Plan>,
    },
    #[error("nothing is staged: start a node with --join, or stage a change, then plan again")]
    NothingStaged,
    /// The staged changes can't be planned.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// Another ring was chosen with the same version.
    #[error("another change was committed as version {}: check the plan again", chosen.0)]
    Superseded {
        /// The contested ring version.
        chosen: RingVersion,
    },
    /// Data would be lost, and the operator has not allowed that.
    #[error("{}. If you accept that, name the nodes to give up: `--give-up {}`, or \"give_up\": [{}]", sentences(dangers), names.join(","), quoted(names))]
    Danger {
        dangers: Vec<Danger>,
        /// The members whose data would be lost.
        names: Vec<String>,
    },
    #[error(
        "there is no change to cancel: the last one is settled or already cancelled. To drop staged changes, run `stator cluster discard`"
    )]
    NothingToCancel,
    /// These nodes are not known to support cancellation.
    #[error("{} may not support cancelling, so the change continues: start or upgrade these nodes, or declare them dead", names.join(", "))]
    HaltUnsupported { names: Vec<String> },
    /// Partitions are still moving to their owners in the newest ring.
    #[error("the change to ring version {} is still in progress: {partitions_left} partitions are left to move{}; commit the next change once it is settled (see the status), or declare nodes dead that will not come back. `stator cluster cancel` ends it early; leaves must then be staged again", version.0, waiting_suffix(names))]
    ChangeInProgress {
        /// The version of the newest ring.
        version: RingVersion,
        /// How many partitions are still moving.
        partitions_left: usize,
        names: Vec<String>,
    },
    /// No majority of the members is reachable.
    #[error("{} did not answer in time: nothing was decided here, but if the commit had started, it may still take effect: check the status", names.join(", "))]
    Unreachable {
        /// The members that did not respond.
        names: Vec<String>,
    },
    /// Too few members can be reached to set a bucket's properties. Nothing has changed.
    #[error("a bucket can only be changed or dropped while a majority of the members can be reached, and {} can't be: nothing was changed", names.join(", "))]
    NoMajority {
        /// The unreachable members.
        names: Vec<String>,
    },
    /// A majority of the members is reachable, or was until recently, so recovery is refused.
    #[error("{}", majority_alive_message(names, missing))]
    MajorityAlive {
        /// The reachable members.
        names: Vec<String>,
        /// If `names` is not a majority, the unreachable members that have not been silent long enough to be
        /// declared dead.
        missing: Vec<String>,
    },
    /// These members are up, and only unreachable because they use a different secret.
    #[error("nobody is given up, since {} can be reached, but with another cluster secret than this node: give all nodes the same one (STATOR_SECRET, STATOR_SECRET_FILE or secret_file) and restart those that had another", names.join(", "))]
    SecretMismatch { names: Vec<String> },
    #[error("{0}")]
    InvalidChange(String),
    /// Changes of this kind are not supported.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// These properties are fixed when a bucket is created and can't be changed.
    #[error("bucket {bucket} was created with n={} and conflicts={}, which can't be changed: use another name, or `stator bucket copy`", fixed.n, fixed.conflicts.name())]
    BucketFixed {
        bucket: BucketName,
        /// The existing properties.
        fixed: FixedProperties,
    },
    /// The bucket can't have these properties.
    #[error("{0}")]
    InvalidBucket(String),
    #[error(transparent)]
    User(#[from] ChangeError),
    /// The client is not permitted to do this. Membership itself never returns this error.
    #[error(transparent)]
    Denied(Box<Denied>),
    /// These members have not reported their version, which may be too old.
    #[error("{} could not be asked which version they run, so nothing was changed: start them, or remove them from the cluster", names.join(", "))]
    VersionUnknown { names: Vec<String> },
    #[error("there is no bucket {0}: `stator bucket list` shows those that exist")]
    UnknownBucket(BucketName),
    #[error(
        "{} a version that would misread this cluster's data: upgrade all nodes first",
        nodes_run(names)
    )]
    FormatUnsupported { names: Vec<String> },
    #[error(
        "the cluster has zones, but {} would have none, and might share a rack with another copy: start a new node again with --zone, if only `default`, or give the founder its zone with `stator cluster zone`",
        names.join(", ")
    )]
    ZoneMissing { names: Vec<String> },
    #[error("{} a version without regions: upgrade all nodes first", nodes_run(names))]
    RegionsUnsupported { names: Vec<String> },
    #[error("database {database} has keys, as {} found, so nothing was changed: move them away, or delete them with `stator bucket drop redis.{database}`", names.join(", "))]
    NotEmpty { database: u8, names: Vec<String> },
    /// These members are down, or can't confirm yet that the database is empty.
    #[error("{} did not confirm that database {database} is empty, so nothing was changed: try again when all members are up, no hints are left and no data moves", names.join(", "))]
    Unconfirmed { database: u8, names: Vec<String> },
    #[error(
        "a majority has not decided yet whether database {database} becomes strong, and it stays closed until then: start the members that are down, and repeat the command"
    )]
    Undecided { database: u8 },
    /// These members can still be rolled back to a release that would misread the change.
    #[error("the upgrade is not finished on {}, so nothing was changed: upgrade and start all nodes first", names.join(", "))]
    OldFormat { names: Vec<String> },
    /// Another commit is in progress on this node.
    #[error("another commit or conversion is in progress on this node: wait for it to finish")]
    Busy,
}

fn stale_message(requested: RingVersion, current: &Plan) -> String {
    let (requested, planned) = (requested.0, current.version().0);
    if requested == planned {
        return "other changes are staged now than in the plan that the commit names".to_owned();
    }
    if requested > planned {
        return format!("there is no version {requested} yet, the plan has version {planned}");
    }
    format!("version {requested} is out of date, the plan now has version {planned}")
}

fn nodes_run(names: &[String]) -> String {
    format!("{} {}", names.join(", "), if names.len() == 1 { "runs" } else { "run" })
}

fn sentences(dangers: &[Danger]) -> String {
    dangers.iter().map(Danger::to_string).collect::<Vec<_>>().join(". ")
}

fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ")
}

fn waiting_suffix(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!(", waiting for {}", names.join(", ")) }
}

fn majority_alive_message(names: &[String], missing: &[String]) -> String {
    if missing.is_empty() {
        return format!(
            "a majority of the members can be reached ({}): remove the dead ones with `stator \
             cluster remove --dead` and a commit",
            names.join(", ")
        );
    }
    format!(
        "not silent for long enough to be given up: {}. If they are gone for good, try again in half \
         a minute",
        missing.join(", ")
    )
}

/// One node's view of a ring change in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeStatus {
    /// The version of the new ring.
    pub version: RingVersion,
    /// How many partitions the change moves.
    pub partitions: usize,
    /// How many moving partitions have yet to settle.
    pub partitions_left: usize,
    /// How many replicas the new owners have yet to pull.
    pub replicas_left: usize,
    pub waits_for: Vec<NodeId>,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterStatus {
    /// The newest ring; `None` if there is none yet.
    pub ring: Option<Arc<Ring>>,
    /// The members, and nodes that want to join, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The change in progress; `None` if there is none.
    pub change: Option<ChangeStatus>,
}

/// A node's status, as seen by the reporting node.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberStatus {
    pub id: NodeId,
    pub name: String,
    pub zone: String,
    /// Empty for a node that is not a member, and whose region is not known yet.
    pub region: String,
    pub weight: Weight,
    pub addresses: Addresses,
    pub state: MemberState,
    /// The phi accrual suspicion level: the higher of the inbound and outbound values. 0 for the local node.
    pub phi: f64,
    /// The fraction of all replicas that the node owns.
    pub share: f64,
    /// The newest ring version that the node has reported.
    pub ring: RingVersion,
    /// The time since the last message from the node, or `None` if there was none.
    pub silent_for: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    Up,
    Down,
    /// Not a member. Its join is staged.
    Joining,
    /// No longer a member, but still handing its partitions over to other nodes.
    Leaving,
    /// No longer a member.
    Removed,
}
