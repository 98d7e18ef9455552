//! The facts that gossip spreads, and their digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use stator_core::access::Access;
use stator_core::bucket::BucketFact;
use stator_core::feature::DataFormat;
use stator_core::identity::{BootNonce, BootNumber, NodeId};
use stator_core::lifecycle::{Conversion, ConversionFact, Converting, Databases};
use stator_core::membership::facts::{
    Addresses, ChangeDigest, ChangeFacts, FactVersion, Facts, FactsDigest, NodeFact,
};
use stator_core::object::{BucketName, Generation};
use stator_core::ring::transfer::MoveReport;
use stator_core::ring::{Ring, RingVersion};
use stator_core::time::WallTime;

use super::field::{Field, bucket, byte, required};
use super::generated::common::RingMessage;
use super::generated::peer::{
    BucketEntry, ConversionMessage, FactsDigestMessage, FactsMessage, GenerationEntry, NodeEntry,
    NodeVersionEntry, StagedEntry, VersionMessage,
};
use crate::error::WireError;

impl From<&Facts> for FactsMessage {
    fn from(facts: &Facts) -> Self {
        let encode_bucket = |(name, fact): (&BucketName, &BucketFact)| BucketEntry {
            name: name.as_bytes().clone(),
            fact: Some(fact.into()),
        };
        Self {
            ring: facts.ring.as_deref().map(RingMessage::from),
            nodes: facts.nodes.iter().map(NodeEntry::from).collect(),
            staged: facts.staged.iter().map(StagedEntry::from).collect(),
            buckets: facts.buckets.iter().map(encode_bucket).collect(),
            generations: facts
                .generations
                .iter()
                .map(|(name, generation)| GenerationEntry {
                    name: name.as_bytes().clone(),
                    generation: generation.0,
                    dropped_at: facts.drop_times.get(name).map(|time| time.as_millis()),
                })
                .collect(),
            strong_databases: facts.strong_databases.0.into(),
            converting: facts.converting.databases.0.into(),
            converting_ring: facts.converting.ring.0,
            previous_ring: facts.change.previous.as_deref().map(RingMessage::from),
            settled: facts.change.settled.0,
            halted: facts.change.halted.0,
            restored: facts.change.restored.0,
            dead: facts.change.dead.iter().map(|node| node.get()).collect(),
            access: (facts.access != Access::default()).then(|| (&facts.access).into()),
            uses_types: facts.uses_types,
        }
    }
}

impl TryFrom<FactsMessage> for Facts {
    type Error = WireError;

    fn try_from(facts: FactsMessage) -> Result<Self, WireError> {
        let decode_generation = |entry: GenerationEntry| {
            Ok((bucket("facts.generation", entry.name)?, Generation(entry.generation)))
        };
        let drop_times = facts.generations.iter().filter_map(|entry| {
            let time = WallTime::from_millis(entry.dropped_at?);
            Some(bucket("facts.generation", entry.name.clone()).map(|name| (name, time)))
        });
        let drop_times = drop_times.collect::<Result<_, _>>()?;
        let decode_bucket = |entry: BucketEntry| {
            let name = bucket("facts.bucket", entry.name)?;
            Ok((name, required("facts.bucket_fact", entry.fact)?.try_into()?))
        };
        Ok(Self {
            ring: facts.ring.map(Ring::try_from).transpose()?.map(Arc::new),
            change: ChangeFacts {
                previous: facts.previous_ring.map(Ring::try_from).transpose()?.map(Arc::new),
                settled: RingVersion(facts.settled),
                halted: RingVersion(facts.halted),
                restored: RingVersion(facts.restored),
                dead: facts.dead.into_iter().map(NodeId::new).collect(),
            },
            nodes: collect_unique("facts.nodes", facts.nodes.into_iter().map(TryInto::try_into))?,
            staged: collect_unique(
                "facts.staged",
                facts.staged.into_iter().map(TryInto::try_into),
            )?,
            buckets: collect_unique("facts.buckets", facts.buckets.into_iter().map(decode_bucket))?,
            generations: collect_unique(
                "facts.generations",
                facts.generations.into_iter().map(decode_generation),
            )?,
            drop_times,
            strong_databases: Databases(facts.strong_databases as u16),
            converting: Converting {
                ring: RingVersion(facts.converting_ring),
                databases: Databases(facts.converting as u16),
            },
            access: facts.access.map(Access::try_from).transpose()?.unwrap_or_default(),
            uses_types: facts.uses_types,
        })
    }
}

/// Collects entries into a map, and refuses duplicates.
pub(super) fn collect_unique<K: Ord, V>(
    field: Field,
    entries: impl Iterator<Item = Result<(K, V), WireError>>,
) -> Result<BTreeMap<K, V>, WireError> {
    let mut map = BTreeMap::new();
    for entry in entries {
        let (name, value) = entry?;
        if map.insert(name, value).is_some() {
            return Err(WireError::Unsorted { field });
        }
    }
    Ok(map)
}

