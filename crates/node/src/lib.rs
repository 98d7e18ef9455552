//! A node: threads, sockets, timers and files around the pure core.
//!
//! The core makes all decisions, and this shell performs the I/O (section 5 of the paper; ARCHITECTURE.md,
//! "How a node runs"):
//!
//! ```text
//! client APIs ──> NodeHandle ──> shard threads ──> store writer ──> store
//!                    │           (own sockets)        (one sync per group of batches)
//!                    └──> membership thread ──> identity/
//!                         (gossip, listener)
//! ```
//!
//! Invariants: the boot number is incremented durably before anything else happens (rule 19, lost data);
//! nothing is reported as durable before its sync; a failed send is reported to its sender immediately; every
//! queue is bounded; a thread that can no longer do its work fails the node.

mod backup_pacer;
mod bind;
mod calls;
mod clients;
mod clock;
mod config;
mod disk;
mod error;
mod failure;
mod first_release;
mod freeze;
mod handle;
mod identity;
mod inbox;
mod key_locks;
mod links;
mod listener;
mod log_limit;
mod mail;
mod me;
mod membership;
mod node;
mod offline;
pub mod open_files;
mod owner;
mod peer_contact;
mod pubsub;
mod pubsub_peers;
mod reader_slots;
mod request_tag;
mod resolver;
mod restore;
mod salvage;
mod scrubber;
mod service;
mod shard;
mod shutdown;
mod slow;
#[cfg(feature = "otlp")]
mod span;
#[cfg(not(feature = "otlp"))]
#[path = "no_spans.rs"]
mod span;
mod stats;
mod store_writer;
mod top;
mod trace;
mod turns;
mod wakeups;
mod warming;
mod watchdog;

pub use bind::bind;
pub use clients::ClientConnection;
pub use clock::cluster_time;
pub use config::{DiskReserve, Engine, FoundingMode, NodeConfig};
pub use error::{Rollback, StartError};
pub use freeze::{FreezeDetector, FreezeWatcher};
pub use handle::{NodeHandle, Readiness, ResponseFuture};
pub use key_locks::KeyGuard;
pub use log_limit::LogLimit;
pub use node::Node;
pub use offline::{OfflineStore, OwnStore, knows_cluster};
pub use pubsub::{PubSub, Subscribers};
pub use request_tag::RequestTag;
pub use restore::{RestoreOutcome, RestoreScope, declare_restore};
pub use salvage::{AcceptedLoss, accept_loss};
pub use service::ServiceLevel;
pub use span::Traces;
#[cfg(feature = "otlp")]
pub use span::{Attribute, Span, SpanId, SpanIds, SpanKind, SpanSink, TraceId, TraceParent};
pub use stator_core::hints::HintLimits;
pub use stator_core::time::BytesPerSecond;
pub use stats::{
    Api, ApiStats, BucketLoad, BucketStats, DiskSpace, Distribution, NodeStats, OperationKind,
    QueueStats, RequestOutcome, RequestStats, ShortfallStats, WriterStats,
};
pub use top::{TopKey, TopKeys};
