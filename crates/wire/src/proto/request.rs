//! Requests that one shard passes to another, and their results.

use stator_core::object::context::SealedContext;
use stator_core::object::{Generation, ObjectState, VersionCounts};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{
    Evidence, ListEntry, ListPage, ListPosition, ListRequest, MemberListing, Precedence,
    PutRequest, PutResponse, ReplicaCounts,
};

use super::field::{bucket, byte, from_object_key, key, object_key, partition, required, within};
use super::generated::common::{AnsweredMessage, PutReplyMessage, PutRequestMessage};
use super::generated::peer::{
    EvidenceMessage, FirstMember, ListEntryMessage, ListPageMessage, ListRequestMessage,
    PartitionRound,
};
use crate::error::WireError;

impl From<&PutRequest> for PutRequestMessage {
    fn from(asked: &PutRequest) -> Self {
        let (bucket, key) = from_object_key(&asked.key);
        Self {
            bucket,
            key,
            context: asked.context.as_ref().map(SealedContext::to_bytes),
            value: Some((&asked.value).into()),
            quorum: Some((&asked.quorum).into()),
            is_above_seen: asked.precedence == Precedence::AboveSeen,
        }
    }
}

impl TryFrom<PutRequestMessage> for PutRequest {
    type Error = WireError;

    fn try_from(asked: PutRequestMessage) -> Result<Self, WireError> {
        Ok(Self {
            key: object_key("put_order.key", (asked.bucket, asked.key))?,
            context: asked.context.map(SealedContext::new),
            value: required("put_order.value", asked.value)?.try_into()?,
            quorum: required("put_order.quorum", asked.quorum)?.try_into()?,
            precedence: if asked.is_above_seen {
                Precedence::AboveSeen
            } else {
                Precedence::Newest
            },
        })
    }
}

impl From<&PutResponse> for PutReplyMessage {
    fn from(reply: &PutResponse) -> Self {
        let VersionCounts { values, deletions } = reply.versions.unwrap_or_default();
        let answered = Some((&reply.replicas).into());
        Self {
            context: reply.context.to_bytes(),
            answered,
            values,
            deletions,
            row: reply.row.clone(),
        }
    }
}

impl TryFrom<PutReplyMessage> for PutResponse {
    type Error = WireError;

    fn try_from(reply: PutReplyMessage) -> Result<Self, WireError> {
        let answered = required("put_reply.answered", reply.answered)?.try_into()?;
        let versions =
            VersionCounts { values: reply.values, deletions: reply.deletions }.if_multiple();
        Ok(Self {
            context: SealedContext::new(reply.context),
            replicas: answered,
            versions,
            row: reply.row,
        })
    }
}

impl From<&ReplicaCounts> for AnsweredMessage {
    fn from(answered: &ReplicaCounts) -> Self {
        Self {
            primaries: answered.primaries.into(),
            fallbacks: answered.fallbacks.into(),
            durable: answered.durable.into(),
            wanted: answered.configured.into(),
            existing: answered.existing.into(),
        }
    }
}

impl TryFrom<AnsweredMessage> for ReplicaCounts {
    type Error = WireError;

    fn try_from(message: AnsweredMessage) -> Result<Self, WireError> {
        let primaries = byte("answered.primaries", message.primaries)?;
        // The two are added when they are displayed, so their sum must fit too.
        let rest = u32::from(u8::MAX - primaries);
        Ok(Self {
            primaries,
            fallbacks: within("answered.fallbacks", message.fallbacks, 0, rest)? as u8,
            durable: byte("answered.durable", message.durable)?,
            configured: byte("answered.wanted", message.wanted)?,
            existing: byte("answered.existing", message.existing)?,
        })
    }
}

impl From<&ListRequest> for ListRequestMessage {
    fn from(asked: &ListRequest) -> Self {
        Self {
            bucket: asked.bucket.as_bytes().clone(),
            partition: asked.partition.get(),
            after: asked.after.as_ref().map(|position| position.0.clone()),
            limit: asked.limit,
            members: asked.members.as_ref().map(|members| members.key.as_bytes().clone()),
            round: asked.members.as_ref().map_or(0, |members| members.round.0),
            query: asked
                .members
                .as_ref()
                .and_then(|members| members.query.as_ref())
                .map(Into::into),
            quorum: Some((&asked.quorum).into()),
        }
    }
}

impl TryFrom<ListRequestMessage> for ListRequest {
    type Error = WireError;

    fn try_from(asked: ListRequestMessage) -> Result<Self, WireError> {
        let of = asked.members.map(|name| key("list_order.members", name)).transpose()?;
        let query = asked.query.map(TryInto::try_into).transpose()?;
        Ok(Self {
            members: of.map(|key| MemberListing { key, round: CollectRound(asked.round), query }),
            bucket: bucket("list_order.bucket", asked.bucket)?,
            partition: partition("list_order.partition", asked.partition)?,
            after: asked.after.map(ListPosition),
            limit: within("list_order.limit", asked.limit, 1, u32::MAX)?,
            quorum: required("list_order.quorum", asked.quorum)?.try_into()?,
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
            answers: page.index_responses.iter().map(Into::into).collect(),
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
            index_responses: page.answers.into_iter().map(Into::into).collect(),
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
        let (bucket, key) = from_object_key(&entry.key);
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
            key: object_key("list_entry.key", (entry.bucket, entry.key))?,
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
    fn a_page_keeps_its_evidence() {
        let evidence = Evidence {
            rounds: [(Partition::new(3), CollectRound(7))].into(),
            first_members: [(Key::new("cart".into()).expect("a key"), 9)].into(),
            ..Evidence::default()
        };
        let page = ListPage { evidence: Some(Box::new(evidence)), ..ListPage::default() };
        assert_eq!(ListPage::try_from(ListPageMessage::from(&page)).ok(), Some(page));
    }
}
