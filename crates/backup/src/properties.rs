//! The properties of an exported bucket, in a file beside the manifest. `import` creates the bucket with them,
//! since some of them can't be changed later.
//!
//! The file has only what differs from a bucket that nobody has configured. In everything else the restored
//! bucket follows the defaults of its cluster, and most buckets need no administrator to be restored.

use std::path::Path;

use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings, Client, ClientError};
use stator_tool::failure::Failure;

use crate::files;
use crate::manifest::PROPERTIES;

/// No bucket has this name, so a node describes it with the defaults.
const UNUSED: &[u8] = b".stator-export";
/// What depends on each other: it is kept as a whole or not at all.
pub(crate) const QUORUMS: [&str; 7] = ["n", "r", "w", "dw", "pr", "pw", "node_confirms"];
/// What a node reports of a bucket besides its properties.
const REPORTED: [&str; 4] = [NAME, "made", "drops", "replaced_by"];
const NAME: &str = "bucket";

/// The properties of a bucket that nobody has configured. None for a user with rights on some buckets only: all
/// properties then count as chosen.
pub async fn defaults(client: &Client) -> Result<BucketDocument, ClientError> {
    match client.bucket(UNUSED).await {
        Err(ClientError::Problem(problem)) if problem.status == 403 => {
            Ok(BucketDocument::default())
        }
        defaults => defaults,
    }
}

/// The file's text for a bucket: its name, and what was chosen. Empty for one that nobody has made.
pub(crate) fn text(bucket: &BucketDocument, defaults: &BucketDocument) -> String {
    if bucket.get("made") == Some(&Value::Bool(false)) {
        return String::new();
    }
    let mut chosen = chosen(bucket, defaults);
    chosen.extend(bucket.get(NAME).map(|name| (NAME.to_owned(), name.clone())));
    serde_json::to_string_pretty(&chosen).expect("texts are JSON") + "\n"
}

/// What was chosen, as `stator bucket set` takes it; empty for a bucket that nobody has made.
pub fn settings(bucket: &BucketDocument, defaults: &BucketDocument) -> String {
    if bucket.get("made") == Some(&Value::Bool(false)) {
        return String::new();
    }
    let mut chosen = chosen(bucket, defaults);
    let own = bucket.get(NAME).and_then(Value::as_str).unwrap_or_default();
    if ["strong.", "redis."].iter().any(|start| own.starts_with(start)) {
        // The name of such a bucket decides about conflicts.
        chosen.remove("conflicts");
    }
    let settings = chosen.into_iter().map(|(name, value)| match value {
        Value::Null => format!("{name}=none"),
        Value::String(text) => format!("{name}={text}"),
        value => format!("{name}={value}"),
    });
    settings.collect::<Vec<_>>().join(" ")
}

pub(crate) fn chosen(bucket: &BucketDocument, defaults: &BucketDocument) -> BucketSettings {
    let differs = |name: &str| bucket.get(name) != defaults.get(name);
    let has_quorums = QUORUMS.into_iter().any(differs);
    let is_chosen = |name: &str| {
        if QUORUMS.contains(&name) { has_quorums } else { differs(name) }
    };
    let properties = bucket.iter().filter(|(name, _)| !REPORTED.contains(&name.as_str()));
    let chosen = properties.filter(|(name, _)| is_chosen(name));
    chosen.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Removes the properties that a strong bucket can't be given. One with legacy objects may have them.
pub(crate) fn drop_inapplicable(bucket: &[u8], chosen: &mut BucketSettings) {
    if bucket.starts_with(b"strong.") {
        for name in QUORUMS.into_iter().chain(["quorum", "conflicts", "max_siblings"]) {
            chosen.remove(name);
        }
    }
}

/// The name of another bucket that was exported into this folder first. The folder keeps that bucket's properties.
pub(crate) fn other_bucket(
    folder: &Path,
    bucket: &BucketDocument,
) -> Result<Option<String>, Failure> {
    let found = read(folder)?.unwrap_or_default();
    let other = found.get(NAME).filter(|name| bucket.get(NAME) != Some(name));
    Ok(other.and_then(Value::as_str).map(str::to_owned))
}

/// Creates a bucket with the properties in a folder, if there are any. A bucket that exists keeps its own.
/// Clients are made only when they are needed, since that may ask for a password.
pub async fn restore(
    bucket: &[u8],
    folder: &Path,
    client: impl FnOnce() -> Result<Client, Failure>,
    administrator: impl FnOnce() -> Result<Client, Failure>,
) -> Result<(), Failure> {
    let Some(mut chosen) = read(folder)? else { return Ok(()) };
    // It may be restored under another name.
    chosen.remove(NAME);
    drop_inapplicable(bucket, &mut chosen);
    let client = client()?;
    let found = files::retried(|| client.bucket(bucket)).await?;
    let is_new = found.get("made") == Some(&Value::Bool(false));
    if !is_new || chosen.iter().all(|(name, value)| found.get(name) == Some(value)) {
        return Ok(());
    }
    let client = administrator()?;
    let set = files::retried(|| client.set_bucket(bucket, &chosen)).await;
    set.map(drop).map_err(|error| refused(error, folder))
}

/// The import ends here, since the first object would create the bucket with the defaults.
fn refused(error: ClientError, folder: &Path) -> Failure {
    let what = match &error {
        ClientError::Problem(problem) if matches!(problem.status, 401 | 403) => {
            "import again with the cluster's secret in STATOR_SECRET or STATOR_SECRET_FILE"
        }
        _ => "correct them and import again",
    };
    let path = folder.join(PROPERTIES);
    Failure::from(error).try_next(format!(
        "the bucket must get the properties in {} before its objects: {what}, or remove the file \
         to import with the defaults",
        path.display()
    ))
}

fn read(folder: &Path) -> Result<Option<BucketSettings>, Failure> {
    let path = folder.join(PROPERTIES);
    if !path.is_file() {
        return Ok(None);
    }
    let invalid = |why: String| {
        Failure::new(format!("can't read the bucket's properties in {}: {why}", path.display()))
            .try_next("correct the file, or remove it to import with the defaults")
    };
    let text = std::fs::read(&path).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&text).map(Some).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests;
