//! Requests for keys in key order, and their pages.

use stator_core::identity::NodeId;
use stator_core::object::Generation;
use stator_core::protocol::keys::{KeysPage, KeysRequest};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::token::Partition;

use super::field::{Field, bucket, byte, key, partition, positive_byte};
use super::generated::peer::{Keys, KeysAnswered, KeysPageMessage};
use crate::error::WireError;

fn numbers(partitions: &[Partition]) -> Vec<u32> {
    partitions.iter().map(|partition| partition.get()).collect()
}

fn partitions(field: Field, numbers: &[u32]) -> Result<Vec<Partition>, WireError> {
    numbers.iter().map(|&number| partition(field, number)).collect()
}

impl Keys {
    pub(super) fn of(request: RequestId, asked: &KeysRequest) -> Self {
        Self {
            request: request.to_bits(),
            node: asked.node.get(),
            shard: asked.shard.into(),
            bucket: asked.bucket.as_bytes().clone(),
            prefix: asked.prefix.clone(),
            after: asked.after.as_ref().map(|after| after.as_bytes().clone()),
            limit: asked.limit,
            ring: asked.ring.0,
            partitions: numbers(&asked.partitions),
            unmoved: numbers(&asked.unmoved),
        }
    }
}

impl TryFrom<Keys> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Keys) -> Result<Self, WireError> {
        let asked = KeysRequest {
            node: NodeId::new(message.node),
            shard: byte("keys.shard", message.shard)?,
            bucket: bucket("keys.bucket", message.bucket)?,
            prefix: message.prefix,
            after: message.after.map(|after| key("keys.after", after)).transpose()?,
            limit: message.limit,
            ring: RingVersion(message.ring),
            partitions: partitions("keys.partitions", &message.partitions)?,
            unmoved: partitions("keys.unmoved", &message.unmoved)?,
        };
        Ok(Self::Keys { request: RequestId::from_bits(message.request), body: Box::new(asked) })
    }
}

impl KeysAnswered {
    pub(super) fn of(request: RequestId, page: Option<&KeysPage>) -> Self {
        let page = page.map(|page| KeysPageMessage {
            generation: page.generation.0,
            shards: page.shards.into(),
            is_building: page.is_building,
            partitions: numbers(&page.partitions),
            entries: page.entries.iter().map(Into::into).collect(),
            reached: page.end_key.as_ref().map(|reached| reached.as_bytes().clone()),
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
            partitions: partitions("keys_page.partitions", &page.partitions)?,
            entries: page.entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            end_key: page.reached.map(|reached| key("keys_page.reached", reached)).transpose()?,
            evidence: page.evidence.map(TryInto::try_into).transpose()?,
        })
    }
}

impl TryFrom<KeysAnswered> for ShardMessage {
    type Error = WireError;

    fn try_from(message: KeysAnswered) -> Result<Self, WireError> {
        let page = message.page.map(KeysPage::try_from).transpose()?.map(Box::new);
        Ok(Self::KeysResponse { request: RequestId::from_bits(message.request), page })
    }
}
