//! Prepares a cluster for a backup's objects: bucket properties, strong databases and strong keys' versions.
//!
//! Nothing here drops a bucket. Whatever can't be restored is reported in [`Differences`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings, Client, ClientError, Detail};
use stator_core::lifecycle::Databases;
use stator_core::protocol::collect::CollectRound;
use stator_core::quote::shell_word;
use stator_tool::failure::Failure;
use stator_tool::keys::{format_key, from_percent};
use stator_tool::survey::query_status;

use super::{Restore, Selector, bucket_names, selected_prefixes};
use crate::cluster::is_denied;
use crate::format::Backup;
use crate::{files, properties, versions};

/// An upper bound on how far a strong key's version can have advanced since the backup. A node that has lost
/// its store skips ahead by 2^40 (safety rule 21). The margin is no multiple of that, since a rescue takes such a jump for
/// proof that no tombstones were collected.
const VERSION_MARGIN: u64 = (1 << 40) + (1 << 32);

/// How the cluster will differ from the backed-up one.
#[derive(Default)]
pub struct Differences {
    pub warnings: Vec<String>,
    /// Differences that hide data from applications, and so fail the restore.
    pub errors: Vec<String>,
}

/// Finds the Redis databases that were made strong since the backup, and maps their old bucket names to the
/// current ones.
pub async fn strong_replacements(
    client: &Client,
    backup: &Backup,
    selectors: &[Selector],
) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
    let mut renamed = BTreeMap::new();
    // The name also matters if only the strong bucket is restored, which then holds both databases' keys.
    let is_restored = |name: &Bytes| {
        let names = [name.clone(), [b"strong.", &name[..]].concat().into()];
        names.iter().any(|name| !selected_prefixes(selectors, name).is_empty())
    };
    for name in bucket_names(backup)
        .into_iter()
        .filter(|name| name.starts_with(b"redis.") && is_restored(name))
    {
        let current = match files::retry(|| client.bucket(&name)).await {
            Err(error) if is_denied(&error) && selected_prefixes(selectors, &name).is_empty() => {
                continue;
            }
            current => current?,
        };
        renamed.extend(
            current
                .get("replaced_by")
                .and_then(Value::as_str)
                .map(|strong| (name, strong.to_owned().into())),
        );
    }
    Ok(renamed)
}

