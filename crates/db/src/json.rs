//! The JSON encoding of typed values and their updates, shared by nodes and clients.
//!
//! Bytes that are not valid UTF-8 are written as `base64:…`. To avoid ambiguity, the same encoding is used
//! for text that begins with `base64:` and for field names that match a type marker, such as `$min`.

mod parsed;
mod size;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_core::object::{self, Amount, Metadata, Sketch};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, Tally, TypeError, Update, parse_score};
use xxhash_rust::xxh3::xxh3_64;

use self::parsed::{Fields, Json};
pub(crate) use self::size::{max_parsed_bytes, max_written_bytes};

/// The media type of a typed value.
pub const MEDIA_TYPE: &str = "application/vnd.stator+json";
/// The metadata key that holds a value's type.
const KIND_KEY: &[u8] = b"type";
const BASE64_PREFIX: &str = "base64:";
/// Field names that mark a JSON object as a type other than a map.
const MARKERS: [&str; 5] = ["$min", "$max", "$distinct", "$sketch", "$scores"];
const OPERATIONS: &str = "add, tally, insert, remove, fields, scores, set, min, max or observe";

fn invalid<T>(reason: impl Into<String>) -> Result<T, TypeError> {
    Err(TypeError::Invalid(reason.into()))
}

/// Encodes bytes as the contents of a JSON string.
pub fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(BASE64_PREFIX) => text.to_owned(),
        _ => to_base64(bytes),
    }
}

fn to_base64(bytes: &[u8]) -> String {
    format!("{BASE64_PREFIX}{}", STANDARD.encode(bytes))
}

/// Decodes the contents of a JSON string. The inverse of [`text`].
pub fn bytes(text: &str) -> Result<Bytes, TypeError> {
    match text.strip_prefix(BASE64_PREFIX).map(|encoded| STANDARD.decode(encoded)) {
        None => Ok(Bytes::copy_from_slice(text.as_bytes())),
        Some(Ok(bytes)) => Ok(bytes.into()),
        Some(Err(_)) => invalid("the text after base64: is not valid base64"),
    }
}

fn quote(bytes: &[u8]) -> String {
    serde_json::Value::from(text(bytes)).to_string()
}

fn write_list<T>(
    out: &mut String,
    [open, close]: [char; 2],
    items: impl IntoIterator<Item = T>,
    write: impl Fn(&mut String, T),
) {
    out.push(open);
    for (index, item) in items.into_iter().enumerate() {
        out.extend((index > 0).then_some(','));
        write(out, item);
    }
    out.push(close);
}

fn write_names<'a>(out: &mut String, names: impl IntoIterator<Item = &'a Bytes>) {
    write_list(out, ['[', ']'], names, |out, name| out.push_str(&quote(name)));
}

