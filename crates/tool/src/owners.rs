//! Reads each member's local copy of an object, which reveals more detail than a get.

use std::collections::BTreeMap;

use stator_client::{ClientError, Detail, ObjectName, ReplicaDocument};

use crate::cluster::Remote;
use crate::survey;

/// Clients for the cluster members that are reachable from this machine.
pub struct Owners {
    client: Remote,
    /// A client for each member, by node id.
    members: BTreeMap<String, Remote>,
}

impl Owners {
    /// Lists the members through `client`, and keeps those that respond.
    pub async fn discover(client: &Remote) -> Result<Self, ClientError> {
        let nodes = survey::query_status(client, Detail::Sums).await?.nodes;
        let reachable =
            nodes.into_iter().filter(|node| node.response.is_ok()).map(|node| node.member);
        let members = reachable.filter_map(|member| {
            let node = client.member(&member, None).ok()?;
            Some((member.id, node))
        });
        Ok(Self { client: client.clone(), members: members.collect() })
    }

    /// Returns the object's copy from each reachable and readable replica.
    pub async fn copies(&self, name: ObjectName<'_>) -> Result<Vec<ReplicaDocument>, String> {
        let primaries = self.client.primaries(name).await.map_err(|error| error.to_string())?;
        let mut copies = Vec::new();
        let mut reason = "none of its replicas can be reached".to_owned();
        for owner in &primaries {
            let Some(member) = self.members.get(owner) else { continue };
            match member.replica(name).await {
                Ok(copy) if copy.id != *owner => {}
                Ok(copy) if copy.counts => copies.push(copy),
                Ok(copy) => {
                    reason = format!("{} is still being refilled: try again later", copy.name);
                }
                Err(error) => reason = error.to_string(),
            }
        }
        if copies.is_empty() { Err(reason) } else { Ok(copies) }
    }
}
