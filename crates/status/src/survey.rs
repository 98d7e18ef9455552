//! The reports of all members, and the health that follows from them.

use std::time::Duration;

use stator_client::{
    AvailabilityDocument, ClusterDocument, Health, MAX_REGION_LAG, MemberDocument, NodeDocument,
    NodeReport, RegionDocument,
};

/// The responses of all members.
#[derive(Clone, Debug)]
pub struct Survey<T = NodeDocument> {
    /// One node's view of the cluster.
    pub cluster: ClusterDocument,
    /// Empty if that node is too old to have any.
    pub regions: Vec<RegionDocument>,
    /// All members and joining nodes, in the order of `cluster.members`.
    pub nodes: Vec<SurveyEntry<T>>,
}

/// A node and its response.
#[derive(Clone, Debug)]
pub struct SurveyEntry<T = NodeDocument> {
    /// The node's entry in the member list.
    pub member: MemberDocument,
    /// The node's response, or why it could not be queried.
    pub response: Result<T, String>,
}

/// Everything that the verdicts about a cluster rest on.
pub type ClusterReport = Survey<NodeReport>;

impl<T> Survey<T> {
    /// `responses` are in the order of the members.
    pub fn new(
        cluster: ClusterDocument,
        regions: Vec<RegionDocument>,
        responses: impl IntoIterator<Item = Result<T, String>>,
    ) -> Self {
        let entries = cluster.members.iter().cloned().zip(responses);
        let nodes = entries.map(|(member, response)| SurveyEntry { member, response }).collect();
        Self { cluster, regions, nodes }
    }

    /// The successful responses.
    pub fn responses(&self) -> impl Iterator<Item = &T> + Clone {
        self.nodes.iter().filter_map(|node| node.response.as_ref().ok())
    }
}

impl ClusterReport {
    /// Judges the cluster. See [`Health::with_availability`] for the arguments.
    pub fn health(
        &self,
        availability: Option<&AvailabilityDocument>,
        departing: Option<&[String]>,
    ) -> Health {
        let documents = self
            .nodes
            .iter()
            .map(|node| node.response.as_ref().map_err(String::as_str).and_then(usable));
        let documents: Vec<Result<&NodeDocument, &str>> = documents.collect();
        Health::with_availability(&self.cluster, documents, availability, departing)
            .with_region_lags(self.responses())
            .with_clock_refusals(self.responses())
            .with_lost_choices(self.responses())
            .with_losses(self.responses())
            .with_member_lags(self.member_lags())
    }

    /// The members that their peers know to lack a write, with the age of the oldest.
    pub fn member_lags(&self) -> impl Iterator<Item = (&MemberDocument, Duration)> {
        self.cluster.members.iter().filter_map(|member| {
            let lags = self.responses().filter_map(|report| report.peer_lags_ms.get(&member.id));
            Some((member, Duration::from_millis(*lags.max()?)))
        })
    }

    /// The age of the oldest write that a region may lack. A short lag is known only if all members of the other regions
    /// report it.
    pub fn lag_of(&self, region: &RegionDocument) -> Option<Duration> {
        let others =
            self.regions.iter().filter(|other| other.in_service && other.name != region.name);
        let sources = self.nodes.iter().filter(|node| {
            !node.member.is_joining()
                && !node.member.is_removed()
                && others.clone().any(|other| other.contains(&node.member))
        });
        let mut lags =
            sources.map(|node| node.response.as_ref().ok()?.region_lags_ms.get(&region.name));
        let lag = Duration::from_millis(*lags.clone().flatten().max()?);
        (lag > MAX_REGION_LAG || lags.all(|lag| lag.is_some())).then_some(lag)
    }
}

/// Treats a node with a stalled disk as unreachable, since its copies can't be relied on.
fn usable(report: &NodeReport) -> Result<&NodeDocument, &str> {
    if report.disk_stalled { Err("its disk does not answer") } else { Ok(&report.node) }
}

impl From<ClusterReport> for Survey {
    fn from(report: ClusterReport) -> Self {
        let responses = report.nodes.into_iter().map(|node| Ok(usable(&node.response?)?.clone()));
        Self::new(report.cluster, report.regions, responses)
    }
}

#[cfg(test)]
mod tests;
