//! A node's counters. Those of the core's work are derived from its observations alone, so that logs and
//! figures never disagree. The shell's own (APIs, store writer, queues) are counted where the work is
//! done.
//!
//! Invariant: counting takes no lock and no memory. Each shard has its own counters on their own cache
//! lines, and the reader adds them up ([`NodeStats`]). Only the counts by bucket take a lock, one for each shard.

mod apis;
mod buckets;
mod histogram;
mod writer;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::effect::MembershipObservation;
use stator_core::protocol::effect::Headroom;
use stator_core::protocol::observe::Observation;
use stator_core::protocol::request::{Outcome, ReplicaCounts, RequestError};
use stator_core::protocol::store::StoreStats;
use stator_core::time::{Instant, WallTime};

use crate::lock::lock;

pub use apis::{Api, ApiStats, OperationKind, RequestOutcome, RequestStats};
pub use buckets::{BucketLoad, BucketStats};
pub use histogram::Distribution;
pub use writer::WriterStats;

pub(crate) use apis::ApiCounters;
pub(crate) use buckets::BucketCounters;
pub(crate) use writer::WriterCounters;

use histogram::{Micros, SiblingCounts};

/// A node's figures at one moment. Counts are since the node's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    pub store: StoreStats,
    pub uptime: Duration,
    /// How far the system's clock is ahead of the cluster's time; negative if it is behind.
    pub clock_offset_millis: i64,
    /// Whether the disk has not answered for several seconds.
    pub is_disk_stalled: bool,
    /// None before the first measurement, and with the memory engine.
    pub disk: Option<DiskSpace>,
    /// When the last complete backup ended, if one was reported to this node. It survives restarts.
    pub last_backup: Option<WallTime>,
    pub apis: Vec<ApiStats>,
    pub buckets: BucketStats,
    pub in_flight: u64,
    pub queues: Vec<QueueStats>,
    /// Jobs from shards that wait for the store writer.
    pub writes_queued: u64,
    pub writer: WriterStats,
    /// Gets that this node coordinated and answered.
    pub gets: u64,
    pub gets_failed: u64,
    /// The duration of all gets, answered or not, in microseconds.
    pub get_micros: Distribution,
    /// Puts and deletes that this node coordinated and that were acknowledged.
    pub puts: u64,
    /// Puts and deletes that were refused: nothing was written.
    pub puts_refused: u64,
    /// Puts and deletes whose outcome is unknown.
    pub puts_indeterminate: u64,
    /// The duration of all puts, whatever their outcome, in microseconds.
    pub put_micros: Distribution,
    /// Siblings of the objects that gets returned.
    pub get_siblings: Distribution,
    /// Siblings of objects after a write was minted here.
    pub put_siblings: Distribution,
    /// Requests that reached fewer replicas than they should.
    pub shortfalls: ShortfallStats,
    /// Writes that this node minted as a replica.
    pub minted: u64,
    /// Peers' states that were merged here.
    pub merged: u64,
    /// How often a request suspected a peer that did not answer.
    pub suspicions: u64,
    /// Reads that asked one more replica because another was slow.
    pub hedged: u64,
    /// How often damaged data was found in the store.
    pub damaged: u64,
    /// Messages that could not be queued because the peer was not connected or too slow.
    pub not_sent: u64,
    /// How often a peer was considered down.
    pub peers_down: u64,
    /// How often a peer was considered up again.
    pub peers_up: u64,
}

/// The file system of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// With less free space, new values are refused.
    pub reserve_bytes: u64,
}

/// Requests coordinated here that reached fewer replicas than they should.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShortfallStats {
    /// Gets for which too few replicas could be reached.
    pub gets_unreachable: u64,
    /// Gets that too few replicas answered in time.
    pub gets_late: u64,
    /// Refused puts: too few replicas could be reached.
    pub puts_unreachable: u64,
    /// Indeterminate puts: too few replicas acknowledged in time.
    pub puts_late: u64,
    /// Puts that were acknowledged with the help of fallbacks.
    pub puts_on_fallbacks: u64,
    /// Puts that were acknowledged although the ring has fewer nodes than the bucket wants replicas.
    pub puts_on_fewer_nodes: u64,
}

