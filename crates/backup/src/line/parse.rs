//! Parses a line, which may be handwritten.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use stator_client::{Expiry, StoredValue, human};
use stator_tool::keys::{format_key, from_percent};

use super::members::{format_error, items, members, quoted, scalar_text};
use super::{JSON, Line, NEVER, TEXT, Warning};
use crate::files::DEFAULT_CONTENT_TYPE;

const KNOWN_MEMBERS: [&str; 13] = [
    "bucket",
    "key",
    "version",
    "text",
    "json",
    "value",
    "content_type",
    "meta",
    "ttl",
    "expires_at",
    "written_at",
    "siblings",
    "properties",
];

/// The maximum size of `meta` as JSON. Anything longer can't fit in a node's 16 KiB metadata limit.
const MAX_META_BYTES: usize = 128 << 10;
/// A `ttl` above 31 years is probably a Unix timestamp, as used by DynamoDB.
const MAX_PLAUSIBLE_TTL: Duration = Duration::from_secs(1_000_000_000);

/// Parses a line, or explains why it is invalid.
pub(crate) fn read(line: &str) -> Result<Line, String> {
    let mut members = Members::parse(line)?;
    let bucket =
        members.take::<String>("bucket")?.map(|bucket| decode_name(&bucket)).transpose()?;
    let properties = members.take("properties")?;
    if properties.is_some() && members.0.is_empty() {
        return Ok(Line { bucket, properties, ..Line::default() });
    }
    let key =
        members.take_raw("key").ok_or("it has no key: for plain records, add --key-field NAME")?;
    let raw_key = scalar_text(key).ok_or("key must be a string or a number")?;
    let key = decode_name(&raw_key)?;
    let version = members.take_raw("version").and_then(|version| version.get().parse().ok());
    let mut warnings = Vec::new();
    let values = match members.take_raw("siblings") {
        None => vec![members.take_value(&mut warnings)?],
        Some(siblings) => {
            let parse_sibling = |sibling: &RawValue| {
                let mut members = Members::parse(sibling.get())?;
                let value = members.take_value(&mut warnings)?;
                members.finish().map(|()| value)
            };
            let siblings = items(siblings).ok_or("siblings must be an array of values")?;
            siblings.into_iter().map(parse_sibling).collect::<Result<_, _>>()?
        }
    };
    members.finish()?;
    let first = values.first().ok_or("siblings is empty")?;
    if key != raw_key && !is_exported(first) {
        let decoded = String::from_utf8(key.to_vec()).unwrap_or_else(|_| format_key(&key));
        warnings.push(Warning::doubt(
            format!("the key {} means {}", quoted(&raw_key), quoted(&decoded)),
            "\"key\" is percent-encoded, so write % as %25 to keep it",
        ));
    }
    Ok(Line { bucket, key, values, version, properties, warnings })
}

/// Whether a value came from an export, and so needs no warnings. Handwritten lines have no `written_at`.
const fn is_exported(value: &StoredValue) -> bool {
    value.written_at.is_some()
}

/// Decodes a percent-encoded bucket name or key.
fn decode_name(text: &str) -> Result<Bytes, String> {
    from_percent(OsStr::new(text)).map_err(|_| {
        format!("{} has an invalid % escape: write it as %25, as `stator keys` does", quoted(text))
    })
}

