//! Finds the data that a type drops from stored JSON. Serde ignores unknown fields and rounds numbers, both silently.
//!
//! A type may reorder lists, format text such as a time in its own way, and omit empty fields.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The deepest nesting that `serde_json` parses.
const MAX_DEPTH: usize = 128;

/// A string, a number or `true`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Leaf {
    /// The names of the fields that lead to it.
    path: Vec<String>,
    number: Option<Decimal>,
}

/// `digits` times ten to the `exponent`. Equal numbers have equal decimals.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Decimal {
    is_negative: bool,
    digits: String,
    exponent: i64,
}

/// How often each leaf occurs.
type Leaves = BTreeMap<Leaf, usize>;

/// Fails with a description if `rewritten` lacks anything of `stored`.
pub(super) fn check(stored: &[u8], rewritten: &[u8]) -> Result<(), String> {
    if stored == rewritten {
        return Ok(());
    }
    let kept = leaves(rewritten)?;
    let is_lost = |(leaf, count): &(Leaf, usize)| kept.get(leaf).is_none_or(|kept| kept < count);
    match leaves(stored)?.into_iter().find(is_lost) {
        None => Ok(()),
        Some((leaf, _)) => Err(format!("/{} would be dropped or changed", leaf.path.join("/"))),
    }
}

fn leaves(json: &[u8]) -> Result<Leaves, String> {
    let mut found = Leaves::new();
    serde_json::from_slice(json)
        .and_then(|value| collect(value, &mut Vec::new(), 0, &mut found))
        .map_err(|error| error.to_string())?;
    Ok(found)
}

fn collect(
    value: &RawValue,
    path: &mut Vec<String>,
    depth: usize,
    found: &mut Leaves,
) -> serde_json::Result<()> {
    if depth > MAX_DEPTH {
        return Err(serde::de::Error::custom("it is nested too deeply"));
    }
    let number = match value.get() {
        "null" | "false" | r#""""# => return Ok(()),
        text if text.starts_with('[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            return items.into_iter().try_for_each(|item| collect(item, path, depth + 1, found));
        }
        text if text.starts_with('{') => {
            for (name, field) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                path.push(name);
                collect(field, path, depth + 1, found)?;
                path.pop();
            }
            return Ok(());
        }
        text if text.starts_with(['"', 't']) => None,
        text => Some(Decimal::parse(text)),
    };
    if number.as_ref().is_none_or(|number| !number.digits.is_empty()) {
        *found.entry(Leaf { path: path.clone(), number }).or_default() += 1;
    }
    Ok(())
}

impl Decimal {
    /// `text` is a number in JSON. Zero has no digits.
    fn parse(text: &str) -> Self {
        let (mantissa, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let padded = format!("{whole}{fraction}");
        let trimmed = padded.trim_end_matches('0');
        let length = |text: &str| text.len().cast_signed() as i64;
        let power = i64::from(power.parse().unwrap_or(i32::MAX));
        Self {
            is_negative: text.starts_with('-'),
            digits: trimmed.trim_start_matches(['-', '0']).to_owned(),
            exponent: power + length(&padded) - length(trimmed) - length(fraction),
        }
    }
}

#[cfg(test)]
mod tests;
