//! Keeps the versions of strong keys rising across a restore or a copy, since they serve as fencing tokens.

use stator_client::{BackupSettings, Client, ClientError, MemberDocument};

/// Makes a node give out only versions above `floor`.
pub(crate) async fn raise(
    client: &Client,
    member: &MemberDocument,
    floor: u64,
) -> Result<(), ClientError> {
    let endpoint = client
        .endpoint()
        .of_member(&member.http)
        .map_err(|error| ClientError::Invalid(error.to_string()))?;
    Client::new(endpoint)
        .set_backup_settings(&BackupSettings { users: None, versions_above: Some(floor) })
        .await
}
