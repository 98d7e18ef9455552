//! Keeps the versions of strong keys rising across a restore or a copy, since they serve as fencing tokens.

use stator_client::{BackupSettings, Client, ClientError, MemberDocument};

/// Makes a node give out only versions above `floor`.
pub(crate) async fn raise(
    client: &Client,
    member: &MemberDocument,
    floor: u64,
) -> Result<(), ClientError> {
    let settings = BackupSettings { users: None, versions_above: Some(floor) };
    let endpoint = client
        .endpoint()
        .of_member(&member.http)
        .map_err(|error| ClientError::Invalid(error.to_string()))?;
    let cluster = client.cluster_id().await?;
    // The endpoint itself may be a load balancer, which could pass the request to any node.
    let mut node = Client::new(endpoint).with_cluster(cluster.as_deref());
    if client.all_members().await?.len() == 1 {
        node = client.clone();
    }
    node.set_backup_settings(&settings).await
}
