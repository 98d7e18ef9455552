//! Imports JSON Lines in the export format.

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::import::Object;
use stator_tool::keys::format_key;

use super::intake::{BlockingIntake, Record};
use super::json::{JsonRecord, Splitter};
use super::text::{Text, read_error};
use crate::line::{self, Line};

/// Submits each line's object to `bucket`, or to the line's own bucket if that is `None`.
pub(super) fn read(
    text: Text,
    bucket: Option<Bytes>,
    intake: &BlockingIntake,
) -> Result<(), Failure> {
    let Text { name, bytes, decoder } = text;
    let mut splitter = Splitter::new(bytes);
    let mut destination = Destination { bucket, source_bucket: None };
    while let Some(JsonRecord { location, bytes }) =
        splitter.next().map_err(|error| read_error(&name, &error))?
    {
        let line = bytes.and_then(|bytes| line::read(decoder.decode(bytes)?));
        match line.and_then(|line| Ok((destination.bucket_for(&line)?, line))) {
            Ok((Some(bucket), Line { key, values, version, properties, warnings, .. })) => {
                if let Some(saved) = properties {
                    intake.prepare(bucket.clone(), saved)?;
                }
                if !values.is_empty() {
                    intake.submit_object(
                        location,
                        Object { bucket, key, values, version },
                        warnings,
                    )?;
                }
            }
            Ok((None, line)) => return Err(destination.mixed_buckets_error(&location, &line)),
            Err(reason) => intake.submit(Record::Invalid { location, reason })?,
        }
    }
    Ok(())
}

struct Destination {
    bucket: Option<Bytes>,
    /// The first bucket named in the input. Later lines must not name a different one.
    source_bucket: Option<Bytes>,
}

impl Destination {
    /// Returns a line's target bucket, or `None` if earlier lines came from a different bucket.
    fn bucket_for(&mut self, line: &Line) -> Result<Option<Bytes>, String> {
        match (&self.bucket, &line.bucket) {
            (None, None) => Err("it names no bucket, which --all requires".to_owned()),
            (None, line_bucket) => Ok(line_bucket.clone()),
            (Some(bucket), None) => Ok(Some(bucket.clone())),
            (Some(bucket), Some(line_bucket)) => {
                let source_bucket = self.source_bucket.get_or_insert_with(|| line_bucket.clone());
                Ok((source_bucket == line_bucket).then(|| bucket.clone()))
            }
        }
    }

    /// The error for input that mixes buckets, whose objects could overwrite each other in a single target
    /// bucket.
    fn mixed_buckets_error(&self, location: &str, line: &Line) -> Failure {
        let [first, other] = [&self.source_bucket, &line.bucket]
            .map(|name| format_key(name.as_deref().unwrap_or_default()));
        Failure::usage(format!(
            "{location} belongs to the bucket {other}, but earlier records belong to {first}"
        ))
        .with_advice("import each object to the bucket that it names: `stator import --all FILE`")
    }
}