fn write_fields<T>(out: &mut String, fields: &BTreeMap<Bytes, T>, write: impl Fn(&mut String, &T)) {
    write_list(out, ['{', '}'], fields, |out, (name, value)| {
        let is_marker = MARKERS.iter().any(|marker| marker == name);
        let name = if is_marker { format!(r#""{}""#, to_base64(name)) } else { quote(name) };
        out.push_str(&name);
        out.push(':');
        write(out, value);
    });
}

/// Serialises a typed value as JSON.
pub fn write(document: &Document) -> String {
    let mut out = String::with_capacity(size::max_length(document));
    write_to(&mut out, document);
    out.shrink_to_fit();
    out
}

fn write_to(out: &mut String, document: &Document) {
    let text = match document {
        Document::Counter(amount) => amount.to_string(),
        Document::Register(bytes) => quote(bytes),
        Document::Flag(flag) => flag.to_string(),
        Document::Min(number) => format!(r#"{{"$min":{number}}}"#),
        Document::Max(number) => format!(r#"{{"$max":{number}}}"#),
        Document::Distinct(sketch) => {
            format!(
                r#"{{"$distinct":{},"$sketch":"{}"}}"#,
                sketch.estimate(),
                STANDARD.encode(sketch.as_bytes())
            )
        }
        Document::Set(members) => return write_names(out, members),
        Document::Sorted(members) => {
            out.push_str(r#"{"$scores":"#);
            write_fields(out, members, |out, score| out.push_str(&write_score(score)));
            return out.push('}');
        }
        Document::Map(map) => return write_fields(out, map, write_to),
    };
    out.push_str(&text);
}

/// Writes a score as a JSON number, or as a string if JSON can't represent it (`-inf`, for example).
fn write_score(text: &Bytes) -> String {
    let number = serde_json::from_slice::<serde_json::Number>(text);
    number.map_or_else(|_| quote(text), |_| String::from_utf8_lossy(text).into_owned())
}

fn read_score(value: &Json<'_>) -> Result<Bytes, TypeError> {
    let number = || value.as_number().map(|number| number.to_string());
    let text = value.as_str().map(str::to_owned).or_else(number).unwrap_or_default();
    if parse_score(text.as_bytes()).is_some() {
        Ok(text.into())
    } else {
        invalid("a score is a number")
    }
}

/// Serialises an update as JSON. The `is_whole` flag of [`Update::Add`] is not preserved.
pub fn write_update(update: &Update) -> String {
    match update {
        Update::Add { amount, .. } => format!(r#"{{"add":{amount}}}"#),
        Update::Tally(Tally { writer, sequence, total, since }) => format!(
            r#"{{"tally":{{"writer":"{writer:x}","sequence":{sequence},"total":{total},"since":{}}}}}"#,
            since.as_millis()
        ),
        Update::Min(number) => format!(r#"{{"min":{number}}}"#),
        Update::Max(number) => format!(r#"{{"max":{number}}}"#),
        Update::Observe(sketch) => {
            format!(r#"{{"observe":{}}}"#, write(&Document::Distinct(sketch.clone())))
        }
        Update::Members(members) => {
            let name_list = |is_inserted| {
                let mut out = String::new();
                write_names(&mut out, members.keys().filter(|name| members[*name] == is_inserted));
                out
            };
            format!(r#"{{"insert":{},"remove":{}}}"#, name_list(true), name_list(false))
        }
        Update::Fields(map) | Update::Scores(map) => {
            let mut fields = String::new();
            write_fields(&mut fields, map, |out, update| {
                out.push_str(&update.as_ref().map_or("null".to_owned(), write_update));
            });
            let name = if update.kind() == Kind::Map { "fields" } else { "scores" };
            format!(r#"{{"{name}":{fields}}}"#)
        }
        Update::Set(document) => format!(r#"{{"set":{}}}"#, write(document)),
    }
}

fn parse(json: &[u8]) -> Result<Json<'_>, TypeError> {
    let json = json.strip_prefix(b"\xef\xbb\xbf").unwrap_or(json);
    Json::parse(json).or_else(|error| invalid(format!("the body is not JSON: {error}")))
}

/// Parses a typed value from JSON.
pub fn read(json: &[u8]) -> Result<Document, TypeError> {
    parse_document(&parse(json)?)
}

/// Parses an update from JSON.
pub fn read_update(json: &[u8]) -> Result<Update, TypeError> {
    match parse(json)? {
        Json::Object(operation) => parse_update(&operation),
        _ => invalid(format!(
            r#"an update is a JSON object such as {{"add": 1}}, with {OPERATIONS}"#
        )),
    }
}

fn parse_document(value: &Json<'_>) -> Result<Document, TypeError> {
    Ok(match value {
        Json::Null => return invalid("null is not a value: remove the field instead"),
        Json::Bool(flag) => Document::Flag(*flag),
        Json::Number(_) => Document::Counter(parse_amount(value, "a counter")?),
        Json::String(text) => Document::Register(bytes(text)?),
        Json::Array(_) => Document::Set(parse_names(value, "a set")?.into_iter().collect()),
        Json::Object(map) => {
            match (map.get("$min"), map.get("$max"), map.get("$sketch")) {
                (Some(number), None, None) if map.len() == 1 => {
                    Document::Min(parse_integer(number, "$min")?)
                }
                (None, Some(number), None) if map.len() == 1 => {
                    Document::Max(parse_integer(number, "$max")?)
                }
                (None, None, Some(sketch)) => {
                    let sketch = sketch
                        .as_str()
                        .and_then(|text| Sketch::decode(STANDARD.decode(text).ok()?.into()));
                    Document::Distinct(sketch.map_or_else(
                        || invalid("$sketch is damaged: send it back unchanged"),
                        Ok,
                    )?)
                }
                _ => match map.get("$scores") {
                    Some(Json::Object(scores)) if map.len() == 1 => {
                        Document::Sorted(parse_fields(scores, read_score)?)
                    }
                    _ => Document::Map(parse_fields(map, parse_document)?),
                },
            }
        }
    })
}

fn parse_update(operation: &Fields<'_>) -> Result<Update, TypeError> {
    if !operation.is_empty() && operation.keys().all(|name| name == "insert" || name == "remove") {
        let mut members = BTreeMap::new();
        for (name, list) in operation {
            let is_inserted = name == "insert";
            for member in parse_names(list, name)? {
                if members.insert(member.clone(), is_inserted) == Some(!is_inserted) {
                    return invalid(format!(
                        "{} is both inserted and removed: choose one",
                        quote(&member)
                    ));
                }
            }
        }
        return Ok(Update::Members(members));
    }
    let (Some((name, value)), 1) = (operation.iter().next(), operation.len()) else {
        return invalid(format!("an update has one operation: {OPERATIONS}"));
    };
    Ok(match (name.as_str(), value) {
        ("add", _) => Update::add(parse_amount(value, name)?),
        ("tally", _) => Update::Tally(parse_tally(value)?),
        ("min", _) => Update::Min(parse_integer(value, name)?),
        ("max", _) => Update::Max(parse_integer(value, name)?),
        ("set", _) => Update::Set(parse_document(value)?),
        ("observe", _) => match parse_document(value) {
            Ok(Document::Distinct(sketch)) => Update::Observe(sketch),
            _ => Update::Observe(Sketch::of(parse_names(value, name)?)),
        },
        ("fields", Json::Object(map)) => Update::Fields(parse_fields(map, |value| match value {
            Json::Null => Ok(None),
            Json::Object(operation) => parse_update(operation).map(Some),
            value => Ok(Some(Update::Set(parse_document(value)?))),
        })?),
        ("scores", Json::Object(map)) => Update::Scores(parse_fields(map, |value| match value {
            Json::Null => Ok(None),
            Json::Object(operation) => parse_update(operation).map(Some),
            value => Ok(Some(Update::Set(Document::Register(read_score(value)?)))),
        })?),
        ("scores", _) => {
            return invalid(r#"scores takes an object, such as {"ann": 7, "bob": {"add": 1}}"#);
        }
        ("fields", _) => {
            return invalid(
                r#"fields takes an object, such as {"name": "Bob", "visits": {"add": 1}}"#,
            );
        }
        _ => return invalid(format!("{name:?} is not an operation: use {OPERATIONS}")),
    })
}

fn parse_tally(value: &Json<'_>) -> Result<Tally, TypeError> {
    let number = |name| value.field(name).as_number()?.as_u64();
    let (writer, sequence, since) =
        (value.field("writer").as_str(), number("sequence"), number("since"));
    let (Some(writer), Some(sequence), Some(since)) = (writer, sequence, since) else {
        return invalid(
            "a tally has a writer (text), a sequence, a total, and since (milliseconds since 1970)",
        );
    };
    let (total, since) =
        (parse_amount(value.field("total"), "total")?, WallTime::from_millis(since));
    Ok(Tally { writer: xxh3_64(writer.as_bytes()), sequence, total, since })
}

/// Parses each value of an object with `read`, adding the field name to any error.
fn parse_fields<T>(
    map: &Fields<'_>,
    read: impl Fn(&Json<'_>) -> Result<T, TypeError>,
) -> Result<BTreeMap<Bytes, T>, TypeError> {
    let field = |(name, value): (&String, &Json<'_>)| {
        let value =
            read(value).or_else(|error| invalid(format!("in the field {name:?}: {error}")))?;
        Ok((bytes(name)?, value))
    };
    map.iter().map(field).collect()
}

fn parse_names(value: &Json<'_>, label: &str) -> Result<Vec<Bytes>, TypeError> {
    let strings: Option<Vec<&str>> = match value {
        Json::Array(list) => list.iter().map(Json::as_str).collect(),
        _ => None,
    };
    let Some(strings) = strings else {
        return invalid(format!(r#"{label} takes a list of strings, such as ["apple", "7"]"#));
    };
    strings.into_iter().map(bytes).collect()
}

fn parse_amount(value: &Json<'_>, label: &str) -> Result<Amount, TypeError> {
    let amount = value.digits().and_then(|digits| Amount::parse(digits.as_bytes()));
    amount.map_or_else(
        || invalid(format!("{label} takes a number of at most 64 bits, without quotes")),
        Ok,
    )
}

fn parse_integer(value: &Json<'_>, label: &str) -> Result<i64, TypeError> {
    value
        .as_number()
        .and_then(|number| number.as_i64())
        .map_or_else(|| invalid(format!("{label} takes a whole number of at most 64 bits")), Ok)
}

/// Converts a typed value to a plain one: JSON, with the type in the metadata.
pub fn to_value(document: &Document, expires_at: Option<WallTime>) -> object::Value {
    let user =
        vec![(Bytes::from_static(KIND_KEY), Bytes::from_static(document.kind().name().as_bytes()))];
    let metadata =
        Metadata { content_type: Bytes::from_static(MEDIA_TYPE.as_bytes()), user, expires_at };
    object::Value { bytes: write(document).into(), metadata }
}

/// Whether a value has the media type of typed values.
pub fn is_typed(value: &object::Value) -> bool {
    let media_type =
        value.metadata.content_type.split(|&byte| byte == b';').next().unwrap_or_default();
    media_type.trim_ascii().eq_ignore_ascii_case(MEDIA_TYPE.as_bytes())
}

/// Returns the type of a value created by [`to_value`], or `None` for a plain value. Needs only the metadata.
pub fn kind_of(value: &object::Value) -> Option<Kind> {
    let (_, name) =
        value.metadata.user.iter().find(|(name, _)| name == KIND_KEY && is_typed(value))?;
    Kind::ALL.into_iter().find(|kind| kind.name() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_types_round_trip() {
        let edge_cases =
            [&b"\xff\0"[..], b"base64:", b"$max", b"", "é\"".as_bytes()].map(Bytes::from_static);
        let mut map: BTreeMap<_, _> = edge_cases
            .iter()
            .map(|bytes| (bytes.clone(), Document::Register(bytes.clone())))
            .collect();
        let others = [
            Document::Counter(i64::MIN.into()),
            Document::Counter(Amount::parse(b"10.6").expect("a number")),
            Document::Counter(Amount::parse(b"12345678901234567.123456789012").expect("a number")),
            Document::Flag(false),
            Document::Min(-3),
            Document::Max(4),
            Document::Distinct(Sketch::of(&edge_cases)),
            Document::Set(edge_cases.into()),
            Document::Map(map.clone()),
        ];
        map.extend(
            others
                .into_iter()
                .enumerate()
                .map(|(index, document)| (index.to_string().into(), document)),
        );
        let scores =
            Document::Sorted([("a".into(), "0.5".into()), ("b".into(), "-inf".into())].into());
        assert_eq!(write(&scores), r#"{"$scores":{"a":0.5,"b":"-inf"}}"#);
        assert_eq!(read(write(&scores).as_bytes()), Ok(scores));
        let document = Document::Map(map);
        assert_eq!(read(write(&document).as_bytes()), Ok(document.clone()));
        let update = Update::with_members_of(document);
        assert_eq!(read_update(write_update(&update).as_bytes()), Ok(update));
    }

    #[test]
    fn only_marker_field_names_are_escaped() {
        let text = |text: &'static str| Document::Register(text.into());
        let map = Document::Map([("$price".into(), text("$9.99"))].into());
        assert_eq!(write(&map), r#"{"$price":"$9.99"}"#);
        assert_eq!(write(&Document::Set(["$min".into()].into())), r#"["$min"]"#);
        for marker in MARKERS {
            let map = Document::Map([(marker.into(), Document::Counter(1.into()))].into());
            assert_eq!(read(write(&map).as_bytes()), Ok(map));
        }
    }

    #[test]
    fn invalid_update_has_helpful_error() {
        for (input, expected) in [
            ("", "not JSON"),
            ("[1]", "a JSON object"),
            (r#"{"add": "1"}"#, "without quotes"),
            (r#"{"add": 1, "max": 2}"#, "one operation"),
            (r#"{"insert": [1]}"#, "a list of strings"),
            (r#"{"insert": ["a"], "remove": ["a"]}"#, "both inserted and removed"),
            (
                r#"{"fields": {"home": {"city": "Oslo"}}}"#,
                r#"in the field "home": "city" is not an operation"#,
            ),
            (r#"{"tally": {"total": 1}}"#, "a writer"),
            (r#"{"add": 1e400}"#, "at most 64 bits"),
            (&format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)), "more than 16 levels"),
        ] {
            let error = read_update(input.as_bytes()).expect_err(input).to_string();
            assert!(error.contains(expected), "{input}: {error}");
        }
    }
}
