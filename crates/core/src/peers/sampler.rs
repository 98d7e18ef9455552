//! Samples a shard's puts to measure the latency of the local sync and of each replica's acknowledgement,
//! including those that arrive long after the put has completed.

use std::fmt;
use std::time::Duration;

use crate::identity::NodeId;
use crate::protocol::message::{AckStage, ReplicateRefusal, RequestId};
use crate::staleness::WriteDelays;
use crate::time::{Deadline, Instant};

/// How many puts can be measured at once. A put whose slot is occupied is skipped.
const SLOTS: usize = 64;
/// The minimum time between samples, so that a busy shard's samples span the last 30 seconds rather than the
/// last second.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// How long to wait for an acknowledgement. Equals the maximum deadline, so that slow acknowledgements are
/// included.
const ACK_TIMEOUT: Duration = Deadline::MAX_TIMEOUT;

/// A put that is being measured.
#[derive(Clone, Copy, Debug)]
struct SampledPut {
    request: RequestId,
    started_at: Instant,
    /// The outstanding acknowledgements, counting the replicas and the local sync.
    pending_acks: u8,
}

/// The puts being measured, and the results so far.
#[derive(Clone)]
pub struct DelaySampler {
    slots: [Option<SampledPut>; SLOTS],
    next_sample_at: Instant,
    delays: WriteDelays,
}

/// Prints no fields. The simulator's state exploration compares states by their `Debug` output, and should
/// ignore measurements, which never affect a request.
impl fmt::Debug for DelaySampler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelaySampler").finish_non_exhaustive()
    }
}

impl Default for DelaySampler {
    fn default() -> Self {
        Self {
            slots: [None; SLOTS],
            next_sample_at: Instant::default(),
            delays: WriteDelays::default(),
        }
    }
}

impl DelaySampler {
    /// Starts measuring a put that is sent to this many replicas, if a sample is due.
    pub fn start(&mut self, now: Instant, request: RequestId, replicas: usize) {
        if now < self.next_sample_at || replicas == 0 {
            return;
        }
        let slot = &mut self.slots[slot_of(request)];
        if slot.is_some_and(|put| now.since(put.started_at) < ACK_TIMEOUT) {
            return;
        }
        let pending_acks = u8::try_from(replicas + 1).unwrap_or(u8::MAX);
        *slot = Some(SampledPut { request, started_at: now, pending_acks });
        self.next_sample_at = now.after(MIN_SAMPLE_INTERVAL);
    }

    pub fn on_synced(&mut self, now: Instant, request: RequestId) {
        if let Some(elapsed) = self.record_ack(now, request) {
            self.delays.own_syncs.record(elapsed);
        }
    }

    /// Records a replica's response. `service_time` is the time spent on the replica. A refused put is not
    /// representative, so its measurement is abandoned.
    pub fn on_response(
        &mut self,
        now: Instant,
        from: NodeId,
        request: RequestId,
        stage: Result<AckStage, ReplicateRefusal>,
        service_time: Option<Duration>,
    ) {
        let service_time = match (stage, service_time) {
            (Ok(AckStage::Received), _) => return,
            (Ok(AckStage::Durable), Some(service_time)) => service_time,
            (Ok(AckStage::Durable), None) | (Err(_), _) => return self.forget(request),
        };
        if let Some(elapsed) = self.record_ack(now, request) {
            let replica = self.delays.replicas.entry(from).or_default();
            replica.round_trips.record(elapsed.saturating_sub(service_time));
            replica.syncs.record(service_time);
        }
    }

    fn forget(&mut self, request: RequestId) {
        self.slots[slot_of(request)].take_if(|put| put.request == request);
    }

    /// Keeps only the results of the nodes for which `keep` is true.
    pub fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.delays.replicas.retain(|&node, _| keep(node));
    }

    pub const fn delays(&self) -> &WriteDelays {
        &self.delays
    }

    /// Counts an acknowledgement. Returns the time since the put started, if it is being measured.
    fn record_ack(&mut self, now: Instant, request: RequestId) -> Option<Duration> {
        let slot = &mut self.slots[slot_of(request)];
        let put = slot.as_mut().filter(|put| put.request == request)?;
        let elapsed = now.since(put.started_at);
        put.pending_acks -= 1;
        if put.pending_acks == 0 {
            *slot = None;
        }
        Some(elapsed)
    }
}

/// The slot for a request. Ids are consecutive, so a simple modulo spreads them well.
const fn slot_of(request: RequestId) -> usize {
    request.to_bits() as usize % SLOTS
}
