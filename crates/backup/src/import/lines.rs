//! Reads JSON Lines, a line at a time.

use std::io::{BufRead, Error, Read};

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use tokio::runtime::Handle;

use super::Input;
use super::intake::{Closed, Given, Intake};
use crate::line::{self, Line};

/// No object that a node accepts needs a longer line.
const LONGEST: u64 = 1 << 30;

/// The byte-order mark, with which some editors begin a file.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// Hands over the objects of all lines: to this bucket, or each to its own.
pub(super) async fn read(
    input: Input,
    shown: String,
    bucket: Option<Bytes>,
    intake: Intake,
) -> Result<(), Failure> {
    let mut lines = Lines { input, shown, bucket, exported: None };
    let read = tokio::task::spawn_blocking(move || lines.hand_over(&intake));
    read.await.unwrap_or_else(|error| Err(Failure::new(error)))
}

struct Lines {
    input: Input,
    shown: String,
    bucket: Option<Bytes>,
    /// The bucket that the lines name.
    exported: Option<Bytes>,
}

impl Lines {
    fn hand_over(&mut self, intake: &Intake) -> Result<(), Failure> {
        let runtime = Handle::current();
        let mut bytes = Vec::new();
        for number in 1_u64.. {
            let is_whole = match self.next(&mut bytes) {
                Ok(_) if bytes.is_empty() => break,
                Ok(is_whole) => is_whole,
                Err(error) => {
                    let (shown, before) = (&self.shown, number - 1);
                    let text = format!("can't read {shown} after line {before}: {error}");
                    return Err(Failure::new(text));
                }
            };
            if number == 1 && is_utf_16(&bytes) {
                return Err(self.in_utf_16());
            }
            let text = bytes.strip_prefix(MARK).filter(|_| number == 1).unwrap_or(&bytes);
            if text.trim_ascii().is_empty() {
                continue;
            }
            let place = format!("line {number}");
            let read = if is_whole {
                object(text)
            } else {
                Err("it is longer than 1 GiB, and no object can be that large".to_owned())
            };
            let handed = match read.and_then(|line| Ok((self.bucket_of(&line)?, line))) {
                Ok((Some(bucket), Line { key, values, .. })) => {
                    runtime.block_on(intake.take(Given { place, bucket, key, values }))
                }
                Ok((None, line)) => return Err(self.has_several_buckets(number, &line)),
                Err(why) => runtime.block_on(intake.refuse(place, why)),
            };
            if let Err(Closed) = handed {
                break;
            }
        }
        Ok(())
    }

    /// Reads the next line, which is empty at the end of the file. False if it is too long, and was passed over.
    fn next(&mut self, bytes: &mut Vec<u8>) -> Result<bool, Error> {
        bytes.clear();
        self.input.by_ref().take(LONGEST).read_until(b'\n', bytes)?;
        let is_whole = (bytes.len() as u64) < LONGEST || bytes.ends_with(b"\n");
        if !is_whole {
            self.input.skip_until(b'\n')?;
        }
        Ok(is_whole)
    }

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
    fn has_several_buckets(&self, number: u64, line: &Line) -> Failure {
        let [first, other] =
            [&self.exported, &line.bucket].map(|name| show(name.as_deref().unwrap_or_default()));
        let text = format!("line {number} is of the bucket {other}, and those before of {first}");
        Failure::usage(text).try_next(format!(
            "import each object to the bucket that it names: `stator import --all {}`",
            self.shown
        ))
    }

    fn in_utf_16(&self) -> Failure {
        let shown = &self.shown;
        Failure::usage(format!("{shown} is not UTF-8 but UTF-16")).try_next(format!(
            "convert it on the way: `iconv -f UTF-16 -t UTF-8 {shown} | stator import BUCKET -`"
        ))
    }
}

fn object(line: &[u8]) -> Result<Line, String> {
    let text = std::str::from_utf8(line).map_err(|error| {
        let at = error.valid_up_to() + 1;
        format!("it is not UTF-8 at byte {at}: write other bytes as value, in base64")
    })?;
    line::read(text)
}

/// Whether text is what Windows calls Unicode.
fn is_utf_16(start: &[u8]) -> bool {
    [&[0xFF, 0xFE][..], &[0xFE, 0xFF], b"{\0"].iter().any(|mark| start.starts_with(mark))
}
