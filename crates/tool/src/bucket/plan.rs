//! Gives a bucket the properties that a backup or an export has saved.

use serde_json::Value;
use stator_client::BucketSettings;
use stator_core::quote::shell_word;

use super::{Bucket, redis_database, settings};
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::keys::format_key;

const LIMIT_FIELDS: [&str; 3] = ["requests_per_second", "max_object_bytes", "max_bytes"];

/// How the cluster will differ from the saved one.
#[derive(Default)]
pub struct Differences {
    /// Those that somebody has chosen, or that do no harm.
    pub warnings: Vec<String>,
    /// Those that hide data or change how it is kept.
    pub errors: Vec<String>,
}

impl Differences {
    fn add(&mut self, text: String, is_error: bool) {
        let list = if is_error { &mut self.errors } else { &mut self.warnings };
        list.push(text);
    }

    pub fn check(&self) -> Result<(), Failure> {
        if self.errors.is_empty() { Ok(()) } else { Err(Failure::new(self.errors.join("; "))) }
    }
}

/// Which properties of an existing bucket are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// None: the bucket has been in use, so each difference is somebody's choice.
    Nothing,
    /// Those that nobody has set, as in a bucket that an early write has created.
    Unset,
    All,
}

/// A bucket that is about to receive objects.
pub(crate) struct RestorePlan<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) current: &'a Bucket,
    pub(crate) defaults: &'a Bucket,
    /// The number of regions of the cluster.
    pub(crate) regions: u64,
    pub(crate) reach: Reach,
}

impl RestorePlan<'_> {
    /// Sets properties from [`Self::settings`]. Fails if that doesn't create the bucket, since the first write would do so with
    /// the defaults.
    pub(crate) async fn apply(
        &self,
        cluster: &Remote,
        settings: &BucketSettings,
        differences: &mut Differences,
    ) -> Result<(), Failure> {
        let description = self.describe(settings);
        match cluster.retry(|| cluster.set_bucket(self.name, settings)).await {
            Ok(()) if self.current.exists() => {
                differences.warnings.push(format!("set {description}, as it was saved"));
            }
            Ok(()) => {}
            Err(error) if self.current.exists() => {
                differences.errors.push(format!("can't set {description}: {error}"));
            }
            Err(error) => {
                return Err(Failure::new(format!("can't set {description}: {error}")).with_advice(
                    "run the command with the admin permission, or with the cluster's secret in STATOR_SECRET_FILE; or create the bucket with `stator bucket set`",
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn describe(&self, settings: &BucketSettings) -> String {
        format!("{} to {}", format_key(self.name), settings::arguments(settings))
    }

    /// Returns the properties to set, given the saved ones, and reports the others that differ.
    pub(crate) fn settings(
        &self,
        mut overrides: BucketSettings,
        differences: &mut Differences,
    ) -> BucketSettings {
        let name = format_key(self.name);
        let exists = self.current.exists();
        if let Some(level) = overrides.get("region_confirms")
            && level.as_u64().is_some_and(|needed| needed > self.regions)
        {
            let text = format!(
                "{name} had region_confirms={level}, but this cluster has too few regions: set it again when it has more"
            );
            differences.add(text, !exists || self.reach != Reach::Nothing);
            overrides.remove("region_confirms");
        }
        settings::drop_inapplicable(self.name, &mut overrides);
        let replicas = self.current.n().unwrap_or(u64::MAX);
        if let Some(n) = overrides.get("n").and_then(Value::as_u64)
            && (n > replicas || exists && n != replicas)
        {
            settings::scale_quorums(&mut overrides, replicas);
            differences.warnings.push(format!(
                "{name} had n={n}, and has n={replicas} here; its quorums are scaled alike"
            ));
        }
        if exists {
            self.changes(overrides, differences)
        } else if self.current.has(&overrides) {
            BucketSettings::new()
        } else {
            overrides
        }
    }

    /// Returns the saved properties that an existing bucket should get, and reports those that it keeps.
    fn changes(&self, overrides: BucketSettings, differences: &mut Differences) -> BucketSettings {
        let name = format_key(self.name);
        let mut wanted = self.defaults.overrides(&Bucket::default());
        if wanted.get("n") != self.current.0.get("n") {
            settings::scale_quorums(&mut wanted, self.current.n().unwrap_or(u64::MAX));
        }
        settings::drop_inapplicable(self.name, &mut wanted);
        wanted.extend(overrides);
        if redis_database(self.name).is_some() {
            // The name decides.
            wanted.remove("conflicts");
        }
        let mut changes = settings::overrides(&wanted, &self.current.0);
        let chosen = self.current.overrides(self.defaults);
        // Without the defaults, nobody can tell what was chosen.
        let is_unset = |property: &str| !chosen.contains_key(property) || !self.defaults.is_known();
        if let Some(Value::String(rule)) = changes.remove("conflicts") {
            let text = format!(
                "{name} had conflicts={rule}, which can't be set on an existing bucket: drop it and run the command again, or use another bucket (--into)"
            );
            differences.add(text, self.reach != Reach::Nothing && is_unset("conflicts"));
        }
        // Limits stay, since the operator may have raised them for this restore.
        let is_restored = |property: &str| match self.reach {
            _ if LIMIT_FIELDS.contains(&property) => false,
            Reach::Nothing => false,
            Reach::Unset => !chosen.contains_key(property),
            Reach::All => true,
        };
        let (changes, kept): (BucketSettings, BucketSettings) =
            changes.into_iter().partition(|(property, _)| is_restored(property));
        if !kept.is_empty() {
            let text = format!(
                "{name} keeps properties that differ from the saved ones; to restore them, run `stator bucket set {} {}`",
                shell_word(self.name),
                settings::arguments(&kept)
            );
            differences.add(text, self.reach == Reach::Unset && !self.defaults.is_known());
        }
        changes
    }
}
