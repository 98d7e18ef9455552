//! Properties to set on a bucket. They stay a map, so that those of a newer node pass through.

use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings};
use stator_core::object::BucketName;

/// These properties depend on each other, so they are saved together or not at all.
const QUORUM_FIELDS: [&str; 7] = ["n", "r", "w", "dw", "pr", "pw", "node_confirms"];
/// The fields of a bucket document that aren't settable properties.
const READ_ONLY_FIELDS: [&str; 4] = ["bucket", "made", "drops", "replaced_by"];

/// Formats properties as arguments for `stator bucket set`.
pub(crate) fn arguments(settings: &BucketSettings) -> String {
    let settings = settings.iter().map(|(name, value)| match value {
        Value::Null => format!("{name}=none"),
        Value::String(text) => format!("{name}={text}"),
        value => format!("{name}={value}"),
    });
    settings.collect::<Vec<_>>().join(" ")
}

/// The properties that differ from the defaults.
pub(super) fn overrides(bucket: &BucketDocument, defaults: &BucketDocument) -> BucketSettings {
    let differs = |name: &str| bucket.get(name) != defaults.get(name);
    let has_quorums = QUORUM_FIELDS.into_iter().any(differs);
    let is_override = |name: &str| {
        if QUORUM_FIELDS.contains(&name) { has_quorums } else { differs(name) }
    };
    let properties = bucket.iter().filter(|(name, _)| !READ_ONLY_FIELDS.contains(&name.as_str()));
    let overrides = properties.filter(|(name, _)| is_override(name));
    overrides.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Changes `n`, and the quorums in proportion. A majority stays one, and `r + w > n` stays true.
pub(super) fn scale_quorums(settings: &mut BucketSettings, new_n: u64) {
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
pub(super) fn number(bucket: &BucketSettings, name: &str) -> Option<u64> {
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
    if BucketName::is_strong_name(bucket) {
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

#[cfg(test)]
mod tests;