/// Finds likely mistakes in a value. `base64` is the text of its `value` member, unless its type says that it is binary.
fn lint_value(value: &StoredValue, base64: Option<&str>) -> impl Iterator<Item = Warning> {
    let content_type = value.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE);
    // Any word of 4, 8 or 12 letters is valid base64. Only padding, or a readable result, shows that base64 was intended.
    let is_readable =
        value.value.len() > 3 && value.value.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n'));
    let word = base64.filter(|text| !text.is_empty() && !text.ends_with('=') && !is_readable);
    let plain_word = word.map(|text| {
        Warning::doubt(
            format!(
                "\"value\" is base64, so {} means {} other bytes",
                quoted(text),
                value.value.len()
            ),
            "write \"text\" instead of \"value\", or add the \"content_type\" of the bytes",
        )
    });
    let is_double_encoded =
        [&b"\"{\\\""[..], b"\"[{\\\""].iter().any(|start| value.value.starts_with(start));
    let double_encoded = (content_type == JSON && is_double_encoded).then(|| {
        let finding = "\"json\" is a string that contains JSON, with its quotes".to_owned();
        Warning::doubt(finding, "write the document itself, or use \"text\"")
    });
    let timestamp_ttl =
        matches!(value.expiry, Expiry::After(ttl) if ttl > MAX_PLAUSIBLE_TTL).then(|| {
            let finding = "\"ttl\" counts seconds from now, and is more than 31 years".to_owned();
            Warning::doubt(finding, "write a point in time as \"expires_at\"")
        });
    [plain_word, double_encoded, timestamp_ttl].into_iter().flatten()
}

/// The members of a JSON object that have not been read yet.
struct Members<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Members<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        Ok(Self(members(text)?.into_iter().collect()))
    }

    /// Removes and returns a member. `null` counts as missing.
    fn take_raw(&mut self, name: &str) -> Option<&'a RawValue> {
        self.0.remove(name).filter(|value| value.get() != "null")
    }

    fn take<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>, String> {
        let result = self.take_raw(name).map(|value| serde_json::from_str(value.get())).transpose();
        result.map_err(|error| format!("{name} is invalid: {}", format_error(&error)))
    }

    /// Takes the `text` or `value` member.
    fn take_string(&mut self, name: &str) -> Result<Option<String>, String> {
        self.take(name)
            .map_err(|reason| format!("{reason}: write anything but a string as \"json\""))
    }

    /// Takes all members that describe a value.
    fn take_value(&mut self, warnings: &mut Vec<Warning>) -> Result<StoredValue, String> {
        let json = self.0.remove("json").map(|json| (JSON, json.get().to_owned().into()));
        let text = self.take_string("text")?.map(|text| (TEXT, text.into()));
        let base64 = self.take_string("value")?;
        let bytes = base64.as_ref().map(|text| {
            let decoded = STANDARD.decode(text).map_err(|error| {
                format!("value is not padded standard base64 ({error}): write text as \"text\"")
            });
            decoded.map(|bytes| (DEFAULT_CONTENT_TYPE, bytes.into()))
        });
        let mut candidates = [text, json, bytes.transpose()?].into_iter().flatten();
        let (default_type, value): (_, Bytes) =
            candidates.next().ok_or_else(|| self.missing_value_error())?;
        if candidates.next().is_some() {
            return Err("it has more than one of text, json and value".to_owned());
        }
        if self.0.get("meta").is_some_and(|meta| meta.get().len() > MAX_META_BYTES) {
            return Err(
                "meta is larger than the 16 KiB that a value may have: move it into the value"
                    .to_owned(),
            );
        }
        let meta: BTreeMap<String, String> = self.take("meta")?.unwrap_or_default();
        let content_type: Option<String> = self.take("content_type")?;
        let is_binary = content_type
            .as_ref()
            .is_some_and(|kind| !kind.starts_with(JSON) && !kind.starts_with("text/"));
        let value = StoredValue {
            value,
            content_type: Some(content_type.unwrap_or_else(|| default_type.to_owned())),
            // The names become HTTP headers, which are case-insensitive.
            meta: meta.into_iter().map(|(name, text)| (name.to_lowercase(), text)).collect(),
            expiry: self.take_expiry()?,
            written_at: self.take("written_at")?,
        };
        if !is_exported(&value) {
            warnings.extend(lint_value(&value, if is_binary { None } else { base64.as_deref() }));
        }
        Ok(value)
    }

    /// The error for a line without a value. Reports an unknown member instead if there is one, since the
    /// cause may be a typo.
    fn missing_value_error(&self) -> String {
        self.unknown_member_error()
            .unwrap_or_else(|| "it has no value: add text, json or value (base64)".into())
    }

    fn take_expiry(&mut self) -> Result<Expiry, String> {
        let ttl = self.take_raw("ttl").map(|ttl| {
            let text = scalar_text(ttl).unwrap_or_default();
            stator_tool::text::ttl(&text)
                .map_err(|reason| format!("ttl {:.60} is invalid: {reason}", ttl.get()))
        });
        let at = self.take::<String>("expires_at")?;
        match (ttl.transpose()?, at.as_deref()) {
            (Some(_), Some(_)) => Err("it has both ttl and expires_at".to_owned()),
            (Some(ttl), None) => Ok(Expiry::After(ttl)),
            (None, Some(NEVER)) => Ok(Expiry::Never),
            (None, Some(at)) => parse_time(at).map(Expiry::At).ok_or_else(|| {
                format!(
                    "expires_at {} is neither a time with its zone, such as 2030-01-31T12:00:00Z, nor never", quoted(at)
                )
            }),
            (None, None) => Ok(Expiry::OfBucket),
        }
    }

    fn unknown_member_error(&self) -> Option<String> {
        let name = self.0.keys().find(|name| !KNOWN_MEMBERS.contains(&name.as_str()))?;
        let advice = match human::did_you_mean(name, KNOWN_MEMBERS) {
            suggestion if suggestion.is_empty() => {
                ": to store the whole record, add --key-field key".to_owned()
            }
            suggestion => suggestion,
        };
        Some(format!("{} is unknown{advice}", quoted(name)))
    }

    /// Fails if any member is left, so that a typo can't silently lose data.
    fn finish(&self) -> Result<(), String> {
        let Some(name) = self.0.keys().next() else { return Ok(()) };
        Err(self.unknown_member_error().unwrap_or_else(|| {
            format!("{name} is in the wrong place: each of the siblings has its own")
        }))
    }
}

