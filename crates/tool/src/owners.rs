//! The members' own copies of an object, which say more than a get does.

use std::collections::BTreeMap;
use std::time::SystemTime;

use stator_client::{
    Client, ClientError, Detail, Head, MemberDocument, ObjectName, ReplicaDocument,
    VersionDocument, human,
};

use crate::survey;

/// The members of a cluster that can be reached from here.
pub struct Owners {
    client: Client,
    /// By id.
    members: BTreeMap<String, Client>,
}

impl Owners {
    /// Asks this node for the members, and keeps those that answer.
    pub async fn find(client: &Client) -> Result<Self, ClientError> {
        let answering: Vec<MemberDocument> = match survey::ask_all(client, Detail::Sums).await {
            Ok(survey) => {
                let answering = survey.nodes.into_iter().filter(|node| node.said.is_ok());
                answering.map(|node| node.member).collect()
            }
            // Whoever may not see the state of the cluster may still export.
            Err(ClientError::Problem(problem)) if problem.status == 403 => {
                client.members().await?.into_iter().filter(|member| member.state == "up").collect()
            }
            Err(error) => return Err(error),
        };
        let members = answering.into_iter().filter_map(|member| {
            let endpoint = client.endpoint().of_member(&member.http).ok()?;
            Some((member.id, Client::new(endpoint)))
        });
        Ok(Self { client: client.clone(), members: members.collect() })
    }

    /// What each replica of the object has, without replicas that can't be asked.
    pub async fn copies(&self, name: ObjectName<'_>) -> Result<Vec<ReplicaDocument>, String> {
        let located = self.client.locate(name).await.map_err(|error| error.to_string())?;
        let mut copies = Vec::new();
        let mut why = "none of its replicas can be reached".to_owned();
        for owner in &located.primaries {
            let Some(member) = self.members.get(&owner.id) else { continue };
            match member.replica(name).await {
                Ok(copy) if copy.counts => copies.push(copy),
                Ok(copy) => why = format!("{} is still being refilled: try again later", copy.name),
                Err(error) => why = error.to_string(),
            }
        }
        if copies.is_empty() { Err(why) } else { Ok(copies) }
    }

    /// When the object that a get has found expires, in RFC 3339; none if never.
    pub async fn expiry(
        &self,
        name: ObjectName<'_>,
        found: &Head,
    ) -> Result<Option<String>, String> {
        // The entity tag of an object with one version is the digest of its state. The first node
        // usually has that state, and then no other one has to be asked.
        let tag = found.etag.as_deref().unwrap_or_default().trim_matches('"');
        let own = self.client.replica(name).await.map_err(|error| error.to_string())?;
        if let Some(state) = own.state.filter(|state| state.digest == tag) {
            return Ok(state.siblings.into_iter().find_map(|version| version.expires_at));
        }
        let now = human::rfc3339(SystemTime::now());
        let lives = |version: &VersionDocument| {
            !version.deleted && version.expires_at.as_ref().is_none_or(|at| *at > now)
        };
        let states = self.copies(name).await?.into_iter().filter_map(|copy| copy.state);
        let living = states.flat_map(|state| state.siblings).filter(lives);
        let newest = living.max_by(|one, other| one.written_at.cmp(&other.written_at));
        Ok(newest.ok_or("none of its replicas has it any more")?.expires_at)
    }
}
