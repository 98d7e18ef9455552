//! Saves an exported bucket's properties in a file next to the manifest. `import` applies them when it
//! creates the bucket, since some can't be changed later.
//!
//! The file holds only the properties that differ from the defaults. For the rest, the restored bucket
//! follows its own cluster's defaults, so most buckets can be restored without admin permissions.

use std::path::Path;

use stator_client::{Client, ClientError};
use stator_remote::retry;
use stator_tool::bucket::settings::drop_inapplicable;
use stator_tool::bucket::{Bucket, SavedBucket};
use stator_tool::failure::Failure;

use crate::manifest::PROPERTIES_FILE;

/// Returns the name of the bucket that was first exported into `dir`, if it isn't `bucket`. The directory
/// keeps the first bucket's properties.
pub(crate) fn other_bucket(dir: &Path, bucket: &Bucket) -> Result<Option<String>, Failure> {
    Ok(read(dir)?.and_then(|saved| saved.name).filter(|name| name != bucket.name()))
}

/// Creates a bucket with the properties saved in `dir`, if any. An existing bucket is left unchanged. The
/// clients are created lazily, since creating one may prompt for a password.
pub async fn restore(
    bucket: &[u8],
    dir: &Path,
    client: impl FnOnce() -> Result<Client, Failure>,
    admin_client: impl FnOnce() -> Result<Client, Failure>,
) -> Result<(), Failure> {
    // The bucket may be restored under another name.
    let Some(SavedBucket { settings: mut overrides, .. }) = read(dir)? else { return Ok(()) };
    drop_inapplicable(bucket, &mut overrides);
    let client = client()?;
    let current = Bucket::from(retry(|| client.bucket(bucket)).await?);
    if current.exists() || current.has(&overrides) {
        return Ok(());
    }
    let client = admin_client()?;
    let result = retry(|| client.set_bucket(bucket, &overrides)).await;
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

fn read(dir: &Path) -> Result<Option<SavedBucket>, Failure> {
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
