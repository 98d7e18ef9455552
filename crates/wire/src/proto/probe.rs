//! Probes between shards, and the marks and deadlines that other messages carry.

use stator_core::identity::BootNumber;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::protocol::probe::{ProbeResponse, ProcessTime};
use stator_core::time::Instant;

use super::generated::peer::{MarkMessage, Probe, ProbeResponseMessage, ProcessTimeMessage};

pub(super) fn encode_mark(mark: Mark) -> Option<MarkMessage> {
    (mark != Mark::default()).then_some(MarkMessage { boot: mark.boot.0, syncs: mark.syncs })
}

/// Decodes a sync mark. Falls back to the default, since older releases don't send a mark.
pub(super) fn decode_mark(message: Option<MarkMessage>) -> Mark {
    message
        .map(|message| Mark { boot: BootNumber(message.boot), syncs: message.syncs })
        .unwrap_or_default()
}

impl From<ProcessTime> for ProcessTimeMessage {
    fn from(time: ProcessTime) -> Self {
        Self { boot: time.boot.0, micros: time.instant.as_micros() }
    }
}

impl From<ProcessTimeMessage> for ProcessTime {
    fn from(time: ProcessTimeMessage) -> Self {
        Self { boot: BootNumber(time.boot), instant: Instant::from_micros(time.micros) }
    }
}

impl Probe {
    pub(super) fn new(request: RequestId, shard: u8, mark: Mark) -> Self {
        Self { request: request.to_bits(), shard: shard.into(), mark: encode_mark(mark) }
    }
}

impl From<Probe> for ShardMessage {
    fn from(message: Probe) -> Self {
        let request = RequestId::from_bits(message.request);
        Self::Probe { request, shard: message.shard as u8, mark: decode_mark(message.mark) }
    }
}

impl ProbeResponseMessage {
    pub(super) fn new(request: RequestId, response: ProbeResponse) -> Self {
        Self {
            request: request.to_bits(),
            shard: response.shard.into(),
            shards: response.shards.into(),
            time: Some(response.time.into()),
            witnessed: encode_mark(response.witnessed),
        }
    }
}

impl From<ProbeResponseMessage> for ShardMessage {
    fn from(message: ProbeResponseMessage) -> Self {
        let response = ProbeResponse {
            shard: message.shard as u8,
            shards: message.shards as u8,
            time: message.time.map(Into::into).unwrap_or_default(),
            witnessed: decode_mark(message.witnessed),
        };
        Self::ProbeResponse { request: RequestId::from_bits(message.request), response }
    }
}
