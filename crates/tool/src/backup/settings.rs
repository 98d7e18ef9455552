//! Reads the cluster metadata that a backup includes: bucket properties and users.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use stator_client::human::name_list;
use stator_core::access::Access;
use stator_wire::proto::{decode_access, encode_access};

use super::nodes::ClusterView;
use crate::backup::format::Drops;
use crate::bucket::Bucket;
use crate::cluster::Remote;
use crate::failure::Failure;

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

/// Prefers a node that reaches a majority, since one that is cut off may have missed changes.
pub(crate) async fn read(view: &ClusterView) -> Result<Settings, Failure> {
    let (mut settings, mut others) =
        (read_from(view.settings_source()).await?, view.other_sources());
    while !settings.gaps.is_empty()
        && let Some(client) = others.next()
    {
        settings =
            read_from(client).await.ok().filter(|other| other.gaps.is_empty()).unwrap_or(settings);
    }
    let drops = read_drops(view).await?.into_iter().map(|(bucket, count)| Drops { bucket, count });
    Ok(Settings { drops: drops.collect(), users: read_users(view).await?, ..settings })
}

/// The highest number of drops that any node knows for each bucket.
pub(crate) async fn read_drops(view: &ClusterView) -> Result<BTreeMap<Bytes, u64>, Failure> {
    let mut drops = BTreeMap::new();
    for (bucket, count) in view.query_all(|node| node.bucket_drops()).await?.into_iter().flatten() {
        let highest = drops.entry(bucket).or_default();
        *highest = count.max(*highest);
    }
    Ok(drops)
}

/// Merges the users of all nodes, since either side of a split may have changed them.
async fn read_users(view: &ClusterView) -> Result<String, Failure> {
    let (mut merged, mut encoded) = (Access::default(), BytesMut::new());
    for settings in view.query_all(|node| node.backup_settings()).await? {
        let access = decode_users(&settings.users.unwrap_or_default());
        merged.merge(&access.ok_or_else(|| {
            Failure::new("the users can't be decoded")
                .with_advice("use a command of the nodes' version")
        })?);
    }
    encode_access(&merged, &mut encoded);
    Ok(STANDARD.encode(encoded))
}

/// Decodes users and limits, as nodes send them and backups store them.
pub fn decode_users(text: &str) -> Option<Access> {
    decode_access(STANDARD.decode(text).ok()?.into()).ok()
}

async fn read_from(client: &Remote) -> Result<Settings, Failure> {
    let list = client.buckets().await?;
    let defaults = Bucket::defaults(client).await?;
    let strong_databases = client.strong_databases().await?;
    let mut settings = Settings { strong_databases, ..Settings::default() };
    for bucket in list.buckets.into_iter().map(Bucket::from) {
        settings.weak_buckets.extend(bucket.is_weak().then(|| bucket.name().to_owned()));
        settings.buckets.push(bucket.encode(&defaults));
    }
    // The list is complete only if a majority responded, since any majority knows every property that was
    // set.
    let members = client
        .all_members()
        .await?
        .iter()
        .filter(|member| member.is_up() || member.is_down())
        .count();
    if list.not_asked.len() * 2 >= members.max(1) {
        let nodes = name_list(&list.not_asked);
        let gap = format!("{nodes} could not be asked for buckets: properties may be missing");
        settings.gaps.push(gap);
    }
    Ok(settings)
}
