//! Requests that one shard passes to another, and their results.

use stator_core::object::context::SealedContext;
use stator_core::object::{Generation, ObjectState, VersionCounts};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{
    Evidence, ListEntry, ListPage, ListPosition, ListRequest, MemberListing, NewValue, Precedence,
    PutRequest, PutResponse, ReplicaCounts,
};
use stator_core::time::Stamp;

use super::field::{
    bucket, byte, encode_object_key, in_range, key, object_key, partition, required,
};
use super::generated::common::{PutRequestMessage, PutResponseMessage, ReplicaCountsMessage};
use super::generated::peer::{
    EvidenceMessage, FirstMember, ListEntryMessage, ListPageMessage, ListRequestMessage,
    PartitionRound,
};
use crate::error::WireError;

impl From<&PutRequest> for PutRequestMessage {
    fn from(request: &PutRequest) -> Self {
        let (bucket, key) = encode_object_key(&request.key);
        Self {
            bucket,
            key,
            context: request.context.as_ref().map(SealedContext::to_bytes),
            value: Some((&request.value).into()),
            quorum: Some((&request.quorum).into()),
            is_above_seen: request.precedence == Precedence::AboveSeen,
            is_replacement: request.value == NewValue::Replacement,
            max_stamp: match request.precedence {
                Precedence::AtMost(stamp) => Some(stamp.to_bits()),
                _ => None,
            },
            yields_since: match request.precedence {
                Precedence::Yielding(stamp) | Precedence::Exclusive(stamp) => Some(stamp.to_bits()),
                _ => None,
            },
            is_exclusive: matches!(request.precedence, Precedence::Exclusive(_)),
        }
    }
}

impl TryFrom<PutRequestMessage> for PutRequest {
    type Error = WireError;

    fn try_from(message: PutRequestMessage) -> Result<Self, WireError> {
        Ok(Self {
            key: object_key("put_request.key", message.bucket, message.key)?,
            context: message.context.map(SealedContext::new),
            value: match required("put_request.value", message.value)?.try_into()? {
                NewValue::Tombstone if message.is_replacement => NewValue::Replacement,
                value => value,
            },
            quorum: required("put_request.quorum", message.quorum)?.try_into()?,
            precedence: match (message.max_stamp, message.yields_since) {
                (Some(bits), _) => Precedence::AtMost(Stamp::from_bits(bits)),
                (None, Some(bits)) if message.is_exclusive => {
                    Precedence::Exclusive(Stamp::from_bits(bits))
                }
                (None, Some(bits)) => Precedence::Yielding(Stamp::from_bits(bits)),
                (None, None) if message.is_above_seen => Precedence::AboveSeen,
                (None, None) => Precedence::Newest,
            },
        })
    }
}

impl From<&PutResponse> for PutResponseMessage {
    fn from(response: &PutResponse) -> Self {
        let VersionCounts { values, deletions } = response.versions.unwrap_or_default();
        let replicas = Some((&response.replicas).into());
        Self {
            context: response.context.to_bytes(),
            replicas,
            values,
            deletions,
            row: response.row.clone(),
        }
    }
}

impl TryFrom<PutResponseMessage> for PutResponse {
    type Error = WireError;

    fn try_from(message: PutResponseMessage) -> Result<Self, WireError> {
        let replicas = required("put_response.replicas", message.replicas)?.try_into()?;
        let versions =
            VersionCounts { values: message.values, deletions: message.deletions }.if_multiple();
        Ok(Self {
            context: SealedContext::new(message.context),
            replicas,
            versions,
            row: message.row,
            receipt: None,
        })
    }
}

impl From<&ReplicaCounts> for ReplicaCountsMessage {
    fn from(replicas: &ReplicaCounts) -> Self {
        Self {
            primaries: replicas.primaries.into(),
            fallbacks: replicas.fallbacks.into(),
            durable: replicas.durable.into(),
            configured: replicas.configured.into(),
            existing: replicas.existing.into(),
            regions: replicas.regions.into(),
        }
    }
}

impl TryFrom<ReplicaCountsMessage> for ReplicaCounts {
    type Error = WireError;

    fn try_from(message: ReplicaCountsMessage) -> Result<Self, WireError> {
        let primaries = byte("replicas.primaries", message.primaries)?;
        // Primaries and fallbacks are added up for display, so their sum must also fit in a `u8`.
        let max_fallbacks = u32::from(u8::MAX - primaries);
        Ok(Self {
            primaries,
            fallbacks: in_range("replicas.fallbacks", message.fallbacks, 0, max_fallbacks)? as u8,
            durable: byte("replicas.durable", message.durable)?,
            regions: byte("replicas.regions", message.regions)?,
            configured: byte("replicas.configured", message.configured)?,
            existing: byte("replicas.existing", message.existing)?,
        })
    }
}

