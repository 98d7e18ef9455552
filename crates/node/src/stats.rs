//! A node's counters. Core counters are derived solely from the core's observations, so that logs and metrics
//! never disagree. Shell counters (APIs, store writer, queues) are updated where the work is done.
//!
//! Invariant: counting neither locks nor allocates. Each shard has its own counters on separate cache lines,
//! and the reader sums them ([`NodeStats`]). The exception is the per-bucket counts, which take a per-shard
//! lock.

mod apis;
mod buckets;
mod histogram;
mod writer;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use histogram::{LatencyHistogram, SiblingHistogram};
use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::membership::effect::MembershipObservation;
use stator_core::protocol::effect::Headroom;
use stator_core::protocol::observe::Observation;
use stator_core::protocol::request::{Outcome, ReplicaCounts, RequestError};
use stator_core::protocol::store::StoreStats;
use stator_core::time::{Instant, WallTime};

pub use apis::{Api, ApiStats, OperationKind, RequestOutcome, RequestStats};
pub use buckets::{BucketLoad, BucketStats};
pub use histogram::Distribution;
pub use writer::WriterStats;

pub(crate) use apis::ApiCounters;
pub(crate) use buckets::BucketCounters;
pub(crate) use writer::WriterCounters;

/// A snapshot of a node's statistics. Counts are since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    pub store: StoreStats,
    pub uptime: Duration,
    /// How far the system clock is ahead of cluster time; negative if it is behind.
    pub clock_offset_millis: i64,
    /// Whether the disk has been unresponsive for several seconds.
    pub is_disk_stalled: bool,
    /// None before the first measurement, and with the memory engine.
    pub disk: Option<DiskSpace>,
    /// When the last complete backup ended, if one was reported to this node. It survives restarts.
    pub last_backup: Option<WallTime>,
    /// When this node was last declared to be restored together with its whole cluster.
    pub last_rollback: Option<WallTime>,
    pub apis: Vec<ApiStats>,
    pub buckets: BucketStats,
    pub in_flight: u64,
    pub queues: Vec<QueueStats>,
    /// Jobs queued for the store writer.
    pub writes_queued: u64,
    pub writer: WriterStats,
    /// Successful gets that this node coordinated.
    pub gets: u64,
    pub gets_failed: u64,
    /// The duration of all gets, including failed ones, in microseconds.
    pub get_micros: Distribution,
    /// Puts and deletes that this node coordinated and that were acknowledged.
    pub puts: u64,
    /// Puts and deletes that were refused: nothing was written.
    pub puts_refused: u64,
    /// Puts and deletes whose outcome is unknown.
    pub puts_indeterminate: u64,
    /// The duration of all puts, whatever their outcome, in microseconds.
    pub put_micros: Distribution,
    /// Sibling counts of the objects returned by gets.
    pub get_siblings: Distribution,
    /// Sibling counts of objects just after a write was minted here.
    pub put_siblings: Distribution,
    /// Requests that reached fewer replicas than they should.
    pub shortfalls: ShortfallStats,
    /// Writes that this node minted as a replica.
    pub minted: u64,
    /// Peers' states that were merged here.
    pub merged: u64,
    /// How often a peer was suspected because it didn't respond to a request.
    pub suspicions: u64,
    /// Reads that queried an extra replica because another was slow.
    pub hedged: u64,
    /// How often damaged data was found in the store.
    pub damaged: u64,
    /// Messages that could not be queued because the peer was not connected or too slow.
    pub send_failures: u64,
    /// How often a peer was considered down.
    pub peers_down: u64,
    /// How often a peer was considered up again.
    pub peers_up: u64,
}

/// Space on the store's file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// New values are refused when free space falls below this.
    pub reserve_bytes: u64,
}

/// Requests coordinated here that reached fewer replicas than they should.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShortfallStats {
    /// Gets for which too few replicas could be reached.
    pub gets_unreachable: u64,
    /// Gets for which too few replicas responded in time.
    pub gets_timed_out: u64,
    /// Refused puts: too few replicas could be reached.
    pub puts_unreachable: u64,
    /// Indeterminate puts: too few replicas acknowledged in time.
    pub puts_timed_out: u64,
    /// Puts that were acknowledged with the help of fallbacks.
    pub puts_on_fallbacks: u64,
    /// Puts that were acknowledged although the ring has fewer nodes than the bucket's `n`.
    pub puts_on_fewer_nodes: u64,
}

