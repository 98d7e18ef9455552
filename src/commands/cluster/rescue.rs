//! `stator cluster rescue`: opens a removed node's directory, and reports what became of its rows.

use std::path::Path;

use stator_client::{Client, ClientError, Detail, MemberDocument, RescueRequest, RescueSource};
use stator_core::object::ObjectKey;
use stator_core::types::Seen;
use stator_node::OfflineStore;
use stator_remote::{remote, retry};
use stator_tool::rescue::{self, Notice, Rescued, Totals};

use crate::cli::Connection;
use crate::connection::as_administrator;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// Restores the data that exists only in this data directory.
pub(super) async fn run(data: &Path, with_doubtful: bool, connection: Connection) -> CommandResult {
    let client = connection.admin_client().await?;
    client.ready().await?;
    let mut node_data = OfflineStore::open(data).map_err(|error| {
        Failure::new(error.to_string())
            .with_advice("stop the node, and name its data directory with --data")
    })?;
    if !with_doubtful && !node_data.has_known_owner {
        let text = format!("the store is damaged, so it may not be {}'s", node_data.name);
        return Err(Failure::new(text)
            .with_advice("check that the right disk is mounted, and then add --with-doubtful"));
    }
    let members = client.cluster().await?.members;
    let cluster = remote(&find_upgraded_member(client, &members).await?);
    let tell = |notice| match notice {
        Notice::Warning(text) => anstream::eprintln!("warning: {text}"),
        Notice::Row(text) => anstream::eprintln!("{text}"),
    };
    let Rescued { mut totals, versions, .. } =
        rescue::run(&cluster, &node_data.name, &mut node_data.rows, with_doubtful, &tell).await?;
    for text in unread_data(&node_data) {
        tell(Notice::Warning(text));
        totals.is_incomplete = true;
    }
    let result = report(&totals, connection.json);
    versions.and(result)
}

/// Describes each part of the directory that a rescue doesn't read, and the way out.
fn unread_data(node_data: &OfflineStore) -> Vec<String> {
    let gap = node_data.gap.map(|gap| gap.to_string());
    let damage = gap.iter().chain(&node_data.rows.damage).map(|reason| {
        format!("{reason}; the rest is rescued. Only another replica or a backup has the unreadable part")
    });
    let quarantined = node_data.quarantined_stores().into_iter().map(|path| {
        let path = path.display();
        format!("{path} is not read: to rescue it next, move `store` out of the directory, and give it that name")
    });
    damage.chain(quarantined).collect()
}

/// Returns `seed`, or another member if `seed` runs an earlier release.
async fn find_upgraded_member(seed: Client, members: &[MemberDocument]) -> Result<Client, Failure> {
    let key = ObjectKey::from_names("default", "probe").expect("both names are valid");
    let mut probe = RescueRequest::new(&key, &Seen::default());
    probe.source = Some(RescueSource::Member);
    match retry(|| seed.rescue(&probe)).await {
        Ok(_) => return Ok(seed),
        Err(ClientError::Problem(problem)) if matches!(problem.status, 400 | 404) => {}
        Err(error) => return Err(error.into()),
    }
    for member in members.iter().filter(|member| member.is_up()) {
        let Ok(endpoint) = seed.endpoint().of_member(&member.http) else { continue };
        let client = as_administrator(Client::new(endpoint))?;
        // Through a tunnel, a member's address may lead to another cluster's node.
        let is_member = client.node(Detail::Sums).await.is_ok_and(|node| node.id == member.id);
        if is_member && client.rescue(&probe).await.is_ok() {
            return Ok(client);
        }
    }
    Err(Failure::new("no reachable member can restore values with their original versions")
        .with_advice("upgrade one member to this release, and name it with --endpoint"))
}

fn report(totals: &Totals, json: bool) -> CommandResult {
    if json {
        output::json(totals)?;
    } else {
        output::line(&format!(
            "objects read: {}; versions restored: {}; known to the cluster: {}",
            totals.looked_at, totals.put_back, totals.known
        ))?;
        if totals.superseded > 0 {
            output::line(&format!(
                "superseded: {} of the known. They lose to writes that may never have \
                 seen them. To read them, rescue the node into a new cluster",
                totals.superseded
            ))?;
        }
        if totals.not_deleted > 0 {
            output::line(&format!(
                "not deleted: {} of the known. They were deleted or have expired on the node, but a \
                 rescue applies no deletes. Check them by hand",
                totals.not_deleted
            ))?;
        }
        if totals.doubtful > 0 {
            output::line(&format!(
                "skipped: {}. The cluster may have deleted them since the node was removed, or they \
                 would prolong removed members. To restore them as well, add --with-doubtful",
                totals.doubtful
            ))?;
        }
    }
    totals.check().map(|()| Exit::Success)
}
