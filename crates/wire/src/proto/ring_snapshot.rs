//! The cluster snapshot that a node sends to clients.

use stator_core::identity::NodeId;

use super::field::{bucket, positive_byte};
use super::generated::client::{NodeMessage, ReplicasMessage, RingSnapshotMessage};
use super::generated::common::RingMessage;
use crate::client::{NodeAddresses, RingSnapshot};
use crate::error::WireError;

impl From<&RingSnapshot> for RingSnapshotMessage {
    fn from(snapshot: &RingSnapshot) -> Self {
        let node = |(node, addresses): (&NodeId, &NodeAddresses)| NodeMessage {
            node: node.get(),
            native: addresses.native.clone(),
            http: addresses.http.clone(),
        };
        let replicas = snapshot
            .replicas
            .iter()
            .map(|(bucket, &n)| ReplicasMessage { bucket: bucket.as_bytes().clone(), n: n.into() });
        Self {
            ring: snapshot.ring.as_ref().map(RingMessage::from),
            nodes: snapshot.nodes.iter().map(node).collect(),
            suspected: snapshot.suspected.iter().map(|node| node.get()).collect(),
            replicas: replicas.collect(),
        }
    }
}

impl TryFrom<RingSnapshotMessage> for RingSnapshot {
    type Error = WireError;

    fn try_from(message: RingSnapshotMessage) -> Result<Self, WireError> {
        let node = |NodeMessage { node, native, http }| {
            (NodeId::new(node), NodeAddresses { native, http })
        };
        let replicas = message.replicas.into_iter().map(|ReplicasMessage { bucket: name, n }| {
            Ok((bucket("ring_snapshot.bucket", name)?, positive_byte("ring_snapshot.n", n)?))
        });
        Ok(Self {
            ring: message.ring.map(TryInto::try_into).transpose()?,
            nodes: message.nodes.into_iter().map(node).collect(),
            suspected: message.suspected.into_iter().map(NodeId::new).collect(),
            replicas: replicas.collect::<Result<_, WireError>>()?,
        })
    }
}
