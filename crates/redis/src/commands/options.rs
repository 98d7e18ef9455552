//! Options of the `STATOR.*` commands, which mirror the HTTP query parameters. Unknown options are rejected
//! rather than ignored: a client that sends `WW 3` must not believe that three replicas have its write.

use std::time::Duration;

use bytes::Bytes;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::time::Deadline;

use crate::{Failure, parse_integer};

pub(super) const GET_OPTIONS: &[&str] = &["R", "PR", "QUORUM", "TIMEOUT"];
pub(super) const PUT_OPTIONS: &[&str] =
    &["W", "PW", "DW", "NODE_CONFIRMS", "REGION_CONFIRMS", "QUORUM", "TIMEOUT", "TTL"];
/// Includes the read options, since a delete without a context reads first.
pub(super) const DELETE_OPTIONS: &[&str] =
    &["R", "PR", "W", "PW", "DW", "NODE_CONFIRMS", "REGION_CONFIRMS", "QUORUM", "TIMEOUT"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) quorum: QuorumSettings,
    /// `None` selects the node's default.
    pub(super) timeout: Option<Duration>,
    pub(super) ttl: Option<Duration>,
}

impl Options {
    /// Parses name-value pairs. Each name must be in `allowed`, and may appear only once.
    pub(super) fn parse(args: &[Bytes], allowed: &[&'static str]) -> Result<Self, Failure> {
        let mut options = Self { quorum: QuorumSettings::default(), timeout: None, ttl: None };
        let mut seen: Vec<&str> = Vec::new();
        for pair in args.chunks(2) {
            let arg = String::from_utf8_lossy(&pair[0]).to_ascii_uppercase();
            let Some(name) = allowed.iter().find(|name| **name == arg) else {
                let allowed = allowed.join(", ");
                return Err(Failure::err(format!("{arg} is not an option; use one of: {allowed}")));
            };
            let Some(value) = pair.get(1) else {
                return Err(Failure::err(format!("{name} requires a value")));
            };
            if seen.contains(name) {
                return Err(Failure::err(format!("{name} is given twice: use it only once")));
            }
            seen.push(name);
            options.set(name, value)?;
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &Bytes) -> Result<(), Failure> {
        let quorum = &mut self.quorum;
        match name {
            "R" => quorum.r = Some(parse_level(name, value)?),
            "PR" => quorum.pr = Some(parse_level(name, value)?),
            "W" => quorum.w = Some(parse_level(name, value)?),
            "PW" => quorum.pw = Some(parse_level(name, value)?),
            "DW" => quorum.dw = Some(parse_level(name, value)?),
            "NODE_CONFIRMS" => quorum.node_confirms = Some(parse_level(name, value)?),
            "REGION_CONFIRMS" => quorum.region_confirms = Some(parse_level(name, value)?),
            "QUORUM" => quorum.mode = Some(parse_mode(value)?),
            "TIMEOUT" => {
                let max = Deadline::MAX_TIMEOUT.as_millis() as u64;
                self.timeout = Some(Duration::from_millis(parse_number(name, value, max)?));
            }
            _ => self.ttl = Some(Duration::from_secs(parse_number(name, value, u64::MAX)?)),
        }
        Ok(())
    }
}

fn parse_level(name: &str, value: &Bytes) -> Result<Level, Failure> {
    let text = std::str::from_utf8(value).unwrap_or_default().to_ascii_lowercase();
    let level = text.parse().ok().filter(|_| !text.starts_with('+'));
    level.ok_or_else(|| {
        invalid_value(name, value, "a number of replicas up to 255, or one, quorum or all")
    })
}

fn parse_mode(value: &Bytes) -> Result<QuorumMode, Failure> {
    match &value.to_ascii_lowercase()[..] {
        b"sloppy" => Ok(QuorumMode::Sloppy),
        b"strict" => Ok(QuorumMode::Strict),
        _ => Err(invalid_value("QUORUM", value, "sloppy or strict")),
    }
}

fn parse_number(name: &str, value: &Bytes, max: u64) -> Result<u64, Failure> {
    let number = parse_integer(value).and_then(|number| u64::try_from(number).ok());
    let number = number.filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| invalid_value(name, value, &format!("a whole number from 1 to {max}")))
}

fn invalid_value(name: &str, value: &Bytes, expected: &str) -> Failure {
    let excerpt = value[..value.len().min(100)].escape_ascii();
    Failure::err(format!("{name} {excerpt}: write {expected}"))
}

#[cfg(test)]
mod tests;
