//! Saves an exported bucket's properties in a file next to the manifest. `import` applies them when it
//! creates the bucket, since some can't be changed later.
//!
//! The file holds only the properties that differ from the defaults. For the rest, the restored bucket
//! follows its own cluster's defaults, so most buckets can be restored without admin permissions.

use std::path::Path;

use stator_tool::bucket::SavedBucket;
use stator_tool::failure::Failure;

use crate::manifest::PROPERTIES_FILE;

/// Returns the name of the bucket that was first exported into `dir`, if it isn't `bucket`. The directory
/// keeps the first bucket's properties.
pub(crate) fn other_bucket(dir: &Path, bucket: &SavedBucket) -> Result<Option<String>, Failure> {
    Ok(read(dir)?.and_then(|saved| saved.name).filter(|name| Some(name) != bucket.name.as_ref()))
}

pub(crate) fn read(dir: &Path) -> Result<Option<SavedBucket>, Failure> {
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
