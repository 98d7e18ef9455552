//! Decides which properties a restore gives a bucket.

use serde_json::Value;
use stator_client::BucketSettings;
use stator_core::quote::shell_word;

use super::{Bucket, redis_database, settings};
use crate::keys::format_key;

const LIMIT_FIELDS: [&str; 3] = ["requests_per_second", "max_object_bytes", "max_bytes"];

/// A bucket that is about to receive objects.
pub(crate) struct RestorePlan<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) current: &'a Bucket,
    pub(crate) defaults: &'a Bucket,
    /// The number of regions of the cluster.
    pub(crate) regions: u64,
    /// Whether the backup's properties replace those of an existing bucket.
    pub(crate) resets: bool,
}

impl RestorePlan<'_> {
    /// Returns the properties to set, given the backup's, and warns of the others that differ.
    pub(crate) fn settings(
        &self,
        mut overrides: BucketSettings,
        warnings: &mut Vec<String>,
    ) -> BucketSettings {
        let name = format_key(self.name);
        let exists = self.current.exists();
        if let Some(level) = overrides.get("region_confirms")
            && level.as_u64().is_some_and(|needed| needed > self.regions)
        {
            warnings.push(format!(
                "{name} had region_confirms={level}, but this cluster has too few regions: set it again when it has more"
            ));
            overrides.remove("region_confirms");
        }
        settings::drop_inapplicable(self.name, &mut overrides);
        let replicas = self.current.n().unwrap_or(u64::MAX);
        if let Some(n) = overrides.get("n").and_then(Value::as_u64)
            && (n > replicas || exists && n != replicas)
        {
            settings::scale_quorums(&mut overrides, replicas);
            warnings.push(format!(
                "{name} had n={n}, and has n={replicas} here; its quorums are scaled alike"
            ));
        }
        if !exists {
            return overrides;
        }
        let mut wanted = self.defaults.overrides(&Bucket::default());
        if wanted.get("n") != self.current.0.get("n") {
            settings::scale_quorums(&mut wanted, replicas);
        }
        settings::drop_inapplicable(self.name, &mut wanted);
        if redis_database(self.name).is_some() {
            // The name decides the default.
            wanted.remove("conflicts");
        }
        wanted.extend(overrides);
        let mut changes = settings::overrides(&wanted, &self.current.0);
        if let Some(Value::String(rule)) = changes.remove("conflicts") {
            warnings.push(format!("{name} had conflicts={rule}, which can't be set on an existing bucket: drop it and restore again, or use --into"));
        }
        // Limits stay, since the operator may have raised them for this restore.
        let (changes, kept): (BucketSettings, BucketSettings) = changes
            .into_iter()
            .partition(|(property, _)| self.resets && !LIMIT_FIELDS.contains(&property.as_str()));
        if !kept.is_empty() {
            warnings.push(format!("{name} keeps properties that differ from the backup; to restore them, run `stator bucket set {} {}`", shell_word(self.name), settings::arguments(&kept)));
        }
        changes
    }
}
