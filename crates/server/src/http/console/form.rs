//! The parameters of a page and the fields of a form: names and values, as browsers send them.

use bytes::Bytes;
use form_urlencoded::{Serializer, parse};
use stator_core::object::{BucketName, Key, NameError, ObjectKey};

use super::show;
use crate::http::problem::{Problem, kind};

/// Names and values, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Form(Vec<(String, String)>);

impl Form {
    /// Parses a query, or the body of a form.
    pub(super) fn read(bytes: &[u8]) -> Self {
        Self(parse(bytes).into_owned().collect())
    }

    /// A value; none if it is missing or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(given, _)| given == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// A value, which may be empty.
    pub(super) fn raw(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// The fields whose names begin like this.
    pub(super) fn beginning<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let fields = self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        fields.filter(move |(name, _)| name.starts_with(start))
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

/// A query with these parameters; those without a value are left out.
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
pub(super) enum KeyForm {
    #[default]
    Text,
    Hex,
}

impl KeyForm {
    /// The form in which the key is written.
    pub(super) fn of(form: &Form) -> Result<Self, Problem> {
        Self::named(form, "form")
    }

    fn named(form: &Form, name: &str) -> Result<Self, Problem> {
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

    /// Its name, if it has to be said.
    pub(super) fn unless_text(self) -> Option<&'static str> {
        (self != Self::Text).then(|| self.name())
    }

    fn bytes(self, text: &str) -> Result<Bytes, Problem> {
        match self {
            Self::Text => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Hex => from_hex(text).map(Bytes::from).ok_or_else(|| {
                let detail = "the name must be in hex: write two hexadecimal digits per byte";
                Problem::new(kind::QUERY_INVALID, detail)
            }),
        }
    }
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        text.trim().chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    Some(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

/// A key or a bucket as it is written in a form: as text if it is readable, otherwise in hex.
pub(super) fn written(key: &[u8]) -> (KeyForm, String) {
    let text = std::str::from_utf8(key).ok();
    match text.filter(|text| !text.chars().any(char::is_control)) {
        Some(text) => (KeyForm::Text, text.to_owned()),
        None => (KeyForm::Hex, show::hex(key)),
    }
}

/// The bytes in the field `name`, written as the field `form_name` says; none if there are none.
pub(super) fn bytes(form: &Form, name: &str, form_name: &str) -> Result<Option<Bytes>, Problem> {
    let Some(text) = form.get(name) else { return Ok(None) };
    KeyForm::named(form, form_name)?.bytes(text).map(Some)
}

/// The object that a form names with `bucket` and `key`; `bucket_form` and `form` say how these are
/// written. None without a key.
pub(super) fn object(form: &Form, max_key: usize) -> Result<Option<ObjectKey>, Problem> {
    let Some(key) = form.get("key") else { return Ok(None) };
    let bytes = KeyForm::of(form)?.bytes(key)?;
    let max = max_key.min(Key::MAX_LEN);
    if bytes.len() > max {
        return Err(NameError::TooLong { kind: "key", len: bytes.len(), max }.into());
    }
    let bucket = form.get("bucket").unwrap_or("default");
    let bucket = BucketName::new(KeyForm::named(form, "bucket_form")?.bytes(bucket)?)?;
    Ok(Some(ObjectKey::new(bucket, Key::new(bytes)?)))
}

pub(super) fn key_address(bucket: &[u8], key: &[u8]) -> String {
    let ((bucket_form, bucket), (form, key)) = (written(bucket), written(key));
    let params = [
        ("bucket", Some(&*bucket)),
        ("bucket_form", bucket_form.unless_text()),
        ("key", Some(&*key)),
        ("form", form.unless_text()),
    ];
    format!("/console/key?{}", query(&params))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(query: &str) -> Result<Option<Vec<u8>>, u16> {
        match object(&Form::read(query.as_bytes()), 8) {
            Ok(found) => Ok(found.map(|key| key.key().as_bytes().to_vec())),
            Err(problem) => Err(problem.status()),
        }
    }

    #[test]
    fn keys_are_read_as_browsers_and_people_write_them() {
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
    fn the_address_of_a_key_names_that_key() {
        for bytes in [&b"plain"[..], b"a b&c=d+e/f", b"\x00\xff", "käse\n".as_bytes()] {
            let address = key_address(b"b", bytes);
            let query = address.split_once('?').expect("a query").1;
            let found = object(&Form::read(query.as_bytes()), 64).expect("a key").expect("a key");
            assert_eq!(found.key().as_bytes(), bytes, "{address}");
            let address = key_address(bytes, b"k");
            let query = address.split_once('?').expect("a query").1;
            let found = object(&Form::read(query.as_bytes()), 64).expect("a key").expect("a key");
            assert_eq!(found.bucket().as_bytes(), bytes, "{address}");
        }
    }
}