/// Parses RFC 3339, including the variants that databases print. `humantime` only accepts the form with `T`
/// and `Z`.
pub(crate) fn parse_time(text: &str) -> Option<SystemTime> {
    let text = text.trim().to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' '])?;
    let text = format!("{date}T{rest}");
    let zone_start =
        text.rfind(['+', '-', 'Z', 'U']).filter(|index| *index > "2030-01-31".len())?;
    let (local, zone) = text.split_at(zone_start);
    let local = humantime::parse_rfc3339(&format!("{}Z", local.trim_end())).ok()?;
    if matches!(zone, "Z" | "UTC") {
        return Some(local);
    }
    let digits = zone.strip_prefix(['+', '-'])?.replace(':', "");
    let (hours, minutes) =
        digits.split_at_checked(2).filter(|(_, minutes)| matches!(minutes.len(), 0 | 2))?;
    let minutes = if minutes.is_empty() { 0 } else { minutes.parse().ok()? };
    let offset = Duration::from_mins(60 * hours.parse::<u64>().ok()? + minutes);
    if zone.starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_time_applies_zone_offset() {
        let utc = parse_time("2030-01-31T12:00:00Z").expect("a time");
        for text in [
            "2030-01-31T12:00:00+00:00",
            "2030-01-31T17:30:00+05:30",
            "2030-01-31T07:00:00.000-05:00",
            "2030-01-31T13:00:00+0100",
            "2030-01-31 12:00:00Z",
            "2030-01-31t12:00:00z",
            "2030-01-31 14:00:00+02",
            "2030-01-31 13:00:00 +0100",
            "2030-01-31 12:00:00 UTC",
        ] {
            assert_eq!(parse_time(text), Some(utc), "{text}");
        }
        // A time without a zone is ambiguous.
        for text in [
            "2030-01-31T12:00:00",
            "2030-01-31 12:00:00",
            "2030-01-31",
            "2030-01-31T12:00:00+é",
            "",
            "-",
            "+01:00",
        ] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }
}
