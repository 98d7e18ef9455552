//! Reads the cluster metadata that a backup includes: bucket properties and users.

use serde_json::Value;
use stator_client::Client;
use stator_client::human::name_list;
use stator_tool::failure::Failure;

use crate::format::Drops;
use crate::properties;

/// The cluster metadata in a backup.
#[derive(Default)]
pub(crate) struct Settings {
    /// The properties of each bucket, as JSON.
    pub(crate) buckets: Vec<String>,
    /// Buckets whose writes may be on a single node.
    pub(crate) weak_buckets: Vec<String>,
    pub(crate) users: String,
    pub(crate) drops: Vec<Drops>,
    pub(crate) strong_databases: Option<Vec<u8>>,
    /// Descriptions of any metadata that could not be read.
    pub(crate) gaps: Vec<String>,
}

pub(crate) async fn read(client: &Client) -> Result<Settings, Failure> {
    let list = client.buckets().await?;
    let defaults = properties::defaults(client).await?;
    let users = client.backup_settings().await?.users.unwrap_or_default();
    let drops = client
        .bucket_drops()
        .await?
        .into_iter()
        .map(|(bucket, count)| Drops { bucket, count })
        .collect();
    let strong_databases = client.strong_databases().await?;
    let mut settings = Settings { users, drops, strong_databases, ..Settings::default() };
    for bucket in &list.buckets {
        let is_one =
            |name: &str| bucket.get(name).is_some_and(|value| *value == 1 || *value == "one");
        let name = bucket.get("bucket").and_then(Value::as_str).unwrap_or_default();
        if ["n", "w", "dw"].into_iter().any(is_one) {
            settings.weak_buckets.push(name.to_owned());
        }
        settings.buckets.push(properties::encode(bucket, &defaults));
    }
    // The list is complete only if a majority responded, since any majority knows every property that was
    // set.
    let members = client.all_members().await?.len();
    if list.not_asked.len() * 2 >= members.max(1) {
        let nodes = name_list(&list.not_asked);
        let gap = format!("{nodes} could not be asked for buckets: properties may be missing");
        settings.gaps.push(gap);
    }
    Ok(settings)
}