/// A shard's queue lengths. The last three fields are as of its latest status query.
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
    get_micros: LatencyHistogram,
    puts: AtomicU64,
    puts_refused: AtomicU64,
    puts_indeterminate: AtomicU64,
    put_micros: LatencyHistogram,
    get_siblings: SiblingHistogram,
    put_siblings: SiblingHistogram,
    gets_unreachable: AtomicU64,
    gets_timed_out: AtomicU64,
    puts_unreachable: AtomicU64,
    puts_timed_out: AtomicU64,
    puts_on_fallbacks: AtomicU64,
    puts_on_fewer_nodes: AtomicU64,
    minted: AtomicU64,
    merged: AtomicU64,
    suspicions: AtomicU64,
    hedged: AtomicU64,
    damaged: AtomicU64,
    send_failures: AtomicU64,
    peers_down: AtomicU64,
    peers_up: AtomicU64,
    messages: AtomicU64,
    unsynced_bytes: AtomicU64,
    links: AtomicU64,
    disk_free_bytes: AtomicU64,
    disk_reserve_bytes: AtomicU64,
    /// 0 until the disk has been measured.
    disk_total_bytes: AtomicU64,
    /// When the shard last served a client, as seconds of uptime plus one; 0 means never.
    last_served_secs: AtomicU64,
    headroom: Mutex<Headroom>,
}

impl Counters {
    /// Records that the shard is serving a client, as coordinator or replica.
    pub(crate) fn record_client_activity(&self, now: Instant) {
        self.last_served_secs.store(now.since(Instant::default()).as_secs() + 1, Ordering::Relaxed);
    }

    /// Whether the shard has served a client in the current or previous second.
    pub(crate) fn has_clients(&self, now: Instant) -> bool {
        self.last_served_secs.load(Ordering::Relaxed)
            >= now.since(Instant::default()).as_secs().max(1)
    }

    pub(crate) fn set_headroom(&self, headroom: Headroom) {
        *self.headroom.lock() = headroom;
    }

    pub(crate) fn headroom(&self) -> Headroom {
        *self.headroom.lock()
    }