/// What waits for a shard. The last three figures are from the shard's latest status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStats {
    /// Client requests that the shard has not taken yet.
    pub calls: u64,
    /// Events from other threads that the shard has not taken yet.
    pub events: u64,
    /// Peers' messages that the shard has not taken yet.
    pub messages: u64,
    /// Bytes handed to the store writer and not yet on disk.
    pub unsynced_bytes: u64,
    pub links: u64,
}

/// The counters of one shard, or of membership.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Counters {
    gets: AtomicU64,
    gets_failed: AtomicU64,
    get_micros: Micros,
    puts: AtomicU64,
    puts_refused: AtomicU64,
    puts_indeterminate: AtomicU64,
    put_micros: Micros,
    get_siblings: SiblingCounts,
    put_siblings: SiblingCounts,
    gets_unreachable: AtomicU64,
    gets_late: AtomicU64,
    puts_unreachable: AtomicU64,
    puts_late: AtomicU64,
    puts_on_fallbacks: AtomicU64,
    puts_on_fewer_nodes: AtomicU64,
    minted: AtomicU64,
    merged: AtomicU64,
    suspicions: AtomicU64,
    hedged: AtomicU64,
    damaged: AtomicU64,
    not_sent: AtomicU64,
    peers_down: AtomicU64,
    peers_up: AtomicU64,
    messages: AtomicU64,
    unsynced_bytes: AtomicU64,
    links: AtomicU64,
    disk_free_bytes: AtomicU64,
    disk_reserve_bytes: AtomicU64,
    /// 0 until the disk was measured.
    disk_total_bytes: AtomicU64,
    /// When the shard last worked for a client, in seconds since the clock began, plus one; 0 if it never has.
    served: AtomicU64,
    headroom: Mutex<Headroom>,
}

impl Counters {
    /// Notes that the shard works for a client, as its coordinator or as a replica.
    pub(crate) fn serves(&self, now: Instant) {
        self.served.store(now.since(Instant::default()).as_secs() + 1, Ordering::Relaxed);
    }

    /// Whether it has done so in this second or the last.
    pub(crate) fn has_clients(&self, now: Instant) -> bool {
        self.served.load(Ordering::Relaxed) >= now.since(Instant::default()).as_secs().max(1)
    }

    pub(crate) fn set_headroom(&self, headroom: Headroom) {
        *lock(&self.headroom) = headroom;
    }

    pub(crate) fn headroom(&self) -> Headroom {
        *lock(&self.headroom)
    }

