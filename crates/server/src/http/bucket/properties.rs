//! Parses changes of bucket properties.

use std::time::Duration;

use serde_json::{Map, Value};
use stator_client::human;
use stator_core::access::{LimitChange, Limits};
use stator_core::bucket::{BucketFact, BucketProperties, MutableProperties, Property};
use stator_core::object::ConflictRule;
use stator_core::quorum::{
    ImpossibleQuorum, Level, QuorumMode, QuorumSettings, ReadQuorum, ReplicaCount, WriteQuorum,
};

use crate::http::problem::{Problem, kind};
use crate::http::query;

/// The supported properties.
const PROPERTIES: &[&str] = &[
    "n",
    "r",
    "w",
    "dw",
    "pr",
    "pw",
    "node_confirms",
    "region_confirms",
    "quorum",
    "conflicts",
    "ttl",
    "max_siblings",
    "requests_per_second",
    "max_object_bytes",
    "max_bytes",
];

/// Properties that are recognised but not implemented.
const UNSUPPORTED_PROPERTIES: &[&str] = &["type", "strong"];

/// Response fields that are ignored in a request, so that a client can send a response back unchanged.
const READ_ONLY_FIELDS: &[&str] = &["bucket", "made", "drops"];

/// The property changes in a request body.
#[derive(Clone, Debug, Default)]
pub(super) struct PropertyChanges {
    pub(super) n: Option<u8>,
    pub(super) conflicts: Option<ConflictRule>,
    mutable: Vec<Change>,
    pub(super) limits: Vec<LimitChange>,
}

/// A change to a mutable property. `None` restores the default.
#[derive(Clone, Copy, Debug)]
enum Change {
    Level(&'static str, Option<Level>),
    Mode(Option<QuorumMode>),
    Ttl(Option<Duration>),
    MaxSiblings(Option<u32>),
}

impl PropertyChanges {
    /// Parses the changes in a document.
    pub(super) fn parse(document: &Map<String, Value>) -> Result<Self, Problem> {
        let mut changes = Self::default();
        for (name, value) in document {
            if READ_ONLY_FIELDS.contains(&name.as_str()) {
                continue;
            }
            let Some(name) = PROPERTIES.iter().find(|known| *known == name) else {
                return Err(unknown_property(name));
            };
            changes.parse_property(name, value)?;
        }
        Ok(changes)
    }

    fn parse_property(&mut self, name: &'static str, value: &Value) -> Result<(), Problem> {
        match name {
            "n" => {
                self.n =
                    optional(value, |value| parse_number(name, value, 1..=255))?.map(|n| n as u8);
            }
            "conflicts" => self.conflicts = optional(value, parse_conflicts)?,
            "quorum" => self.mutable.push(Change::Mode(optional(value, parse_mode)?)),
            "ttl" => {
                self.mutable.push(Change::Ttl(optional(value, parse_ttl)?));
            }
            "max_siblings" => {
                let upper_bound = u64::from(u32::MAX);
                let max = optional(value, |value| parse_number(name, value, 1..=upper_bound))?;
                self.mutable.push(Change::MaxSiblings(max.map(|max| max as u32)));
            }
            "requests_per_second" => {
                let upper_bound = u64::from(u32::MAX);
                let limit = optional(value, |value| parse_number(name, value, 1..=upper_bound))?;
                self.limits.push(LimitChange::Requests(limit.map(|limit| limit as u32)));
            }
            "max_object_bytes" => {
                let limit = optional(value, |value| parse_size(name, value))?;
                self.limits.push(LimitChange::ObjectBytes(limit));
            }
            "max_bytes" => {
                let limit = optional(value, |value| parse_size(name, value))?;
                self.limits.push(LimitChange::StoredBytes(limit));
            }
            _ => {
                let level = optional(value, |value| parse_level(name, value))?;
                self.mutable.push(Change::Level(name, level));
            }
        }
        Ok(())
    }

    /// The mutable properties that these changes set.
    pub(super) fn changed(&self) -> Vec<Property> {
        let property = |change: &Change| match change {
            Change::Level("r", _) => Property::R,
            Change::Level("pr", _) => Property::Pr,
            Change::Level("w", _) => Property::W,
            Change::Level("pw", _) => Property::Pw,
            Change::Level("dw", _) => Property::Dw,
            Change::Level("region_confirms", _) => Property::RegionConfirms,
            Change::Level(..) => Property::NodeConfirms,
            Change::Mode(_) => Property::Mode,
            Change::Ttl(_) => Property::Ttl,
            Change::MaxSiblings(_) => Property::MaxSiblings,
        };
        self.mutable.iter().map(property).collect()
    }

    /// Returns `current` with the new limits.
    pub(super) fn apply_limits(&self, mut current: Limits) -> Limits {
        self.limits.iter().for_each(|&change| current.apply(change));
        current
    }

