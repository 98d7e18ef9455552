//! Reads each member's local copy of an object, which reveals more detail than a get.

use std::collections::BTreeMap;

use stator_client::{
    ClientError, Detail, Head, MemberDocument, ObjectName, ReplicaDocument, VersionDocument, human,
};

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
        let reachable: Vec<MemberDocument> = match survey::query_status(client, Detail::Sums).await
        {
            Ok(survey) => {
                let reachable = survey.nodes.into_iter().filter(|node| node.response.is_ok());
                reachable.map(|node| node.member).collect()
            }
            // A user may be allowed to export without being allowed to see the cluster's status.
            Err(ClientError::Problem(problem)) if problem.status == 403 => {
                client.members().await?.into_iter().filter(MemberDocument::is_up).collect()
            }
            Err(error) => return Err(error),
        };
        let members = reachable.into_iter().filter_map(|member| {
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

    /// Returns the expiry of a fetched object in RFC 3339, or `None` if it never expires.
    pub async fn expiry(
        &self,
        name: ObjectName<'_>,
        head: &Head,
    ) -> Result<Option<String>, String> {
        // The ETag of a single-version object is its state's digest. Try the connected node first, since it
        // usually has that state.
        let tag = head.etag.as_deref().unwrap_or_default().trim_matches('"');
        let local = self.client.replica(name).await.map_err(|error| error.to_string())?;
        if let Some(state) = local.state.filter(|state| state.digest == tag) {
            return Ok(state.siblings.into_iter().find_map(|version| version.expires_at));
        }
        let now = human::rfc3339(self.client.now());
        let is_live = |version: &VersionDocument| {
            !version.deleted && version.expires_at.as_ref().is_none_or(|at| *at > now)
        };
        let states = self.copies(name).await?.into_iter().filter_map(|copy| copy.state);
        let live_versions = states.flat_map(|state| state.siblings).filter(is_live);
        let newest = live_versions.max_by(|a, b| a.written_at.cmp(&b.written_at));
        Ok(newest.ok_or("none of its replicas has it any more")?.expires_at)
    }
}
