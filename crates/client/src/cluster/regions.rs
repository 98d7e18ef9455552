//! Regions, and the members in them. A client uses only the region of its node, since another region may not have
//! its writes yet.

use serde::{Deserialize, Serialize};

use super::MemberDocument;
use crate::error::ClientError;
use crate::transport::{Call, Client};

/// A group of nodes that has its own copies of all data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Region))]
#[non_exhaustive]
pub struct RegionDocument {
    /// Its name.
    pub name: String,
    /// The ids of its nodes, including those that join or leave.
    pub members: Vec<String>,
    /// The number of owners that each partition should have there.
    pub replicas: u8,
    /// False while the region joins or leaves. Its nodes then refuse requests for data.
    pub in_service: bool,
    /// Whether the queried node is in this region.
    pub is_local: bool,
}

impl RegionDocument {
    /// Whether the node is in this region.
    pub fn contains(&self, member: &MemberDocument) -> bool {
        self.members.contains(&member.id)
    }
}

/// Puts each member's region before its zone, as in `eu/a`, since two regions may use the same names for zones.
pub(super) fn qualify_zones(
    members: &[MemberDocument],
    regions: &[RegionDocument],
) -> Vec<MemberDocument> {
    let qualify =
        |member: &MemberDocument| match regions.iter().find(|region| region.contains(member)) {
            Some(region) => MemberDocument {
                zone: format!("{}/{}", region.name, member.zone),
                ..member.clone()
            },
            None => member.clone(),
        };
    members.iter().map(qualify).collect()
}

#[derive(Deserialize)]
struct Cluster {
    members: Vec<MemberDocument>,
    #[serde(default)]
    regions: Vec<RegionDocument>,
}

impl Client {
    /// Fetches the regions, oldest first. Empty if the node is too old to have any.
    pub async fn regions(&self) -> Result<Vec<RegionDocument>, ClientError> {
        Ok(self.fetch_members("/v1/cluster").await?.regions)
    }

    /// Fetches the name, id, state and addresses of each member in this node's region. Any user may do that.
    pub async fn members(&self) -> Result<Vec<MemberDocument>, ClientError> {
        Ok(self.fetch_members("/v1/members").await?.members)
    }

    /// Like [`Self::members`], but for all regions.
    pub async fn all_members(&self) -> Result<Vec<MemberDocument>, ClientError> {
        match self.fetch_members("/v1/members?region=all").await {
            // The node is too old to have regions.
            Err(ClientError::Problem(problem)) if matches!(problem.status, 400 | 404) => {
                self.members().await
            }
            result => Ok(result?.members),
        }
    }

    async fn fetch_members(&self, path: &str) -> Result<Cluster, ClientError> {
        self.fetch_json(Call::get(path.to_owned())).await
    }
}