    /// Counts and logs what a shard observed. Logs refer to nodes by name.
    pub(crate) fn observe(&self, observation: &Observation, name_of: impl Fn(NodeId) -> String) {
        match observation {
            Observation::GetFinished { key, elapsed: took, result } => {
                self.get_micros.add(micros(*took));
                self.got(result.as_ref());
                tracing::trace!(%key, ?took, ?result, "get finished");
            }
            Observation::PutFinished { key, elapsed: took, result } => {
                self.put_micros.add(micros(*took));
                self.put(result.as_ref());
                tracing::trace!(%key, ?took, ?result, "put finished");
            }
            Observation::Minted { key, dot, siblings } => {
                add(&self.minted, 1);
                self.put_siblings.add(u64::from(*siblings));
                tracing::trace!(%key, ?dot, siblings, "minted");
            }
            Observation::Merged { key, siblings } => {
                add(&self.merged, 1);
                tracing::trace!(%key, siblings, "merged");
            }
            Observation::PeerSuspected(peer) => {
                add(&self.suspicions, 1);
                tracing::debug!(peer = %name_of(*peer), "a peer did not answer in time");
            }
            Observation::Hedged { request, to } => {
                add(&self.hedged, 1);
                tracing::trace!(?request, to = %name_of(*to), "hedged");
            }
            Observation::Damaged { description: what } => {
                add(&self.damaged, 1);
                tracing::error!(%what, "damaged data was found and was not returned to any client");
            }
            // The HTTP API's history logs one line for all refilled partitions together.
            Observation::Refilled(partition) => {
                tracing::debug!(partition = partition.get(), "refilled: it counts in reads again");
            }
            Observation::HintStored { key, owner } => {
                tracing::debug!(%key, owner = %name_of(*owner), "a hint was stored");
            }
            Observation::HintDelivered { key, owner } => {
                tracing::debug!(%key, owner = %name_of(*owner), "a hint was delivered");
            }
            Observation::ReadRepaired { key, replica } => {
                tracing::debug!(%key, replica = %name_of(*replica), "a read repaired a replica");
            }
            Observation::Exchanged { peer, partition, transferred } => {
                let partition = partition.get();
                tracing::debug!(peer = %name_of(*peer), partition, ?transferred, "a partition was compared");
            }
            Observation::DamageHealed { key } => {
                tracing::warn!(%key, "a damaged object was replaced by its peers' states");
            }
            Observation::TreeDrifted(partition) => {
                tracing::error!(
                    partition = partition.get(),
                    "the Merkle tree of a partition did not match its objects and was corrected"
                );
            }
            other => tracing::debug!(?other, "observed"),
        }
    }

    pub(crate) fn observe_membership(
        &self,
        observation: &MembershipObservation,
        name_of: impl Fn(NodeId) -> String,
    ) {
        match observation {
            MembershipObservation::RingForced(version) => {
                tracing::error!(
                    version = version.0,
                    "an operator forced a ring without the majority of its members; if those are \
                     still running, there are now two clusters: stop them"
                );
            }
            MembershipObservation::RingSettled(version) => {
                tracing::info!(version = version.0, "all partitions of the ring are settled");
            }
            MembershipObservation::RingAdopted(version) => {
                tracing::info!(version = version.0, "a new ring is in use");
            }
            MembershipObservation::PeerDown(peer) => {
                add(&self.peers_down, 1);
                tracing::warn!(peer = %name_of(*peer), "a peer does not answer");
            }
            MembershipObservation::PeerUp(peer) => {
                add(&self.peers_up, 1);
                tracing::info!(peer = %name_of(*peer), "a peer answers again");
            }
            MembershipObservation::ForeignCluster { node, cluster } => {
                let node = name_of(*node);
                tracing::warn!(%node, %cluster, "ignoring a node of another cluster");
            }
            MembershipObservation::JoinStaged(node) => {
                let node = name_of(*node);
                tracing::info!(
                    %node,
                    "a join is staged: run `stator cluster plan` on a member, then commit it"
                );
            }
            MembershipObservation::ClockSkewed { offset_millis } => {
                tracing::warn!(
                    seconds_ahead = *offset_millis as f64 / 1000.0,
                    "the system's clock differs from the cluster's time, which this node uses instead: check NTP"
                );
            }
            MembershipObservation::ClockRecovered => {
                tracing::info!("the system's clock agrees with the cluster's time again");
            }
            MembershipObservation::UsersIgnored(node) => {
                tracing::error!(
                    node = %name_of(*node),
                    "a node runs a version that knows no users: every client that reaches it may do everything; \
                     upgrade it"
                );
            }
            other => tracing::debug!(?other, "observed"),
        }
    }

    pub(crate) fn not_sent(&self) {
        add(&self.not_sent, 1);
    }

    /// Updates the queue lengths and the number of connections, as of the shard's status.
    pub(crate) fn waiting(&self, messages: usize, unsynced_bytes: usize, links: usize) {
        let set = |gauge: &AtomicU64, to: usize| gauge.store(to as u64, Ordering::Relaxed);
        set(&self.messages, messages);
        set(&self.unsynced_bytes, unsynced_bytes);
        set(&self.links, links);
    }