/// Creates buckets with their properties, makes databases strong, and raises the versions of strong keys.
pub async fn prepare(
    restore: &Restore,
    backup: &Backup,
    selectors: &[Selector],
) -> Result<Differences, Failure> {
    let mut differences = Differences::default();
    for bucket in &backup.missing_buckets {
        if !selected_prefixes(selectors, bucket).is_empty() {
            differences.errors.push(format!(
                "{} was dropped while this backup ran: restore it from an earlier one, with --at",
                format_key(bucket)
            ));
        }
    }
    let defaults = files::retry(|| properties::defaults(&restore.client)).await?;
    // A user who may not see the regions gets the node's error instead.
    let regions =
        restore.client.regions().await.map_or(u64::MAX, |regions| regions.len().max(1) as u64);
    let mut has_strong = false;
    for text in backup.buckets.iter().filter(|text| !text.is_empty()) {
        let mut overrides: BucketSettings = serde_json::from_str(text)
            .map_err(|error| Failure::new(format!("the backup has a damaged bucket: {error}")))?;
        let name = overrides.remove("bucket");
        let name = name.as_ref().and_then(Value::as_str).unwrap_or_default();
        let name: Bytes = from_percent(name.as_ref())?;
        let prefixes = selected_prefixes(selectors, &name);
        if prefixes.is_empty() {
            continue;
        }
        for selector in selectors
            .iter()
            .filter(|selector| selector.bucket == name && selector.prefix.is_empty())
        {
            selector.has_matched.store(true, Ordering::Relaxed);
        }
        let name = restore.target_bucket(&name);
        has_strong |= name.starts_with(b"strong.");
        let current = files::retry(|| restore.client.bucket(name)).await?;
        if let Some(level) = overrides.get("region_confirms")
            && level.as_u64().is_some_and(|needed| needed > regions)
        {
            differences.warnings.push(format!(
                "{} had region_confirms={level}, but this cluster has too few regions: set it again when it has more",
                format_key(name)
            ));
            overrides.remove("region_confirms");
        }
        let bucket = BucketPlan {
            name,
            current: &current,
            defaults: &defaults,
            resets: restore.deletes && prefixes.contains(&Bytes::new()),
        };
        let settings = bucket.settings(overrides, &mut differences.warnings);
        if settings.is_empty() {
            if !properties::exists(&current) && restore.dry_run.is_none() {
                differences.warnings.extend(create_with_defaults(&restore.client, name).await);
            }
            continue;
        }
        let description = format!("{} to {}", format_key(name), properties::arguments(&settings));
        if restore.dry_run.is_some() {
            differences.warnings.extend(
                properties::exists(&current)
                    .then(|| format!("the restore would set {description}")),
            );
        } else if let Err(error) = files::retry(|| restore.client.set_bucket(name, &settings)).await
        {
            let message = format!("can't set {description}: {error}");
            if !properties::exists(&current) {
                // The first write would create the bucket with the default properties.
                return Err(Failure::new(message)
                    .with_advice("create the bucket with `stator bucket set`, and restore again"));
            }
            differences.warnings.push(message);
        }
    }
    restore_databases(restore, backup, selectors, &mut differences).await?;
    if has_strong && restore.dry_run.is_none() {
        let max_version = backup.contents().unwrap_or_default().max_version();
        differences.warnings.extend(raise_versions(&restore.client, max_version).await?);
    }
    Ok(differences)
}

/// Creates a bucket that may have no objects. Returns a warning if that fails.
async fn create_with_defaults(client: &Client, name: &[u8]) -> Option<String> {
    let settings = BucketSettings::new();
    match files::retry(|| client.set_bucket(name, &settings)).await {
        // Such a restore needs no `admin` permission, since the first write creates the bucket.
        Err(ClientError::Problem(problem)) if problem.status == 403 => None,
        Err(error) => {
            Some(format!("{} is only created if it has objects: {error}", format_key(name)))
        }
        Ok(_) => None,
    }
}

/// A bucket that is about to receive objects.
struct BucketPlan<'a> {
    name: &'a [u8],
    current: &'a BucketDocument,
    defaults: &'a BucketDocument,
    /// Whether the backup's properties replace those of an existing bucket.
    resets: bool,
}

impl BucketPlan<'_> {
    /// Returns the properties to set, given the backup's, and warns of the others that differ.
    fn settings(
        &self,
        mut overrides: BucketSettings,
        warnings: &mut Vec<String>,
    ) -> BucketSettings {
        let (name, exists) = (format_key(self.name), properties::exists(self.current));
        properties::drop_inapplicable(self.name, &mut overrides);
        let replicas = self.current.get("n").and_then(Value::as_u64).unwrap_or(u64::MAX);
        if let Some(n) = overrides.get("n").and_then(Value::as_u64)
            && (n > replicas || exists && n != replicas)
        {
            properties::scale_quorums(&mut overrides, replicas);
            warnings.push(format!(
                "{name} had n={n}, and has n={replicas} here; its quorums are scaled alike"
            ));
        }
        if !exists {
            return overrides;
        }
        let mut wanted = properties::overrides(self.defaults, &BucketDocument::new());
        if wanted.get("n") != self.current.get("n") {
            properties::scale_quorums(&mut wanted, replicas);
        }
        properties::drop_inapplicable(self.name, &mut wanted);
        if self.name.starts_with(b"redis.") {
            // The name decides the default.
            wanted.remove("conflicts");
        }
        wanted.extend(overrides);
        let mut changes = properties::overrides(&wanted, self.current);
        if let Some(Value::String(rule)) = changes.remove("conflicts") {
            warnings.push(format!("{name} had conflicts={rule}, which can't be set on an existing bucket: drop it and restore again, or use --into"));
        }
        // Limits stay, since the operator may have raised them for this restore.
        let (settings, kept): (BucketSettings, BucketSettings) =
            changes.into_iter().partition(|(property, _)| {
                self.resets && !properties::LIMIT_FIELDS.contains(&property.as_str())
            });
        if !kept.is_empty() {
            warnings.push(format!("{name} keeps properties that differ from the backup; to restore them, run `stator bucket set {} {}`", shell_word(self.name), properties::arguments(&kept)));
        }
        settings
    }
}

