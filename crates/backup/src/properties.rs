//! Saves an exported bucket's properties in a file next to the manifest. `import` applies them when it
//! creates the bucket, since some can't be changed later.
//!
//! The file holds only the properties that differ from the defaults. For the rest, the restored bucket
//! follows its own cluster's defaults, so most buckets can be restored without admin permissions.

use std::path::Path;

use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings, Client, ClientError};
use stator_tool::failure::Failure;

use crate::files;
use crate::manifest::PROPERTIES_FILE;

/// An unused bucket name, for which a node reports the default properties.
const UNUSED_BUCKET: &[u8] = b".stator-export";
/// These properties depend on each other, so they are saved together or not at all.
pub(crate) const QUORUM_FIELDS: [&str; 7] = ["n", "r", "w", "dw", "pr", "pw", "node_confirms"];
pub(crate) const LIMIT_FIELDS: [&str; 3] = ["requests_per_second", "max_object_bytes", "max_bytes"];
/// The fields of a bucket document that aren't settable properties.
const READ_ONLY_FIELDS: [&str; 4] = [NAME_FIELD, "made", "drops", "replaced_by"];
const NAME_FIELD: &str = "bucket";

/// Fetches the default bucket properties. Empty if the user may only access certain buckets, in which case
/// all properties count as overrides.
pub async fn defaults(client: &Client) -> Result<BucketDocument, ClientError> {
    match client.bucket(UNUSED_BUCKET).await {
        Err(ClientError::Problem(problem)) if problem.status == 403 => {
            Ok(BucketDocument::default())
        }
        defaults => defaults,
    }
}

/// Encodes a bucket's name and overrides for the file. Empty if the bucket was never created.
pub(crate) fn encode(bucket: &BucketDocument, defaults: &BucketDocument) -> String {
    if !exists(bucket) {
        return String::new();
    }
    let mut overrides = overrides(bucket, defaults);
    overrides.extend(bucket.get(NAME_FIELD).map(|name| (NAME_FIELD.to_owned(), name.clone())));
    serde_json::to_string_pretty(&overrides).expect("a JSON map always serializes") + "\n"
}

/// Formats the overrides as arguments for `stator bucket set`. Empty if the bucket was never created.
pub fn settings(bucket: &BucketDocument, defaults: &BucketDocument) -> String {
    if !exists(bucket) {
        return String::new();
    }
    let mut overrides = overrides(bucket, defaults);
    let bucket_name = bucket.get(NAME_FIELD).and_then(Value::as_str).unwrap_or_default();
    if ["strong.", "redis."].iter().any(|prefix| bucket_name.starts_with(prefix)) {
        // Strong and Redis buckets get their conflict rule from their name.
        overrides.remove("conflicts");
    }
    arguments(&overrides)
}

/// Formats properties as arguments for `stator bucket set`.
pub(crate) fn arguments(settings: &BucketSettings) -> String {
    let settings = settings.iter().map(|(name, value)| match value {
        Value::Null => format!("{name}=none"),
        Value::String(text) => format!("{name}={text}"),
        value => format!("{name}={value}"),
    });
    settings.collect::<Vec<_>>().join(" ")
}

pub(crate) fn overrides(bucket: &BucketDocument, defaults: &BucketDocument) -> BucketSettings {
    let differs = |name: &str| bucket.get(name) != defaults.get(name);
    let has_quorums = QUORUM_FIELDS.into_iter().any(differs);
    let is_override = |name: &str| {
        if QUORUM_FIELDS.contains(&name) { has_quorums } else { differs(name) }
    };
    let properties = bucket.iter().filter(|(name, _)| !READ_ONLY_FIELDS.contains(&name.as_str()));
    let overrides = properties.filter(|(name, _)| is_override(name));
    overrides.map(|(name, value)| (name.clone(), value.clone())).collect()
}

pub(crate) fn exists(bucket: &BucketDocument) -> bool {
    bucket.get("made") != Some(&Value::Bool(false))
}

/// Changes `n`, and the quorums in proportion. A majority stays one, and `r + w > n` stays true.
pub(crate) fn scale_quorums(settings: &mut BucketSettings, new_n: u64) {
    let Some(old_n) = settings.get("n").and_then(Value::as_u64).filter(|n| *n > 0) else { return };
    // Beside `all`, one replica always overlaps.
    let keeps_ones =
        ["r", "w"].iter().any(|name| settings.get(*name).is_some_and(|level| level == "all"));
    for name in QUORUM_FIELDS {
        let Some(count) = settings.get(name).and_then(Value::as_u64) else { continue };
        if count == 1 && name != "n" && keeps_ones {
            continue;
        }
        let is_majority = name != "n" && count == old_n / 2 + 1;
        let count =
            if is_majority { new_n / 2 + 1 } else { count.saturating_mul(new_n).div_ceil(old_n) };
        settings.insert(name.to_owned(), count.into());
    }
}

