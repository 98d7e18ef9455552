//! Lists, streams and arrays as JSON, in the form that `redis-cli --json` prints.

use serde::ser::{Error, Serialize, Serializer};

use super::stream::StreamEntry;
use super::value::Value;

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::String(_) | Self::Set(_) | Self::SortedSet(_) | Self::Hash(_) => {
                Err(S::Error::custom("this type is stored natively, not as JSON"))
            }
            Self::List(items) => serializer.collect_seq(items.iter().map(|item| Text(item))),
            Self::Stream(entries) => serializer.collect_seq(entries),
            Self::Array(items) => {
                serializer.collect_seq(items.iter().map(|(index, item)| (index, Text(item))))
            }
            Self::ExpiringHash => {
                Err(S::Error::custom("some of its fields expire, and fields in Stator can't"))
            }
            Self::TooLarge(_) => Err(S::Error::custom("it is larger than any object may be")),
            Self::Module => Err(S::Error::custom("only a module of the server can read it")),
        }
    }
}

impl Serialize for StreamEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields: Vec<Text<'_>> = self.fields.iter().map(|field| Text(field)).collect();
        (&self.id, fields).serialize(serializer)
    }
}

struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = std::str::from_utf8(self.0);
        serializer.serialize_str(text.map_err(|_| {
            S::Error::custom("it has bytes that are not UTF-8, which a JSON document can't have")
        })?)
    }
}
