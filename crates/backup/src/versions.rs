//! Keeps the versions of strong keys rising across a restore or a copy, since they serve as fencing tokens.

use stator_client::{BackupSettings, Client, ClientError, Detail, MemberDocument};

/// Makes a node give out only versions above `floor`.
pub(crate) async fn raise(
    client: &Client,
    member: &MemberDocument,
    floor: u64,
) -> Result<(), ClientError> {
    let settings = BackupSettings { users: None, versions_above: Some(floor) };
    // The endpoint's advertised address may be unreachable from this machine.
    if client.node(Detail::Sums).await.is_ok_and(|node| node.id == member.id) {
        return client.set_backup_settings(&settings).await;
    }
    let endpoint = client
        .endpoint()
        .of_member(&member.http)
        .map_err(|error| ClientError::Invalid(error.to_string()))?;
    let cluster = client.cluster_id().await?;
    Client::new(endpoint).with_cluster(cluster.as_deref()).set_backup_settings(&settings).await
}
