//! Reads a line, which people may have written.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use stator_client::{Expiry, StoredValue, human};
use stator_tool::keys::{from_percent, show};

use super::members::{items, members, quoted, scalar_text, within_record};
use super::{JSON, Line, NEVER, TEXT, Warning};
use crate::files::UNTYPED;

const MEMBERS: [&str; 12] = [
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
];

/// More JSON than this can't be within the 16 KiB that a node allows for metadata.
const MAX_META_BYTES: usize = 128 << 10;
/// A `ttl` of more than 31 years is probably a Unix time, as DynamoDB has it.
const MAX_PLAUSIBLE_TTL: Duration = Duration::from_secs(1_000_000_000);

/// Reads a line, or says what is wrong with it.
pub(crate) fn read(line: &str) -> Result<Line, String> {
    let mut members = Members::of(line)?;
    let bucket = members.take::<String>("bucket")?.map(|bucket| name(&bucket)).transpose()?;
    let key = members.raw("key").ok_or("it has no key: for plain records, add --key-field NAME")?;
    let written_key = scalar_text(key).ok_or("key must be a string or a number")?;
    let key = name(&written_key)?;
    members.raw("version");
    let mut warnings = Vec::new();
    let values = match members.raw("siblings") {
        None => vec![members.value(&mut warnings)?],
        Some(siblings) => {
            let read = |sibling: &RawValue| {
                let mut members = Members::of(sibling.get())?;
                let value = members.value(&mut warnings)?;
                members.end().map(|()| value)
            };
            let siblings = items(siblings).ok_or("siblings must be an array of values")?;
            siblings.into_iter().map(read).collect::<Result<_, _>>()?
        }
    };
    members.end()?;
    let first = values.first().ok_or("siblings is empty")?;
    if key != written_key && !is_exported(first) {
        let decoded = String::from_utf8(key.to_vec()).unwrap_or_else(|_| show(&key));
        warnings.push(Warning {
            finding: format!("the key {} is stored as {}", quoted(&written_key), quoted(&decoded)),
            advice: "\"key\" is percent-encoded, so write % as %25 to keep it",
        });
    }
    Ok(Line { bucket, key, values, warnings })
}

/// An export means exactly what it writes, and people don't write `written_at`.
const fn is_exported(value: &StoredValue) -> bool {
    value.written_at.is_some()
}

/// The bytes of a bucket's or a key's name.
fn name(text: &str) -> Result<Bytes, String> {
    from_percent(OsStr::new(text)).map_err(|_| {
        format!(
            "{} has a % that begins no byte: write it as %25, as `stator keys` does",
            quoted(text)
        )
    })
}

/// The signs that a value is not what its author meant. `base64` is its member `value`.
fn doubts(value: &StoredValue, base64: Option<&str>) -> impl Iterator<Item = Warning> {
    let content_type = value.content_type.as_deref().unwrap_or(UNTYPED);
    let may_be_text = [UNTYPED, JSON, "text/"].iter().any(|kind| content_type.starts_with(kind));
    // Any word of 4, 8 or 12 letters is valid base64, but none ends with padding.
    let word = base64.filter(|text| may_be_text && !text.is_empty() && !text.ends_with('='));
    let word = word.map(|text| Warning {
        finding: format!(
            "\"value\" is base64, so {} is stored as {} other bytes",
            quoted(text),
            value.value.len()
        ),
        advice: "write \"text\" instead of \"value\" to store it as it reads",
    });
    let is_string =
        [&b"\"{\\\""[..], b"\"[{\\\""].iter().any(|start| value.value.starts_with(start));
    let string = (content_type == JSON && is_string).then(|| Warning {
        finding: "\"json\" is a string that contains JSON, and is stored with its quotes"
            .to_owned(),
        advice: "write the document itself, or use \"text\"",
    });
    let time =
        matches!(value.expiry, Expiry::After(ttl) if ttl > MAX_PLAUSIBLE_TTL).then(|| Warning {
            finding: "\"ttl\" counts seconds from now, and is more than 31 years".to_owned(),
            advice: "write a point in time as \"expires_at\"",
        });
    [word, string, time].into_iter().flatten()
}

