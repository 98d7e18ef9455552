//! Typed values and their updates as JSON, defined once for nodes and clients.
//!
//! Bytes that are not UTF-8 are written as `base64:…`. So is text that begins with `base64:`, and a field that has the name
//! of a type's marker, such as `$min`. That keeps every name and value unambiguous.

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
/// The name of the metadata that says which type a value has.
const KIND: &[u8] = b"type";
const ENCODED: &str = "base64:";
/// The names that make a JSON object something other than a map.
const MARKERS: [&str; 5] = ["$min", "$max", "$distinct", "$sketch", "$scores"];
const OPERATIONS: &str = "add, tally, insert, remove, fields, scores, set, min, max or observe";

fn invalid<T>(why: impl Into<String>) -> Result<T, TypeError> {
    Err(TypeError::Invalid(why.into()))
}

/// Bytes as they are written in JSON.
pub fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(ENCODED) => text.to_owned(),
        _ => encoded(bytes),
    }
}

fn encoded(bytes: &[u8]) -> String {
    format!("{ENCODED}{}", STANDARD.encode(bytes))
}

/// The bytes that a text in JSON stands for.
pub fn bytes(text: &str) -> Result<Bytes, TypeError> {
    match text.strip_prefix(ENCODED).map(|encoded| STANDARD.decode(encoded)) {
        None => Ok(Bytes::copy_from_slice(text.as_bytes())),
        Some(Ok(bytes)) => Ok(bytes.into()),
        Some(Err(_)) => invalid("what follows base64: is not base64"),
    }
}

fn quoted(bytes: &[u8]) -> String {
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
    write_list(out, ['[', ']'], names, |out, name| out.push_str(&quoted(name)));
}

