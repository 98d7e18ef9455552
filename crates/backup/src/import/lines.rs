//! Imports JSON Lines as an export writes them.

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::show;

use super::intake::{BlockingIntake, Object, Record};
use super::json::{JsonRecord, Splitter};
use super::text::{Text, unreadable};
use crate::line::{self, Line};

/// Hands over the objects of all lines: to this bucket, or each to its own.
pub(super) fn read(
    text: Text,
    bucket: Option<Bytes>,
    intake: &BlockingIntake,
) -> Result<(), Failure> {
    let Text { name, bytes, decoder } = text;
    let mut splitter = Splitter::new(bytes);
    let mut destination = Destination { bucket, exported: None };
    while let Some(JsonRecord { place, bytes }) =
        splitter.next().map_err(|error| unreadable(&name, &error))?
    {
        let line = bytes.and_then(|bytes| line::read(decoder.strict(bytes)?));
        let record = match line.and_then(|line| Ok((destination.bucket_of(&line)?, line))) {
            Ok((Some(bucket), Line { key, values, warnings, .. })) => {
                for warning in warnings {
                    intake.warn(&place, warning)?;
                }
                Record::Object { place, object: Object { bucket, key, values } }
            }
            Ok((None, line)) => return Err(destination.has_several_buckets(&place, &line)),
            Err(why) => Record::Invalid { place, why },
        };
        intake.take(record)?;
    }
    Ok(())
}

struct Destination {
    bucket: Option<Bytes>,
    /// The bucket that the lines name.
    exported: Option<Bytes>,
}

impl Destination {
    /// Where an object goes; none if the lines before it are of another bucket.
    fn bucket_of(&mut self, line: &Line) -> Result<Option<Bytes>, String> {
        match (&self.bucket, &line.bucket) {
            (None, None) => Err("it names no bucket, which --all requires".to_owned()),
            (None, own) => Ok(own.clone()),
            (Some(bucket), None) => Ok(Some(bucket.clone())),
            (Some(bucket), Some(own)) => {
                let exported = self.exported.get_or_insert_with(|| own.clone());
                Ok((exported == own).then(|| bucket.clone()))
            }
        }
    }

    /// Objects of several buckets would replace each other in one.
    fn has_several_buckets(&self, place: &str, line: &Line) -> Failure {
        let [first, other] =
            [&self.exported, &line.bucket].map(|name| show(name.as_deref().unwrap_or_default()));
        Failure::usage(format!("{place} is of the bucket {other}, and those before of {first}"))
            .try_next("import each object to the bucket that it names: `stator import --all FILE`")
    }
}