    pub(crate) fn set_disk_space(&self, space: DiskSpace) {
        self.disk_free_bytes.store(space.free_bytes, Ordering::Relaxed);
        self.disk_reserve_bytes.store(space.reserve_bytes, Ordering::Relaxed);
        self.disk_total_bytes.store(space.total_bytes, Ordering::Release);
    }

    /// The disk, as the shard has last measured it.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        let total_bytes = self.disk_total_bytes.load(Ordering::Acquire);
        (total_bytes > 0).then(|| DiskSpace {
            free_bytes: self.disk_free_bytes.load(Ordering::Relaxed),
            total_bytes,
            reserve_bytes: self.disk_reserve_bytes.load(Ordering::Relaxed),
        })
    }

    /// The shard's queues, given the lengths of `calls` and `events`.
    pub(crate) fn queues(&self, calls: usize, events: usize) -> QueueStats {
        let read = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed);
        QueueStats {
            calls: calls as u64,
            events: events as u64,
            messages: read(&self.messages),
            unsynced_bytes: read(&self.unsynced_bytes),
            links: read(&self.links),
        }
    }

    pub(crate) fn add_to(&self, stats: &mut NodeStats) {
        let to = |sum: &mut u64, counter: &AtomicU64| *sum += counter.load(Ordering::Relaxed);
        to(&mut stats.gets, &self.gets);
        to(&mut stats.gets_failed, &self.gets_failed);
        stats.get_micros.absorb(self.get_micros.read());
        to(&mut stats.puts, &self.puts);
        to(&mut stats.puts_refused, &self.puts_refused);
        to(&mut stats.puts_indeterminate, &self.puts_indeterminate);
        stats.put_micros.absorb(self.put_micros.read());
        stats.get_siblings.absorb(self.get_siblings.read());
        stats.put_siblings.absorb(self.put_siblings.read());
        let short = &mut stats.shortfalls;
        to(&mut short.gets_unreachable, &self.gets_unreachable);
        to(&mut short.gets_late, &self.gets_late);
        to(&mut short.puts_unreachable, &self.puts_unreachable);
        to(&mut short.puts_late, &self.puts_late);
        to(&mut short.puts_on_fallbacks, &self.puts_on_fallbacks);
        to(&mut short.puts_on_fewer_nodes, &self.puts_on_fewer_nodes);
        to(&mut stats.minted, &self.minted);
        to(&mut stats.merged, &self.merged);
        to(&mut stats.suspicions, &self.suspicions);
        to(&mut stats.hedged, &self.hedged);
        to(&mut stats.damaged, &self.damaged);
        to(&mut stats.not_sent, &self.not_sent);
        to(&mut stats.peers_down, &self.peers_down);
        to(&mut stats.peers_up, &self.peers_up);
    }

    fn got(&self, result: Result<&u32, &RequestError>) {
        match result {
            Ok(siblings) => {
                add(&self.gets, 1);
                self.get_siblings.add(u64::from(*siblings));
            }
            Err(error) => {
                add(&self.gets_failed, 1);
                short(error, &self.gets_unreachable, &self.gets_late);
            }
        }
    }

    fn put(&self, result: Result<&ReplicaCounts, &RequestError>) {
        let error = match result {
            Ok(answered) => {
                add(&self.puts, 1);
                if answered.fallbacks > 0 {
                    add(&self.puts_on_fallbacks, 1);
                }
                if answered.existing < answered.configured {
                    add(&self.puts_on_fewer_nodes, 1);
                }
                return;
            }
            Err(error) => error,
        };
        short(error, &self.puts_unreachable, &self.puts_late);
        match error.outcome() {
            Outcome::Refused => add(&self.puts_refused, 1),
            Outcome::Indeterminate => add(&self.puts_indeterminate, 1),
        }
    }
}

/// Counts an error that is due to missing replicas.
fn short(error: &RequestError, unreachable: &AtomicU64, late: &AtomicU64) {
    match error {
        RequestError::NotEnoughReplicas { .. } => add(unreachable, 1),
        error if error.is_timeout() => add(late, 1),
        _ => {}
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