fn write_fields<T>(out: &mut String, fields: &BTreeMap<Bytes, T>, write: impl Fn(&mut String, &T)) {
    write_list(out, ['{', '}'], fields, |out, (name, value)| {
        let is_marker = MARKERS.iter().any(|marker| marker == name);
        let name = if is_marker { format!(r#""{}""#, encoded(name)) } else { quoted(name) };
        out.push_str(&name);
        out.push(':');
        write(out, value);
    });
}

/// Writes a value.
pub fn write(document: &Document) -> String {
    let mut out = String::with_capacity(size::max_length(document));
    write_to(&mut out, document);
    out.shrink_to_fit();
    out
}

fn write_to(out: &mut String, document: &Document) {
    let text = match document {
        Document::Counter(amount) => amount.to_string(),
        Document::Register(bytes) => quoted(bytes),
        Document::Flag(is_on) => is_on.to_string(),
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

/// A score is a number, unless JSON has none for it.
fn write_score(text: &Bytes) -> String {
    let number = serde_json::from_slice::<serde_json::Number>(text);
    number.map_or_else(|_| quoted(text), |_| String::from_utf8_lossy(text).into_owned())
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

/// Writes an update. [`Update::Add`] loses its `is_whole`.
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
            let those = |is_inserted| {
                let mut out = String::new();
                write_names(&mut out, members.keys().filter(|name| members[*name] == is_inserted));
                out
            };
            format!(r#"{{"insert":{},"remove":{}}}"#, those(true), those(false))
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

/// Reads a value.
pub fn read(json: &[u8]) -> Result<Document, TypeError> {
    document(&parse(json)?)
}

/// Reads an update.
pub fn read_update(json: &[u8]) -> Result<Update, TypeError> {
    match parse(json)? {
        Json::Object(operation) => update(&operation),
        _ => invalid(format!(
            r#"an update is a JSON object such as {{"add": 1}}, with {OPERATIONS}"#
        )),
    }
}

fn document(value: &Json<'_>) -> Result<Document, TypeError> {
    Ok(match value {
        Json::Null => return invalid("null is no value: remove the field instead"),
        Json::Bool(is_on) => Document::Flag(*is_on),
        Json::Number(_) => Document::Counter(amount(value, "a counter")?),
        Json::String(text) => Document::Register(bytes(text)?),
        Json::Array(_) => Document::Set(names(value, "a set")?.into_iter().collect()),
        Json::Object(map) => match (map.get("$min"), map.get("$max"), map.get("$sketch")) {
            (Some(number), None, None) if map.len() == 1 => Document::Min(whole(number, "$min")?),
            (None, Some(number), None) if map.len() == 1 => Document::Max(whole(number, "$max")?),
            (None, None, Some(sketch)) => {
                let sketch = sketch
                    .as_str()
                    .and_then(|text| Sketch::decode(STANDARD.decode(text).ok()?.into()));
                Document::Distinct(
                    sketch.map_or_else(
                        || invalid("$sketch is damaged: send it back unchanged"),
                        Ok,
                    )?,
                )
            }
            _ => match map.get("$scores") {
                Some(Json::Object(scores)) if map.len() == 1 => {
                    Document::Sorted(by_name(scores, read_score)?)
                }
                _ => Document::Map(by_name(map, document)?),
            },
        },
    })
}

fn update(operation: &Fields<'_>) -> Result<Update, TypeError> {
    if !operation.is_empty() && operation.keys().all(|name| name == "insert" || name == "remove") {
        let mut members = BTreeMap::new();
        for (name, list) in operation {
            let is_inserted = name == "insert";
            for member in names(list, name)? {
                if members.insert(member.clone(), is_inserted) == Some(!is_inserted) {
                    return invalid(format!(
                        "{} is both inserted and removed: choose one",
                        quoted(&member)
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
        ("add", _) => Update::add(amount(value, name)?),
        ("tally", _) => Update::Tally(tally(value)?),
        ("min", _) => Update::Min(whole(value, name)?),
        ("max", _) => Update::Max(whole(value, name)?),
        ("set", _) => Update::Set(document(value)?),
        ("observe", _) => match document(value) {
            Ok(Document::Distinct(sketch)) => Update::Observe(sketch),
            _ => Update::Observe(Sketch::of(names(value, name)?)),
        },
        ("fields", Json::Object(map)) => Update::Fields(by_name(map, |value| match value {
            Json::Null => Ok(None),
            Json::Object(operation) => update(operation).map(Some),
            value => Ok(Some(Update::Set(document(value)?))),
        })?),
        ("scores", Json::Object(map)) => Update::Scores(by_name(map, |value| match value {
            Json::Null => Ok(None),
            Json::Object(operation) => update(operation).map(Some),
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
        _ => return invalid(format!("{name:?} is no operation: use {OPERATIONS}")),
    })
}

fn tally(value: &Json<'_>) -> Result<Tally, TypeError> {
    let number = |name| value.field(name).as_number()?.as_u64();
    let (writer, sequence, since) =
        (value.field("writer").as_str(), number("sequence"), number("since"));
    let (Some(writer), Some(sequence), Some(since)) = (writer, sequence, since) else {
        return invalid(
            "a tally has a writer (text), a sequence, a total, and since (milliseconds since 1970)",
        );
    };
    let (total, since) = (amount(value.field("total"), "total")?, WallTime::from_millis(since));
    Ok(Tally { writer: xxh3_64(writer.as_bytes()), sequence, total, since })
}

/// Reads the values of an object. An error names its field.
fn by_name<T>(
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

fn names(value: &Json<'_>, what: &str) -> Result<Vec<Bytes>, TypeError> {
    let texts: Option<Vec<&str>> = match value {
        Json::Array(list) => list.iter().map(Json::as_str).collect(),
        _ => None,
    };
    let Some(texts) = texts else {
        return invalid(format!(r#"{what} takes a list of texts, such as ["apple", "7"]"#));
    };
    texts.into_iter().map(bytes).collect()
}

fn amount(value: &Json<'_>, what: &str) -> Result<Amount, TypeError> {
    let amount = value.digits().and_then(|digits| Amount::parse(digits.as_bytes()));
    amount.map_or_else(
        || invalid(format!("{what} takes a number of at most 64 bits, without quotes")),
        Ok,
    )
}

fn whole(value: &Json<'_>, what: &str) -> Result<i64, TypeError> {
    value
        .as_number()
        .and_then(|number| number.as_i64())
        .map_or_else(|| invalid(format!("{what} takes a whole number of at most 64 bits")), Ok)
}

/// A typed value as clients of plain objects see it: JSON, with its type in the metadata.
pub fn to_value(document: &Document, expires_at: Option<WallTime>) -> object::Value {
    let user =
        vec![(Bytes::from_static(KIND), Bytes::from_static(document.kind().name().as_bytes()))];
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

/// The type of a value from [`to_value`], also without its bytes; none for a plain value.
pub fn kind_of(value: &object::Value) -> Option<Kind> {
    let (_, name) = value.metadata.user.iter().find(|(name, _)| name == KIND && is_typed(value))?;
    Kind::ALL.into_iter().find(|kind| kind.name() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_all_types_come_back_with_all_their_bytes() {
        let odd =
            [&b"\xff\0"[..], b"base64:", b"$max", b"", "é\"".as_bytes()].map(Bytes::from_static);
        let mut map: BTreeMap<_, _> =
            odd.iter().map(|it| (it.clone(), Document::Register(it.clone()))).collect();
        let others = [
            Document::Counter(i64::MIN.into()),
            Document::Counter(Amount::parse(b"10.6").expect("a number")),
            Document::Counter(Amount::parse(b"12345678901234567.123456789012").expect("a number")),
            Document::Flag(false),
            Document::Min(-3),
            Document::Max(4),
            Document::Distinct(Sketch::of(&odd)),
            Document::Set(odd.into()),
            Document::Map(map.clone()),
        ];
        map.extend(
            others.into_iter().enumerate().map(|(place, it)| (place.to_string().into(), it)),
        );
        let scores =
            Document::Sorted([("a".into(), "0.5".into()), ("b".into(), "-inf".into())].into());
        assert_eq!(write(&scores), r#"{"$scores":{"a":0.5,"b":"-inf"}}"#);
        assert_eq!(read(write(&scores).as_bytes()), Ok(scores));
        let all = Document::Map(map);
        assert_eq!(read(write(&all).as_bytes()), Ok(all.clone()));
        let update = Update::with_members_of(all);
        assert_eq!(read_update(write_update(&update).as_bytes()), Ok(update));
    }

    #[test]
    fn a_dollar_sign_is_escaped_only_in_the_name_of_a_marker() {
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
    fn a_wrong_update_is_explained() {
        for (wrong, why) in [
            ("", "not JSON"),
            ("[1]", "a JSON object"),
            (r#"{"add": "1"}"#, "without quotes"),
            (r#"{"add": 1, "max": 2}"#, "one operation"),
            (r#"{"insert": [1]}"#, "a list of texts"),
            (r#"{"insert": ["a"], "remove": ["a"]}"#, "both inserted and removed"),
            (
                r#"{"fields": {"home": {"city": "Oslo"}}}"#,
                r#"in the field "home": "city" is no operation"#,
            ),
            (r#"{"tally": {"total": 1}}"#, "a writer"),
            (r#"{"add": 1e400}"#, "at most 64 bits"),
            (&format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)), "more than 16 levels"),
        ] {
            let error = read_update(wrong.as_bytes()).expect_err(wrong).to_string();
            assert!(error.contains(why), "{wrong}: {error}");
        }
    }
}
