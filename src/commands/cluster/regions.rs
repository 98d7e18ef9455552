//! The parts of `stator cluster` that concern whole regions.

use serde::Serialize;
use stator_client::human::name_list;
use stator_client::{Client, MemberDocument, RegionDocument, StageRequest};
use stator_status::survey::ClusterReport;
use stator_status::survey::SurveyEntry;

use crate::failure::Failure;

/// Stages a leave for each member of a region.
pub(super) async fn leave(client: &Client, region: &str) -> Result<(), Failure> {
    let members = members(client, region).await?;
    let down: Vec<_> =
        members.iter().filter(|member| member.is_down()).map(|member| &member.name).collect();
    if !down.is_empty() {
        return Err(Failure::new(format!("region {region} can't hand over its data without {}", name_list(down)))
            .with_advice("start these nodes, or stage their removal with `stator cluster remove`, and the others' with `stator cluster leave NODE`"));
    }
    for member in members.into_iter().filter(MemberDocument::is_up) {
        client.stage(&StageRequest::Leave { node: member.id }).await?;
    }
    Ok(())
}

/// Stages the removal of each member of a region. Stages nothing if one of them is running.
pub(super) async fn remove(client: &Client, region: &str) -> Result<(), Failure> {
    let members = members(client, region).await?;
    let running: Vec<_> =
        members.iter().filter(|member| member.is_up()).map(|member| &member.name).collect();
    if !running.is_empty() {
        return Err(Failure::new(format!(
            "region {region} is not dead: it still has {}",
            name_list(running)
        ))
        .with_advice(format!(
            "use `stator cluster leave --region {region}`, or remove single nodes with --dead"
        )));
    }
    for member in members {
        client.stage(&StageRequest::Remove { node: member.id }).await?;
    }
    Ok(())
}

async fn members(client: &Client, name: &str) -> Result<Vec<MemberDocument>, Failure> {
    let regions = client.regions().await?;
    let mut members = client.cluster().await?.members;
    let region = regions.iter().find(|region| region.name == name);
    members.retain(|member| {
        region.is_some_and(|region| region.contains(member))
            && !member.is_joining()
            && !member.is_removed()
    });
    if members.is_empty() {
        let names = name_list(regions.iter().map(|region| &region.name));
        return Err(Failure::new(format!("there are no members in a region {name}"))
            .with_advice(format!("the regions are: {names}")));
    }
    Ok(members)
}

/// A region in `stator cluster status`.
#[derive(Serialize)]
pub(super) struct Region {
    #[serde(flatten)]
    document: RegionDocument,
    /// The age of the oldest write that it may lack.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_ms: Option<u64>,
}

impl Region {
    pub(super) fn new(document: &RegionDocument, report: &ClusterReport) -> Self {
        Self {
            document: document.clone(),
            lag_ms: report.lag_of(document).map(|lag| lag.as_millis() as u64),
        }
    }

    fn heading(&self) -> String {
        let name = &self.document.name;
        match self.lag_ms {
            _ if !self.document.in_service => format!("region {name} (not in service)"),
            Some(millis) => format!("region {name} (lag {:.1} s)", millis as f64 / 1e3),
            None => format!("region {name} (lag unknown)"),
        }
    }
}

/// Groups the nodes for `stator cluster status`. With a single region, there is one group without a heading.
pub(super) fn group(
    nodes: &[SurveyEntry],
    regions: &[Region],
) -> Vec<(Option<String>, Vec<SurveyEntry>)> {
    if regions.len() < 2 {
        return vec![(None, nodes.to_vec())];
    }
    let mut groups = Vec::new();
    let mut others = nodes.to_vec();
    for region in regions {
        let members =
            others.extract_if(.., |node| region.document.contains(&node.member)).collect();
        groups.push((Some(region.heading()), members));
    }
    groups.extend((!others.is_empty()).then(|| (Some("without a region".to_owned()), others)));
    groups
}
