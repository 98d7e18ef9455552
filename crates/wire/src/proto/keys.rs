//! Requests and response pages for listing keys in sorted order.

use stator_core::identity::NodeId;
use stator_core::object::Generation;
use stator_core::protocol::keys::{KeyBounds, KeysPage, KeysRequest};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::token::Partition;

use super::field::{Field, bucket, byte, key, partition, positive_byte};
use super::generated::peer::{Keys, KeysPageMessage, KeysResponseMessage};
use crate::error::WireError;

fn encode_partitions(partitions: &[Partition]) -> Vec<u32> {
    partitions.iter().map(|partition| partition.get()).collect()
}

fn decode_partitions(field: Field, indices: &[u32]) -> Result<Vec<Partition>, WireError> {
    indices.iter().map(|&index| partition(field, index)).collect()
}

impl Keys {
    pub(super) fn new(request: RequestId, body: &KeysRequest) -> Self {
        Self {
            request: request.to_bits(),
            node: body.node.get(),
            shard: body.shard.into(),
            bucket: body.bucket.as_bytes().clone(),
            prefix: body.prefix.clone(),
            start: body.bounds.start.clone(),
            end: body.bounds.end.clone(),
            is_descending: body.bounds.is_descending,
            after: body.after.as_ref().map(|after| after.as_bytes().clone()),
            limit: body.limit,
            ring: body.ring.0,
            partitions: encode_partitions(&body.partitions),
            unmoved: encode_partitions(&body.unmoved),
        }
    }
}

impl TryFrom<Keys> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Keys) -> Result<Self, WireError> {
        let body = KeysRequest {
            node: NodeId::new(message.node),
            shard: byte("keys.shard", message.shard)?,
            bucket: bucket("keys.bucket", message.bucket)?,
            prefix: message.prefix,
            bounds: KeyBounds {
                start: message.start,
                end: message.end,
                is_descending: message.is_descending,
            },
            after: message.after.map(|after| key("keys.after", after)).transpose()?,
            limit: message.limit,
            ring: RingVersion(message.ring),
            partitions: decode_partitions("keys.partitions", &message.partitions)?,
            unmoved: decode_partitions("keys.unmoved", &message.unmoved)?,
        };
        Ok(Self::Keys { request: RequestId::from_bits(message.request), body: Box::new(body) })
    }
}

impl KeysResponseMessage {
    pub(super) fn new(request: RequestId, page: Option<&KeysPage>) -> Self {
        let page = page.map(|page| KeysPageMessage {
            generation: page.generation.0,
            shards: page.shards.into(),
            is_building: page.is_building,
            partitions: encode_partitions(&page.partitions),
            entries: page.entries.iter().map(Into::into).collect(),
            end_key: page.end_key.as_ref().map(|end_key| end_key.as_bytes().clone()),
            evidence: page.evidence.as_ref().map(Into::into),
        });
        Self { request: request.to_bits(), page }
    }
}

impl TryFrom<KeysPageMessage> for KeysPage {
    type Error = WireError;

    fn try_from(page: KeysPageMessage) -> Result<Self, WireError> {
        Ok(Self {
            generation: Generation(page.generation),
            shards: positive_byte("keys_page.shards", page.shards)?,
            is_building: page.is_building,
            partitions: decode_partitions("keys_page.partitions", &page.partitions)?,
            entries: page.entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            end_key: page.end_key.map(|end_key| key("keys_page.end_key", end_key)).transpose()?,
            evidence: page.evidence.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<KeysResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: KeysResponseMessage) -> Result<Self, WireError> {
        let page = message.page.map(KeysPage::try_from).transpose()?.map(Box::new);
        Ok(Self::KeysResponse { request: RequestId::from_bits(message.request), page })
    }
}
