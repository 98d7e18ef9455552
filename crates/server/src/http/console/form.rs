//! URL-encoded query parameters and form fields.

use bytes::Bytes;
use form_urlencoded::{Serializer, parse};
use stator_core::object::{BucketName, Hex, Key, NameError, ObjectKey};

use crate::http::problem::{Problem, kind};

/// Name-value pairs, in their original order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Form(Vec<(String, String)>);

impl Form {
    /// Parses a query, or the body of a form.
    pub(super) fn parse(bytes: &[u8]) -> Self {
        Self(parse(bytes).into_owned().collect())
    }

    /// Returns a field's value, or `None` if it is missing or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let field = self.0.iter().find(|(key, _)| key == name);
        field.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Like [`Self::get`], but doesn't treat an empty value as missing.
    pub(super) fn raw(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// A copy in which the field `name` has this value, or is missing.
    pub(super) fn with(&self, name: &str, value: Option<String>) -> Self {
        let others = self.0.iter().filter(|(key, _)| key != name).cloned();
        Self(others.chain(value.map(|value| (name.to_owned(), value))).collect())
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u32>, Problem> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let number = text.trim().parse().map_err(|_| {
            let detail = format!("{name}={text}: write a whole number");
            Problem::new(kind::QUERY_INVALID, detail)
        })?;
        Ok(Some(number))
    }
}

/// Builds a query string, omitting parameters without a value.
pub(super) fn query(params: &[(&str, Option<&str>)]) -> String {
    let mut query = Serializer::new(String::new());
    for (name, value) in params {
        if let Some(value) = value {
            query.append_pair(name, value);
        }
    }
    query.finish()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum KeyEncoding {
    #[default]
    Text,
    Hex,
}

impl KeyEncoding {
    /// The encoding of the form's `key` field.
    pub(super) fn from_form(form: &Form) -> Result<Self, Problem> {
        Self::from_field(form, "form")
    }

    fn from_field(form: &Form, name: &str) -> Result<Self, Problem> {
        match form.get(name) {
            None | Some("text") => Ok(Self::Text),
            Some("hex") => Ok(Self::Hex),
            Some(other) => {
                Err(Problem::new(kind::QUERY_INVALID, format!("{name}={other}: write text or hex")))
            }
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Hex => "hex",
        }
    }

    /// The encoding's name, or `None` for the default.
    pub(super) fn query_value(self) -> Option<&'static str> {
        (self != Self::Text).then(|| self.name())
    }

    fn decode(self, text: &str) -> Result<Bytes, Problem> {
        match self {
            Self::Text => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Hex => from_hex(text).map(Bytes::from).ok_or_else(|| {
                let detail = "the name must be in hex: write two hexadecimal digits per byte";
                Problem::new(kind::QUERY_INVALID, detail)
            }),
        }
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        text.trim().chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    Some(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

/// Encodes a key or bucket name for a form: as text if printable, otherwise as hex.
pub(super) fn encode_name(key: &[u8]) -> (KeyEncoding, String) {
    let text = std::str::from_utf8(key).ok();
    match text.filter(|text| !text.chars().any(char::is_control)) {
        Some(text) => (KeyEncoding::Text, text.to_owned()),
        None => (KeyEncoding::Hex, Hex(key).to_string()),
    }
}

/// Decodes the field `name`, using the encoding named in `encoding_field`. Returns `None` if it is missing or
/// empty.
pub(super) fn decode_field(
    form: &Form,
    name: &str,
    encoding_field: &str,
) -> Result<Option<Bytes>, Problem> {
    let Some(text) = form.get(name) else { return Ok(None) };
    KeyEncoding::from_field(form, encoding_field)?.decode(text).map(Some)
}

/// Parses the `bucket` and `key` fields, whose encodings are in `bucket_form` and `form`. Returns `None` if
/// there is no key.
pub(super) fn object_key(form: &Form, max_key: usize) -> Result<Option<ObjectKey>, Problem> {
    let Some(key) = form.get("key") else { return Ok(None) };
    let bytes = KeyEncoding::from_form(form)?.decode(key)?;
    let max = max_key.min(Key::MAX_LEN);
    if bytes.len() > max {
        return Err(NameError::TooLong { kind: "key", len: bytes.len(), max }.into());
    }
    let bucket = form.get("bucket").unwrap_or("default");
    let bucket = BucketName::new(KeyEncoding::from_field(form, "bucket_form")?.decode(bucket)?)?;
    Ok(Some(ObjectKey::new(bucket, Key::new(bytes)?)))
}

pub(super) fn key_url(bucket: &[u8], key: &[u8]) -> String {
    let ((bucket_form, bucket), (form, key)) = (encode_name(bucket), encode_name(key));
    let params = [
        ("bucket", Some(&*bucket)),
        ("bucket_form", bucket_form.query_value()),
        ("key", Some(&*key)),
        ("form", form.query_value()),
    ];
    format!("/console/key?{}", query(&params))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(query: &str) -> Result<Option<Vec<u8>>, u16> {
        match object_key(&Form::parse(query.as_bytes()), 8) {
            Ok(parsed) => Ok(parsed.map(|key| key.key().as_bytes().to_vec())),
            Err(problem) => Err(problem.status()),
        }
    }

    #[test]
    fn parses_text_and_hex_keys() {
        assert_eq!(key("bucket=b&key=a+b%2Bc"), Ok(Some(b"a b+c".to_vec())));
        assert_eq!(key("key=00fF&form=hex"), Ok(Some(vec![0, 255])));
        assert_eq!(key("bucket=b&key="), Ok(None));
        assert_eq!(key("key=0&form=hex"), Err(400));
        assert_eq!(key("key=zz&form=hex"), Err(400));
        assert_eq!(key("key=x&form=base64"), Err(400));
        assert_eq!(key("key=12345678"), Ok(Some(b"12345678".to_vec())), "the limit is inclusive");
        assert!(key("key=123456789").is_err());
    }

    #[test]
    fn key_url_round_trips() {
        for bytes in [&b"plain"[..], b"a b&c=d+e/f", b"\x00\xff", "käse\n".as_bytes()] {
            let url = key_url(b"b", bytes);
            let query = url.split_once('?').expect("a query").1;
            let parsed =
                object_key(&Form::parse(query.as_bytes()), 64).expect("a key").expect("a key");
            assert_eq!(parsed.key().as_bytes(), bytes, "{url}");
            let url = key_url(bytes, b"k");
            let query = url.split_once('?').expect("a query").1;
            let parsed =
                object_key(&Form::parse(query.as_bytes()), 64).expect("a key").expect("a key");
            assert_eq!(parsed.bucket().as_bytes(), bytes, "{url}");
        }
    }
}