/// Makes the Redis databases strong that were strong in the backup. Their keys are in `strong.redis.N`, where
/// an ordinary database N doesn't look.
async fn restore_databases(
    restore: &Restore,
    backup: &Backup,
    selectors: &[Selector],
    differences: &mut Differences,
) -> Result<(), Failure> {
    let (client, buckets) = (&restore.client, bucket_names(backup));
    for database in 0..Databases::COUNT {
        let [plain, strong] =
            ["", "strong."].map(|kind| Bytes::from(format!("{kind}redis.{database}")));
        let was_strong = backup.strong_databases.as_ref().map(|list| list.contains(&database));
        let has_keys = buckets.contains(&strong);
        if !was_strong.unwrap_or(has_keys && !buckets.contains(&plain))
            || selected_prefixes(selectors, &strong).is_empty()
            || *restore.target_bucket(&strong) != strong
            || files::retry(|| client.strong_databases())
                .await?
                .is_some_and(|list| list.contains(&database))
        {
            continue;
        }
        let command = format!("`stator bucket make-strong redis.{database}`");
        if was_strong.is_none() {
            differences.warnings.push(format!("this backup doesn't record whether Redis database {database} was strong. If it was, run {command}; until then, its keys are only in database {}", database + Databases::COUNT));
            continue;
        }
        // A conversion drops the old bucket, with its properties.
        let reason = if properties::exists(&files::retry(|| client.bucket(&plain)).await?) {
            format!("redis.{database} exists here")
        } else if restore.dry_run.is_none()
            && let Err(error) = files::retry(|| client.make_strong(database)).await
        {
            error.to_string()
        } else {
            continue;
        };
        let list = if has_keys { &mut differences.errors } else { &mut differences.warnings };
        list.push(format!("Redis database {database} was not made strong, so it doesn't show the restored keys ({reason}): once it is empty, run {command}"));
    }
    Ok(())
}

/// Makes new versions of strong keys begin well above `max_version`. Returns a warning if that is too high.
pub async fn raise_versions(client: &Client, max_version: u64) -> Result<Option<String>, Failure> {
    let survey = query_status(client, Detail::Sums).await?;
    let (wanted, limit) =
        (max_version.saturating_add(VERSION_MARGIN), CollectRound::MAX_REQUESTED.0);
    let warning = (wanted > limit).then(|| format!("the restored keys have versions or fences up to {max_version}, but new versions begin at {limit}: reset the fencing tokens that other systems remember"));
    let nodes =
        survey.nodes.iter().filter(|node| !node.member.is_joining() && !node.member.is_removed());
    let prepare_error = |name: &str, reason: &str| {
        Failure::new(format!("{name} can't be prepared for strong keys: {reason}")).with_advice(
            "start all nodes and restore again, or name only buckets that are not strong",
        )
    };
    // Check all members first, since a raise counts as a collection round for a later rescue.
    for node in nodes.clone() {
        if let (true, Err(reason)) = (node.member.is_down(), &node.response) {
            return Err(prepare_error(&node.member.name, reason));
        }
    }
    for node in nodes {
        let result = versions::raise(client, &node.member, wanted.min(limit)).await;
        result.map_err(|error| prepare_error(&node.member.name, &error.to_string()))?;
    }
    Ok(warning)
}