    /// Counts and logs what a shard observed. Logs refer to nodes by name.
    pub(crate) fn observe(&self, observation: &Observation, name_of: impl Fn(NodeId) -> String) {
        match observation {
            Observation::GetFinished { key, elapsed, result } => {
                self.get_micros.add(micros(*elapsed));
                self.record_get(result.as_ref());
                tracing::trace!(key = key.for_logs(), took = ?elapsed, ?result, "get finished");
            }
            Observation::PutFinished { key, elapsed, result } => {
                self.put_micros.add(micros(*elapsed));
                self.record_put(result.as_ref());
                tracing::trace!(key = key.for_logs(), took = ?elapsed, ?result, "put finished");
            }
            Observation::Minted { key, dot, siblings } => {
                add(&self.minted, 1);
                self.put_siblings.add(u64::from(*siblings));
                tracing::trace!(key = key.for_logs(), ?dot, siblings, "minted");
            }
            Observation::Merged { key, siblings } => {
                add(&self.merged, 1);
                tracing::trace!(key = key.for_logs(), siblings, "merged");
            }
            Observation::PeerSuspected(peer) => {
                add(&self.suspicions, 1);
                tracing::debug!(peer = %name_of(*peer), "a peer did not answer in time");
            }
            Observation::Hedged { request, to } => {
                add(&self.hedged, 1);
                tracing::trace!(?request, to = %name_of(*to), "hedged");
            }
            Observation::Damaged { description } => {
                add(&self.damaged, 1);
                tracing::error!(what = %description, "damaged data was found and was not returned to any client");
            }
            // Debug level only, because the HTTP API's history logs a single line for all refilled
            // partitions.
            Observation::Refilled(partition) => {
                tracing::debug!(partition = partition.get(), "refilled: it counts in reads again");
            }
            Observation::TotalLoss(partitions) => tracing::error!(
                partitions,
                "all owners had lost these partitions, so objects may be missing: keep any store that was \
                 set aside, restore a backup, and then run `stator cluster acknowledge-loss`"
            ),
            Observation::HintStored { key, owner } => {
                tracing::debug!(key = key.for_logs(), owner = %name_of(*owner), "a hint was stored");
            }
            Observation::HintDelivered { key, owner } => {
                tracing::debug!(key = key.for_logs(), owner = %name_of(*owner), "a hint was delivered");
            }
            Observation::ReadRepaired { key, replica } => {
                tracing::debug!(key = key.for_logs(), replica = %name_of(*replica), "a read repaired a replica");
            }
            Observation::Exchanged { peer, partition, transferred } => {
                let partition = partition.get();
                tracing::debug!(peer = %name_of(*peer), partition, ?transferred, "a partition was compared");
            }
            Observation::DamageHealed { key } => {
                tracing::warn!(
                    key = key.for_logs(),
                    "a damaged object was replaced by its peers' states"
                );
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
            MembershipObservation::ChangeHalted(version) => {
                tracing::warn!(
                    version = version.0,
                    "cancelling the ring change, since all new owners of a partition are dead"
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
            other => tracing::debug!(?other, "observed"),
        }
    }

    pub(crate) fn record_send_failure(&self) {
        add(&self.send_failures, 1);
    }

    /// Updates the queue and connection gauges. Called on each status query.
    pub(crate) fn set_queue_gauges(&self, messages: usize, unsynced_bytes: usize, links: usize) {
        let set = |gauge: &AtomicU64, value: usize| gauge.store(value as u64, Ordering::Relaxed);
        set(&self.messages, messages);
        set(&self.unsynced_bytes, unsynced_bytes);
        set(&self.links, links);
    }

    pub(crate) fn set_disk_space(&self, space: DiskSpace) {
        self.disk_free_bytes.store(space.free_bytes, Ordering::Relaxed);
        self.disk_reserve_bytes.store(space.reserve_bytes, Ordering::Relaxed);
        self.disk_total_bytes.store(space.total_bytes, Ordering::Release);
    }

    /// The shard's latest measurement of disk space.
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
        let accumulate =
            |sum: &mut u64, counter: &AtomicU64| *sum += counter.load(Ordering::Relaxed);
        accumulate(&mut stats.gets, &self.gets);
        accumulate(&mut stats.gets_failed, &self.gets_failed);
        stats.get_micros.merge(self.get_micros.read());
        accumulate(&mut stats.puts, &self.puts);
        accumulate(&mut stats.puts_refused, &self.puts_refused);
        accumulate(&mut stats.puts_indeterminate, &self.puts_indeterminate);
        stats.put_micros.merge(self.put_micros.read());
        stats.get_siblings.merge(self.get_siblings.read());
        stats.put_siblings.merge(self.put_siblings.read());
        let shortfalls = &mut stats.shortfalls;
        accumulate(&mut shortfalls.gets_unreachable, &self.gets_unreachable);
        accumulate(&mut shortfalls.gets_timed_out, &self.gets_timed_out);
        accumulate(&mut shortfalls.puts_unreachable, &self.puts_unreachable);
        accumulate(&mut shortfalls.puts_timed_out, &self.puts_timed_out);
        accumulate(&mut shortfalls.puts_on_fallbacks, &self.puts_on_fallbacks);
        accumulate(&mut shortfalls.puts_on_fewer_nodes, &self.puts_on_fewer_nodes);
        accumulate(&mut stats.minted, &self.minted);
        accumulate(&mut stats.merged, &self.merged);
        accumulate(&mut stats.suspicions, &self.suspicions);
        accumulate(&mut stats.hedged, &self.hedged);
        accumulate(&mut stats.damaged, &self.damaged);
        accumulate(&mut stats.send_failures, &self.send_failures);
        accumulate(&mut stats.peers_down, &self.peers_down);
        accumulate(&mut stats.peers_up, &self.peers_up);
    }

    fn record_get(&self, result: Result<&u32, &RequestError>) {
        match result {
            Ok(siblings) => {
                add(&self.gets, 1);
                self.get_siblings.add(u64::from(*siblings));
            }
            Err(error) => {
                add(&self.gets_failed, 1);
                record_shortfall(error, &self.gets_unreachable, &self.gets_timed_out);
            }
        }
    }

    fn record_put(&self, result: Result<&ReplicaCounts, &RequestError>) {
        let error = match result {
            Ok(replicas) => {
                add(&self.puts, 1);
                if replicas.fallbacks > 0 {
                    add(&self.puts_on_fallbacks, 1);
                }
                if replicas.existing < replicas.configured {
                    add(&self.puts_on_fewer_nodes, 1);
                }
                return;
            }
            Err(error) => error,
        };
        record_shortfall(error, &self.puts_unreachable, &self.puts_timed_out);
        match error.outcome() {
            Outcome::Refused => add(&self.puts_refused, 1),
            Outcome::Indeterminate => add(&self.puts_indeterminate, 1),
        }
    }
}

/// Counts an error that is due to missing replicas.
fn record_shortfall(error: &RequestError, unreachable: &AtomicU64, timed_out: &AtomicU64) {
    match error {
        RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. } => {
            add(unreachable, 1);
        }
        error if error.is_timeout() => add(timed_out, 1),
        _ => {}
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