    /// Returns the mutable properties with these changes applied. A quorum that the bucket's replicas can't
    /// satisfy is rejected here, rather than on every later request.
    pub(super) fn apply(
        &self,
        current: &BucketProperties,
        fact: Option<&BucketFact>,
    ) -> Result<MutableProperties, Problem> {
        let mut mutable = current.mutable;
        for change in &self.mutable {
            match *change {
                Change::Level(name, level) => *level_mut(&mut mutable.quorum, name) = level,
                Change::Mode(mode) => mutable.quorum.mode = mode,
                Change::Ttl(ttl) => mutable.ttl = ttl,
                Change::MaxSiblings(max) => {
                    mutable.max_siblings = max.unwrap_or(MutableProperties::default().max_siblings);
                }
            }
        }
        // An existing bucket's `n` is immutable. Skip the quorum check so that it doesn't mask the later
        // error about changing `n`.
        if fact.is_some() && self.n.is_some_and(|n| n != current.fixed.n) {
            return Ok(mutable);
        }
        let n = self.n.unwrap_or(current.fixed.n);
        validate_quorum(n, &mutable.quorum)
            .map_err(|error| Problem::new(kind::IMPOSSIBLE_QUORUM, error.to_string()))?;
        Ok(mutable)
    }
}

fn validate_quorum(n: u8, quorum: &QuorumSettings) -> Result<(), ImpossibleQuorum> {
    let count = ReplicaCount { configured: n, existing: n };
    let unset = QuorumSettings::default();
    ReadQuorum::resolve(count, quorum, &unset)?;
    WriteQuorum::resolve(count, quorum, &unset)?;
    Ok(())
}

fn level_mut<'a>(quorum: &'a mut QuorumSettings, name: &str) -> &'a mut Option<Level> {
    match name {
        "r" => &mut quorum.r,
        "pr" => &mut quorum.pr,
        "w" => &mut quorum.w,
        "pw" => &mut quorum.pw,
        "dw" => &mut quorum.dw,
        "region_confirms" => &mut quorum.region_confirms,
        _ => &mut quorum.node_confirms,
    }
}

fn optional<T>(
    value: &Value,
    parse: impl FnOnce(&Value) -> Result<T, Problem>,
) -> Result<Option<T>, Problem> {
    if value.is_null() { Ok(None) } else { parse(value).map(Some) }
}

fn parse_number(
    name: &str,
    value: &Value,
    bounds: std::ops::RangeInclusive<u64>,
) -> Result<u64, Problem> {
    let parsed = value.as_u64().or_else(|| value.as_str()?.trim().parse().ok());
    parsed.filter(|number| bounds.contains(number)).ok_or_else(|| {
        let (min, max) = (bounds.start(), bounds.end());
        invalid(format!("{name}={value}: write a whole number from {min} to {max}"))
    })
}

/// Parses a number of bytes, or a size with its unit.
fn parse_size(name: &str, value: &Value) -> Result<u64, Problem> {
    let parsed = value.as_u64().or_else(|| human::bytes(value.as_str()?));
    parsed.filter(|bytes| *bytes > 0).ok_or_else(|| {
        invalid(format!(
            "{name}={value}: write a number of bytes, or a size such as \"64KiB\"; for no limit, \
             write null, or {name}=none with `stator bucket set`"
        ))
    })
}

/// Parses a number of seconds, or a duration with a unit.
fn parse_ttl(value: &Value) -> Result<Duration, Problem> {
    let parsed = match value {
        Value::String(text) => human::duration(text, Duration::from_secs),
        _ => value.as_u64().map(Duration::from_secs),
    };
    parsed.filter(|ttl| ttl.as_secs() > 0 && ttl.subsec_nanos() == 0).ok_or_else(|| {
        invalid(format!(
            "ttl={value}: write whole seconds, at least 1, or a time such as \"1h\"; for none, write \
             null, or ttl=none with `stator bucket set`"
        ))
    })
}

fn parse_level(name: &str, value: &Value) -> Result<Level, Problem> {
    match value {
        Value::String(text) => query::level(kind::PROPERTY_INVALID, name, text),
        Value::Number(number) => query::level(kind::PROPERTY_INVALID, name, &number.to_string()),
        _ => Err(invalid(format!("{name}={value}: write a number, or one, quorum or all"))),
    }
}

fn parse_mode(value: &Value) -> Result<QuorumMode, Problem> {
    let mode = value.as_str().and_then(query::mode);
    mode.ok_or_else(|| invalid(format!("quorum={value}: write \"sloppy\" or \"strict\"")))
}

fn parse_conflicts(value: &Value) -> Result<ConflictRule, Problem> {
    match value.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("siblings") => Ok(ConflictRule::Siblings),
        Some("lww") => Ok(ConflictRule::LastWriteWins),
        _ => Err(invalid(format!("conflicts={value}: write \"siblings\" or \"lww\""))),
    }
}

fn invalid(detail: String) -> Problem {
    Problem::new(kind::PROPERTY_INVALID, detail)
}

fn unknown_property(name: &str) -> Problem {
    if UNSUPPORTED_PROPERTIES.contains(&name) {
        return Problem::new(kind::UNSUPPORTED, format!("the property {name} is not supported"));
    }
    let suggestion = human::did_you_mean(name, PROPERTIES.iter().copied());
    let detail =
        format!("unknown property \"{name}\"{suggestion}; use one of: {}", PROPERTIES.join(", "));
    Problem::new(kind::PROPERTY_UNKNOWN, detail)
}

#[cfg(test)]
mod tests;