/// A numeric property. A quorum may also be a word, which is resolved against `n`.
pub fn number(bucket: &BucketSettings, name: &str) -> Option<u64> {
    let (value, n) = (bucket.get(name)?, bucket.get("n").and_then(Value::as_u64));
    match value.as_str() {
        Some("one") => Some(1),
        Some("quorum") => n.map(|n| n / 2 + 1),
        Some("all") => n,
        _ => value.as_u64(),
    }
}

/// Applies `changes` to the properties that a copy inherits, and adapts the other quorums to them.
pub(crate) fn inherit(mut settings: BucketSettings, changes: &BucketSettings) -> BucketSettings {
    // Nodes also report the defaults, which follow `w`.
    for name in ["dw", "node_confirms"] {
        if number(&settings, name) == number(&settings, "w") {
            settings.remove(name);
        }
    }
    if let Some(n) = number(changes, "n") {
        scale_quorums(&mut settings, n);
    }
    settings.extend(changes.clone());
    for (part, total) in [("pr", "r"), ("pw", "w"), ("dw", "w"), ("node_confirms", "w")] {
        if let Some(max) = number(&settings, total)
            && !changes.contains_key(part)
            && number(&settings, part) > Some(max)
        {
            settings.insert(part.to_owned(), max.into());
        }
    }
    settings
}

/// If `bucket` is strong, removes the properties that can't be set on it. A strong bucket with legacy objects
/// may still report them.
pub(crate) fn drop_inapplicable(bucket: &[u8], overrides: &mut BucketSettings) {
    if bucket.starts_with(b"strong.") {
        for name in QUORUM_FIELDS.into_iter().chain([
            "region_confirms",
            "quorum",
            "conflicts",
            "max_siblings",
        ]) {
            overrides.remove(name);
        }
    }
}

/// Returns the name of the bucket that was first exported into `dir`, if it isn't `bucket`. The directory
/// keeps the first bucket's properties.
pub(crate) fn other_bucket(dir: &Path, bucket: &BucketDocument) -> Result<Option<String>, Failure> {
    let saved = read(dir)?.unwrap_or_default();
    let other = saved.get(NAME_FIELD).filter(|name| bucket.get(NAME_FIELD) != Some(name));
    Ok(other.and_then(Value::as_str).map(str::to_owned))
}

/// Creates a bucket with the properties saved in `dir`, if any. An existing bucket is left unchanged. The
/// clients are created lazily, since creating one may prompt for a password.
pub async fn restore(
    bucket: &[u8],
    dir: &Path,
    client: impl FnOnce() -> Result<Client, Failure>,
    admin_client: impl FnOnce() -> Result<Client, Failure>,
) -> Result<(), Failure> {
    let Some(mut overrides) = read(dir)? else { return Ok(()) };
    // The bucket may be restored under another name.
    overrides.remove(NAME_FIELD);
    drop_inapplicable(bucket, &mut overrides);
    let client = client()?;
    let current = files::retry(|| client.bucket(bucket)).await?;
    if exists(&current) || overrides.iter().all(|(name, value)| current.get(name) == Some(value)) {
        return Ok(());
    }
    let client = admin_client()?;
    let result = files::retry(|| client.set_bucket(bucket, &overrides)).await;
    result.map(drop).map_err(|error| restore_error(error, dir))
}

/// The error for a bucket that couldn't be created. It aborts the import, because the first write would
/// otherwise create the bucket with default properties.
fn restore_error(error: ClientError, dir: &Path) -> Failure {
    let advice = match &error {
        ClientError::Problem(problem) if matches!(problem.status, 401 | 403) => {
            "import again with the cluster's secret in STATOR_SECRET or STATOR_SECRET_FILE"
        }
        _ => "correct them and import again",
    };
    let path = dir.join(PROPERTIES_FILE);
    Failure::from(error).with_advice(format!(
        "the bucket must get the properties in {} before its objects: {advice}, or remove the file \
         to import with the defaults",
        path.display()
    ))
}

fn read(dir: &Path) -> Result<Option<BucketSettings>, Failure> {
    let path = dir.join(PROPERTIES_FILE);
    if !path.is_file() {
        return Ok(None);
    }
    let invalid = |reason: String| {
        Failure::new(format!("can't read the bucket's properties in {}: {reason}", path.display()))
            .with_advice("correct the file, or remove it to import with the defaults")
    };
    let text = std::fs::read(&path).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&text).map(Some).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests;