/// The members of a JSON object that have not been read yet.
struct Members<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Members<'a> {
    fn of(text: &'a str) -> Result<Self, String> {
        Ok(Self(members(text)?.into_iter().collect()))
    }

    /// Takes a member out. `null` counts as missing.
    fn raw(&mut self, name: &str) -> Option<&'a RawValue> {
        self.0.remove(name).filter(|found| found.get() != "null")
    }

    fn take<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>, String> {
        let read = self.raw(name).map(|found| serde_json::from_str(found.get())).transpose();
        read.map_err(|error| format!("{name} is invalid: {}", within_record(&error)))
    }

    /// Takes out `text` or `value`.
    fn string(&mut self, name: &str) -> Result<Option<String>, String> {
        self.take(name).map_err(|why| format!("{why}: write anything but a string as \"json\""))
    }

    /// Takes out everything that describes a value.
    fn value(&mut self, warnings: &mut Vec<Warning>) -> Result<StoredValue, String> {
        let json = self.0.remove("json").map(|json| (JSON, json.get().to_owned().into()));
        let text = self.string("text")?.map(|text| (TEXT, text.into()));
        let base64 = self.string("value")?;
        let bytes = base64.as_ref().map(|text| {
            let decoded = STANDARD.decode(text).map_err(|error| {
                format!("value is not padded standard base64 ({error}): write text as \"text\"")
            });
            decoded.map(|bytes| (UNTYPED, bytes.into()))
        });
        let mut given = [text, json, bytes.transpose()?].into_iter().flatten();
        let (default, value): (_, Bytes) = given.next().ok_or_else(|| self.lacks_value())?;
        if given.next().is_some() {
            return Err("it has more than one of text, json and value".to_owned());
        }
        if self.0.get("meta").is_some_and(|meta| meta.get().len() > MAX_META_BYTES) {
            return Err(
                "meta is larger than the 16 KiB that a value may have: move it into the value"
                    .to_owned(),
            );
        }
        let meta: BTreeMap<String, String> = self.take("meta")?.unwrap_or_default();
        let value = StoredValue {
            value,
            content_type: Some(self.take("content_type")?.unwrap_or_else(|| default.to_owned())),
            // As headers, names have no case.
            meta: meta.into_iter().map(|(name, text)| (name.to_lowercase(), text)).collect(),
            expiry: self.expiry()?,
            written_at: self.take("written_at")?,
        };
        if !is_exported(&value) {
            warnings.extend(doubts(&value, base64.as_deref()));
        }
        Ok(value)
    }

    /// The reason may be a misspelt name.
    fn lacks_value(&self) -> String {
        self.unknown().unwrap_or_else(|| "it has no value: add text, json or value (base64)".into())
    }

    fn expiry(&mut self) -> Result<Expiry, String> {
        let ttl = self.raw("ttl").map(|ttl| {
            let text = scalar_text(ttl).unwrap_or_default();
            stator_tool::text::ttl(&text)
                .map_err(|why| format!("ttl {:.60} is invalid: {why}", ttl.get()))
        });
        let at = self.take::<String>("expires_at")?;
        match (ttl.transpose()?, at.as_deref()) {
            (Some(_), Some(_)) => Err("it has both ttl and expires_at".to_owned()),
            (Some(ttl), None) => Ok(Expiry::After(ttl)),
            (None, Some(NEVER)) => Ok(Expiry::Never),
            (None, Some(at)) => time(at).map(Expiry::At).ok_or_else(|| {
                format!(
                    "expires_at {} is neither a time with its zone, such as 2030-01-31T12:00:00Z, nor never", quoted(at)
                )
            }),
            (None, None) => Ok(Expiry::OfBucket),
        }
    }

    fn unknown(&self) -> Option<String> {
        let name = self.0.keys().find(|name| !MEMBERS.contains(&name.as_str()))?;
        let advice = match human::did_you_mean(name, MEMBERS) {
            none if none.is_empty() => {
                ": to store the whole record, add --key-field key".to_owned()
            }
            close => close,
        };
        Some(format!("{} is unknown{advice}", quoted(name)))
    }

    /// Refuses what is left, so that nothing is lost by a slip.
    fn end(&self) -> Result<(), String> {
        let Some(name) = self.0.keys().next() else { return Ok(()) };
        Err(self.unknown().unwrap_or_else(|| {
            format!("{name} is in the wrong place: each of the siblings has its own")
        }))
    }
}

/// The time in RFC 3339, also as databases print it. `humantime` knows only the form with `T` and `Z`.
pub(crate) fn time(text: &str) -> Option<SystemTime> {
    let text = text.trim().to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' '])?;
    let text = format!("{date}T{rest}");
    let zone = text.rfind(['+', '-', 'Z', 'U']).filter(|at| *at > "2030-01-31".len())?;
    let (local, zone) = text.split_at(zone);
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
    fn a_time_is_read_with_the_offset_of_its_zone() {
        let utc = time("2030-01-31T12:00:00Z").expect("a time");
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
            assert_eq!(time(text), Some(utc), "{text}");
        }
        // Without a zone, it could be any of them.
        for text in [
            "2030-01-31T12:00:00",
            "2030-01-31 12:00:00",
            "2030-01-31",
            "2030-01-31T12:00:00+é",
            "",
            "-",
            "+01:00",
        ] {
            assert_eq!(time(text), None, "{text}");
        }
    }
}