impl From<(&NodeId, &NodeFact)> for NodeEntry {
    fn from((node, fact): (&NodeId, &NodeFact)) -> Self {
        Self {
            node: node.get(),
            version: Some(fact.version.into()),
            nonce: fact.nonce.0,
            name: fact.name.clone(),
            zone: fact.zone.clone(),
            region: fact.region.clone(),
            peer: fact.addresses.peer.clone(),
            http: fact.addresses.http.clone(),
            resp: fact.addresses.resp.clone(),
            shards: fact.shards.into(),
            format: if fact.format == DataFormat::FIRST { 0 } else { fact.format.0.into() },
            ring: fact.ring.0,
            votes: fact.votes,
            conversion: (fact.conversion != ConversionFact::default())
                .then(|| (&fact.conversion).into()),
            progress: (fact.progress != MoveReport::default()).then(|| (&fact.progress).into()),
        }
    }
}

impl TryFrom<NodeEntry> for (NodeId, NodeFact) {
    type Error = WireError;

    fn try_from(entry: NodeEntry) -> Result<Self, WireError> {
        let fact = NodeFact {
            version: required("node_fact.version", entry.version)?.into(),
            nonce: BootNonce(entry.nonce),
            name: entry.name,
            zone: entry.zone,
            region: entry.region,
            addresses: Addresses { peer: entry.peer, http: entry.http, resp: entry.resp },
            shards: u8::try_from(entry.shards).unwrap_or(0),
            ring: RingVersion(entry.ring),
            votes: entry.votes,
            format: DataFormat(byte("node_fact.format", entry.format)?).max(DataFormat::FIRST),
            conversion: entry.conversion.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            progress: entry.progress.map(TryInto::try_into).transpose()?.unwrap_or_default(),
        };
        Ok((NodeId::new(entry.node), fact))
    }
}

impl From<&ConversionFact> for ConversionMessage {
    fn from(fact: &ConversionFact) -> Self {
        let ids = |verdict| {
            fact.verdicts
                .iter()
                .filter(|(_, is_empty)| **is_empty == verdict)
                .map(|(id, _)| *id)
                .collect()
        };
        Self {
            database: fact.leading.map(|conversion| conversion.database.into()),
            id: fact.leading.map_or(0, |conversion| conversion.id),
            empty: ids(true),
            occupied: ids(false),
        }
    }
}

impl TryFrom<ConversionMessage> for ConversionFact {
    type Error = WireError;

    fn try_from(message: ConversionMessage) -> Result<Self, WireError> {
        let database =
            message.database.map(|number| byte("conversion.database", number)).transpose()?;
        let verdicts = message
            .empty
            .iter()
            .map(|&id| (id, true))
            .chain(message.occupied.iter().map(|&id| (id, false)));
        Ok(Self {
            leading: database.map(|database| Conversion { database, id: message.id }),
            verdicts: verdicts.collect(),
        })
    }
}

impl From<FactVersion> for VersionMessage {
    fn from(version: FactVersion) -> Self {
        Self { boot: version.boot.0, sequence: version.sequence }
    }
}

impl From<VersionMessage> for FactVersion {
    fn from(version: VersionMessage) -> Self {
        Self { boot: BootNumber(version.boot), sequence: version.sequence }
    }
}

impl From<&FactsDigest> for FactsDigestMessage {
    fn from(digest: &FactsDigest) -> Self {
        let entry = |(node, version): (&NodeId, &FactVersion)| NodeVersionEntry {
            node: node.get(),
            version: Some((*version).into()),
        };
        Self {
            ring: digest.ring.map(|version| version.0),
            nodes: digest.nodes.iter().map(entry).collect(),
            staged: digest.staged,
            buckets: digest.buckets,
            previous_ring: digest.change.previous.map(|version| version.0),
            settled: digest.change.settled.0,
            halted: digest.change.halted.0,
            restored: digest.change.restored.0,
            dead: digest.change.dead,
            access: digest.access,
            uses_types: digest.uses_types,
        }
    }
}

impl TryFrom<FactsDigestMessage> for FactsDigest {
    type Error = WireError;

    fn try_from(digest: FactsDigestMessage) -> Result<Self, WireError> {
        let entry = |entry: NodeVersionEntry| {
            let version = required("facts_digest.version", entry.version)?.into();
            Ok((NodeId::new(entry.node), version))
        };
        Ok(Self {
            ring: digest.ring.map(RingVersion),
            change: ChangeDigest {
                previous: digest.previous_ring.map(RingVersion),
                settled: RingVersion(digest.settled),
                halted: RingVersion(digest.halted),
                restored: RingVersion(digest.restored),
                dead: digest.dead,
            },
            nodes: collect_unique("facts_digest.nodes", digest.nodes.into_iter().map(entry))?,
            staged: digest.staged,
            buckets: digest.buckets,
            access: digest.access,
            uses_types: digest.uses_types,
        })
    }
}
