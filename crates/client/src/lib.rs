//! Rust clients for Stator.
//!
//! [`RingClient`] is the client for applications. Given a client key, it fetches the ring and sends each
//! request directly to one of the object's replicas (client-driven coordination, section 5 of the paper). It
//! falls back to HTTP if it has no client key or can't reach any node over the native protocol.
//!
//! Three types build on it: [`Bucket`] stores values of one type and resolves their siblings with [`Merge`],
//! [`Session`] guarantees read-your-writes, and [`StrongBucket`] provides locks, counters and conditional
//! writes. The [`types`] module provides counters, sets and maps that merge automatically.
//!
//! [`Client`] talks to a single node over HTTP, and also exposes the admin API.
//!
//! Buckets and keys are byte strings. Over HTTP they are percent-encoded byte for byte; dots, slashes
//! and UTF-8 are not normalised.
//!
//! Every write has one of three outcomes: acknowledged (`Ok`), refused or indeterminate.
//! [`ClientError::outcome`] tells the last two apart. If the connection breaks after a write was
//! sent, the write is indeterminate, never "failed", and the client never resends it on its own.
//!
//! For an introduction, see [`Bucket`] or run the `cart` example: a shopping cart whose siblings are merged
//! by union, so that no item is lost.

#![warn(missing_docs)]

mod backup;
mod batch;
mod bucket;
mod changes;
mod cluster;
pub mod credential_file;
mod credentials;
mod endpoint;
mod environment;
mod error;
#[cfg(test)]
mod fake;
mod history;
pub mod human;
mod keys;
mod lines;
mod locate;
mod members;
mod native;
mod node;
mod object;
mod outcome;
mod path;
mod problem;
mod queue;
mod replica;
mod rescue;
mod retry;
mod ring;
mod route;
mod session;
mod staleness;
mod stored;
mod stored_batch;
mod stored_object;
mod strong;
pub mod timer;
mod tls;
mod transport;
mod typed;
pub mod types;
mod user;
pub mod zones;

pub use backup::BackupSettings;
pub use bucket::{BucketDocument, BucketList, BucketSettings};
pub use changes::{ChangeEvent, ChangeStream, ChangesQuery, MemberEvent, MemberStream, Since};
pub use cluster::{
    AvailabilityDocument, BrokenLinkDocument, CancellationDocument, ClusterDocument,
    ClusterOverview, Committed, EnduresDocument, Health, HealthState, LossesDocument,
    MAX_REGION_LAG, MemberDocument, PlanChange, PlanDocument, PlanMember, PlanMove, RegionDocument,
    RepairsDocument, StageRequest, TransitionDocument, needing_attention,
};
pub use credentials::Credentials;
pub use endpoint::{Endpoint, InvalidEndpoint};
pub use environment::{EnvironmentError, password_of_environment};
pub use error::ClientError;
pub use history::{HistoryDocument, StepDocument};
pub use keys::{KeyEntry, KeyStream, KeysQuery, ObjectStream, PrefixDeletion};
pub use locate::{LocateDocument, LocatedNode};
pub use native::order::Coordinators;
pub use node::{
    AcknowledgedLoss, Detail, DiskDocument, HintsDocument, LostChoiceDocument, NodeCapacity,
    NodeDocument, NodeReport, PartitionDocument, SinceStartDocument, UnderReplicatedDocument,
};
pub use object::{
    Change, Context, Fetched, Head, NewObject, Object, ObjectName, ReplicaCounts, RequestOptions,
    Sibling, Siblings, Versions, Written,
};
pub use outcome::Outcome;
pub use path::object_path;
pub use problem::Problem;
pub use replica::{EntryDocument, HintDocument, ReplicaDocument, StateDocument, VersionDocument};
pub use rescue::{LeftoversDocument, RescueRequest, RescueResponse, RescueSource};
pub use ring::{RingClient, RingOptions};
pub use session::Session;
pub use staleness::{
    EstimateDocument, ReplicaDelaysDocument, SpreadDocument, StaleDocument, StalenessDocument,
    StalenessQuery,
};
pub use stator_wire::secret::{ClientKey, InvalidClientKey};
pub use stored::{
    BucketPartDocument, StoredBucketDocument, StoredBucketsDocument, StoredDocument,
    StoredLevelDocument, StoredPartDocument, StoredPartReport, StoredPrefixDocument,
};
pub use stored_batch::StoredPut;
pub use stored_object::{Expiry, StoredGet, StoredObject, StoredValue, Yield};
pub use strong::{Conditions, Decided, Lease, Lock, StrongBucket, Tokens, Versioned};
pub use tls::{InvalidPem, Tls};
pub use transport::Client;
pub use typed::{Bucket, Found, Merge, TypedError};
pub use user::{SecretDocument, UserChanges, UserDocument, UsersDocument};