impl From<&ListRequest> for ListRequestMessage {
    fn from(request: &ListRequest) -> Self {
        Self {
            bucket: request.bucket.as_bytes().clone(),
            partition: request.partition.get(),
            after: request.after.as_ref().map(|position| position.0.clone()),
            limit: request.limit,
            members: request.members.as_ref().map(|members| members.key.as_bytes().clone()),
            round: request.members.as_ref().map_or(0, |members| members.round.0),
            query: request
                .members
                .as_ref()
                .and_then(|members| members.query.as_ref())
                .map(Into::into),
            quorum: Some((&request.quorum).into()),
        }
    }
}

impl TryFrom<ListRequestMessage> for ListRequest {
    type Error = WireError;

    fn try_from(message: ListRequestMessage) -> Result<Self, WireError> {
        let collection_key =
            message.members.map(|name| key("list_request.members", name)).transpose()?;
        let query = message.query.map(TryInto::try_into).transpose()?;
        Ok(Self {
            members: collection_key.map(|key| MemberListing {
                key,
                round: CollectRound(message.round),
                query,
                region: None,
            }),
            bucket: bucket("list_request.bucket", message.bucket)?,
            partition: partition("list_request.partition", message.partition)?,
            after: message.after.map(ListPosition),
            limit: in_range("list_request.limit", message.limit, 1, u32::MAX)?,
            quorum: required("list_request.quorum", message.quorum)?.try_into()?,
        })
    }
}

impl From<&ListPage> for ListPageMessage {
    fn from(page: &ListPage) -> Self {
        Self {
            entries: page.entries.iter().map(ListEntryMessage::from).collect(),
            next: page.next.as_ref().map(|position| position.0.clone()),
            round: page.round.0,
            generation: page.generation.0,
            index_responses: page.index_responses.iter().map(Into::into).collect(),
            evidence: page.evidence.as_deref().map(Into::into),
        }
    }
}

impl TryFrom<ListPageMessage> for ListPage {
    type Error = WireError;

    fn try_from(page: ListPageMessage) -> Result<Self, WireError> {
        let entries =
            page.entries.into_iter().map(ListEntry::try_from).collect::<Result<_, _>>()?;
        Ok(Self {
            entries,
            next: page.next.map(ListPosition),
            round: CollectRound(page.round),
            generation: Generation(page.generation),
            index_responses: page.index_responses.into_iter().map(Into::into).collect(),
            evidence: page.evidence.map(Evidence::try_from).transpose()?.map(Box::new),
        })
    }
}

impl From<&Evidence> for EvidenceMessage {
    fn from(evidence: &Evidence) -> Self {
        let rounds = evidence.rounds.iter().map(|(partition, round)| PartitionRound {
            partition: partition.get(),
            round: round.0,
        });
        let members = evidence
            .first_members
            .iter()
            .map(|(key, &row_hash)| FirstMember { key: key.as_bytes().clone(), row_hash });
        Self { rounds: rounds.collect(), first_members: members.collect() }
    }
}

impl TryFrom<EvidenceMessage> for Evidence {
    type Error = WireError;

    fn try_from(message: EvidenceMessage) -> Result<Self, WireError> {
        let mut evidence = Self::default();
        for item in message.rounds {
            evidence
                .rounds
                .insert(partition("evidence.partition", item.partition)?, CollectRound(item.round));
        }
        for item in message.first_members {
            evidence.first_members.insert(key("evidence.key", item.key)?, item.row_hash);
        }
        Ok(evidence)
    }
}

impl From<&ListEntry> for ListEntryMessage {
    fn from(entry: &ListEntry) -> Self {
        let (bucket, key) = encode_object_key(&entry.key);
        let (position, outline) = (entry.position.0.clone(), entry.outline.encode());
        Self { position, bucket, key, outline, bytes: entry.bytes, is_emptied: entry.is_emptied }
    }
}

impl TryFrom<ListEntryMessage> for ListEntry {
    type Error = WireError;

    fn try_from(entry: ListEntryMessage) -> Result<Self, WireError> {
        let state = ObjectState::decode(&entry.outline);
        Ok(Self {
            position: ListPosition(entry.position),
            key: object_key("list_entry.key", entry.bucket, entry.key)?,
            outline: state
                .map_err(|source| WireError::State { field: "list_entry.outline", source })?,
            bytes: entry.bytes,
            is_emptied: entry.is_emptied,
        })
    }
}

#[cfg(test)]
mod tests {
    use stator_core::object::Key;
    use stator_core::token::Partition;

    use super::*;

    #[test]
    fn list_page_round_trips_evidence() {
        let evidence = Evidence {
            rounds: [(Partition::new(3), CollectRound(7))].into(),
            first_members: [(Key::new("cart".into()).expect("a key"), 9)].into(),
            ..Evidence::default()
        };
        let page = ListPage { evidence: Some(Box::new(evidence)), ..ListPage::default() };
        assert_eq!(ListPage::try_from(ListPageMessage::from(&page)).ok(), Some(page));
    }
}
