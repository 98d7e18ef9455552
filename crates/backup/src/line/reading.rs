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
use stator_tool::keys::from_percent;

use super::{JSON, Line, NEVER, TEXT};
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

/// Reads a line, or says what is wrong with it.
pub(crate) fn read(line: &str) -> Result<Line, String> {
    let mut members = Members::of(line)?;
    let bucket = members.take::<String>("bucket")?.map(|bucket| name(&bucket)).transpose()?;
    let key = members.take::<String>("key")?.ok_or("it has no key")?;
    let _version: Option<u64> = members.take("version")?;
    let values = match members.take::<Vec<&RawValue>>("siblings")? {
        None => vec![members.value()?],
        Some(siblings) if siblings.is_empty() => return Err("siblings is empty".to_owned()),
        Some(siblings) => {
            let read = |sibling: &RawValue| {
                let mut members = Members::of(sibling.get())?;
                let value = members.value()?;
                members.end().map(|()| value)
            };
            siblings.into_iter().map(read).collect::<Result<_, _>>()?
        }
    };
    members.end()?;
    Ok(Line { bucket, key: name(&key)?, values })
}

/// The bytes of a bucket's or a key's name.
fn name(text: &str) -> Result<Bytes, String> {
    from_percent(OsStr::new(text)).map_err(|_| {
        format!("{text:?} has a % that begins no byte: write it as %25, as `stator keys` does")
    })
}

/// The members of a JSON object that have not been read yet.
struct Members<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Members<'a> {
    fn of(text: &'a str) -> Result<Self, String> {
        let text = text.trim();
        let start = text.bytes().next();
        serde_json::from_str(text).map(Self).map_err(|error| match start {
            Some(b'{') if error.is_eof() => {
                "it ends within an object: write each object on one line, as `jq -c .` does".into()
            }
            Some(b'[') => "it is a list: write each object on a line of its own, as `jq -c '.[]'` \
                           does"
                .into(),
            Some(b'{') => format!("it is not valid JSON: {}", without_line(&error)),
            _ => "it is no JSON object, such as {\"key\": \"a\", \"text\": \"b\"}".into(),
        })
    }

    /// Takes a member out. `null` counts as missing.
    fn take<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>, String> {
        let Some(found) = self.0.remove(name).filter(|found| found.get() != "null") else {
            return Ok(None);
        };
        let read = serde_json::from_str(found.get());
        read.map(Some).map_err(|error| format!("{name} is invalid: {}", without_line(&error)))
    }

    /// Takes out everything that describes a value.
    fn value(&mut self) -> Result<StoredValue, String> {
        let json = self.0.remove("json").map(|json| (JSON, json.get().to_owned().into()));
        let text = self.take::<String>("text")?.map(|text| (TEXT, text.into()));
        let bytes = self.take::<String>("value")?.map(|text| {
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
        let meta: BTreeMap<String, String> = self.take("meta")?.unwrap_or_default();
        Ok(StoredValue {
            value,
            content_type: Some(self.take("content_type")?.unwrap_or_else(|| default.to_owned())),
            // As headers, names have no case.
            meta: meta.into_iter().map(|(name, text)| (name.to_lowercase(), text)).collect(),
            expiry: self.expiry()?,
            written_at: self.take("written_at")?,
        })
    }

    /// The reason may be a misspelt name.
    fn lacks_value(&self) -> String {
        self.unknown().unwrap_or_else(|| "it has no value: add text, json or value (base64)".into())
    }

    fn expiry(&mut self) -> Result<Expiry, String> {
        let ttl = self.take::<serde_json::Value>("ttl")?.map(|ttl| {
            let text = ttl.as_str().map_or_else(|| ttl.to_string(), str::to_owned);
            stator_tool::text::ttl(&text).map_err(|why| format!("ttl {ttl} is invalid: {why}"))
        });
        let at = self.take::<String>("expires_at")?;
        match (ttl.transpose()?, at.as_deref()) {
            (Some(_), Some(_)) => Err("it has both ttl and expires_at".to_owned()),
            (Some(ttl), None) => Ok(Expiry::After(ttl)),
            (None, Some(NEVER)) => Ok(Expiry::Never),
            (None, Some(at)) => time(at).map(Expiry::At).ok_or_else(|| {
                format!(
                    "expires_at {at:?} is neither a time such as 2030-01-31T12:00:00Z nor never"
                )
            }),
            (None, None) => Ok(Expiry::OfBucket),
        }
    }

    fn unknown(&self) -> Option<String> {
        let name = self.0.keys().find(|name| !MEMBERS.contains(&name.as_str()))?;
        Some(format!("{name:?} is unknown{}", human::did_you_mean(name, MEMBERS)))
    }

    /// Refuses what is left, so that nothing is lost by a slip.
    fn end(&self) -> Result<(), String> {
        let Some(name) = self.0.keys().next() else { return Ok(()) };
        Err(self.unknown().unwrap_or_else(|| {
            format!("{name} is in the wrong place: each of the siblings has its own")
        }))
    }
}

/// The time in RFC 3339, also with the offset of another time zone, which `humantime` does not know.
fn time(text: &str) -> Option<SystemTime> {
    let Some(at) = text.rfind(['+', '-']).filter(|at| *at > "2030-01-31".len()) else {
        return humantime::parse_rfc3339(text).ok();
    };
    let (local, offset) = text.split_at(at);
    let digits: String = offset[1..].chars().filter(|letter| *letter != ':').collect();
    let (hours, minutes) = digits.split_at_checked(2).filter(|(_, minutes)| minutes.len() == 2)?;
    let seconds = 3600 * hours.parse::<u64>().ok()? + 60 * minutes.parse::<u64>().ok()?;
    let local = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let offset = Duration::from_secs(seconds);
    if text[at..].starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

/// An error without the number of the line, which is always 1.
fn without_line(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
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
        ] {
            assert_eq!(time(text), Some(utc), "{text}");
        }
        // Without a zone, it could be any of them.
        for text in
            ["2030-01-31T12:00:00", "2030-01-31", "2030-01-31T12:00:00+é", "", "-", "+01:00"]
        {
            assert_eq!(time(text), None, "{text}");
        }
    }
}
