//! Query string parsing. Unknown parameters are rejected rather than ignored. Otherwise, a client that
//! mistypes `w=3` as `W=3` would wrongly believe that three replicas have its write.

use std::str::FromStr;
use std::time::Duration;

use stator_client::human;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::time::Deadline;

use crate::http::path::{self, CONFIRM, END, KEY, PREFIX, START};
use crate::http::problem::{Kind, Problem, kind};

/// Lists the parameters that all reads and writes of objects take, between others.
macro_rules! object_params {
    ([$($before:expr),*], [$($after:expr),*]) => {
        &[$($before,)* "r", "pr", "w", "pw", "dw", "node_confirms", "region_confirms", "quorum", "timeout", $($after),*]
    };
}

/// Parameters of requests for one object, including its key.
pub(super) const KEYED_PARAMS: &[&str] = object_params!([], [KEY]);

/// Parameters of a `GET` of one object.
pub(super) const GET_PARAMS: &[&str] = object_params!(
    ["tokens"],
    ["member", "limit", "after", "order", "min", "max", "offset", "rank", "count", KEY]
);

/// Parameters of a `POST` to one object.
pub(super) const POST_PARAMS: &[&str] = object_params!(["add", "renew"], [KEY]);

/// Parameters of a deletion by prefix.
pub(super) const PREFIX_DELETE_PARAMS: &[&str] = object_params!([PREFIX], []);

/// Parameters of requests that need only an object's name.
pub(super) const NAME_PARAMS: &[&str] = &[KEY];

/// Parameters for reading and writing objects.
pub(super) const OBJECT_PARAMS: &[&str] = object_params!([], []);

/// The default time limit of administrative requests.
pub(super) const ADMIN_TIMEOUT: Duration = Deadline::MAX_TIMEOUT;

/// The parameters of a query. Each is known and appears at most once.
#[derive(Clone, Debug, Default)]
pub(super) struct QueryParams {
    pairs: Vec<(&'static str, String)>,
}

/// Parameters common to all data requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DbOptions {
    pub(super) quorum: QuorumSettings,
    /// The timeout for the whole request. If unset, each step gets the node's default.
    pub(super) timeout: Option<Duration>,
}

impl QueryParams {
    pub(super) fn parse(raw: &[u8], known: &'static [&'static str]) -> Result<Self, Problem> {
        let mut params = Self::default();
        for pair in raw.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty()) {
            let equals = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
            let name = decode_text(&pair[..equals])?;
            // These parameters may hold arbitrary bytes, so `path::query_bytes` parses them instead.
            if [KEY, PREFIX, START, END, CONFIRM].contains(&&*name) && known.contains(&&*name) {
                continue;
            }
            let value = decode_text(pair.get(equals + 1..).unwrap_or_default())?;
            let Some(name) = known.iter().find(|param| **param == name) else {
                return Err(unknown_param(&name, known));
            };
            if params.get(name).is_some() {
                let detail = format!("{name} is given twice: use it only once");
                return Err(Problem::new(kind::QUERY_INVALID, detail));
            }
            params.pairs.push((name, value));
        }
        Ok(params)
    }

    /// Builds parameters from explicit pairs, filling in missing ones from `defaults`.
    pub(super) fn with_defaults(mut pairs: Vec<(&'static str, String)>, defaults: &Self) -> Self {
        let is_unset = |name: &str| pairs.iter().all(|(param, _)| *param != name);
        let rest: Vec<_> =
            defaults.pairs.iter().filter(|(name, _)| is_unset(name)).cloned().collect();
        pairs.extend(rest);
        Self { pairs }
    }

    /// The value of a parameter, if it was given.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(param, _)| *param == name).map(|(_, value)| value.as_str())
    }

    /// Parses a numeric parameter and checks that it is within `bounds`.
    pub(super) fn number(
        &self,
        name: &'static str,
        bounds: std::ops::RangeInclusive<u64>,
    ) -> Result<Option<u64>, Problem> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let number = value.parse().ok().filter(|number| bounds.contains(number));
        if number.is_none() {
            let (min, max) = (bounds.start(), bounds.end());
            let detail = format!("{name}={value}: write a whole number from {min} to {max}");
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        }
        Ok(number)
    }

    /// Returns the index of a parameter's value in `choices`.
    pub(super) fn choice(&self, name: &str, choices: &[&str]) -> Result<Option<usize>, Problem> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let index = choices.iter().position(|choice| *choice == value).ok_or_else(|| {
            Problem::new(
                kind::QUERY_INVALID,
                format!("{name}={value}: write {}", choices.join(" or ")),
            )
        })?;
        Ok(Some(index))
    }

    /// Parses a boolean parameter, which defaults to `false`.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        Ok(self.choice(name, &["true", "false"])? == Some(0))
    }

    /// Parses `timeout`: milliseconds, or a duration with a unit.
    pub(super) fn timeout(&self, default: Duration) -> Result<Duration, Problem> {
        let Some(value) = self.get("timeout") else { return Ok(default) };
        let parsed = human::duration(value, Duration::from_millis);
        let bounds = Duration::from_millis(1)..=Deadline::MAX_TIMEOUT;
        parsed.filter(|timeout| bounds.contains(timeout)).ok_or_else(|| {
            let max = Deadline::MAX_TIMEOUT.as_millis();
            let detail = format!(
                "timeout={value}: write milliseconds from 1 to {max}, or a time such as 250ms or 2s"
            );
            Problem::new(kind::QUERY_INVALID, detail)
        })
    }

    pub(super) fn db_options(&self) -> Result<DbOptions, Problem> {
        let quorum = self.quorum()?;
        let timeout = self.get("timeout").map(|_| self.timeout(Duration::ZERO)).transpose()?;
        Ok(DbOptions { quorum, timeout })
    }

    pub(super) fn quorum(&self) -> Result<QuorumSettings, Problem> {
        Ok(QuorumSettings {
            r: self.level("r")?,
            pr: self.level("pr")?,
            w: self.level("w")?,
            pw: self.level("pw")?,
            dw: self.level("dw")?,
            node_confirms: self.level("node_confirms")?,
            region_confirms: self.level("region_confirms")?,
            mode: self.mode()?,
        })
    }

    /// Whether `region=all` asks for the nodes of all regions.
    pub(super) fn all_regions(&self) -> Result<bool, Problem> {
        match self.get("region") {
            None => Ok(false),
            Some("all") => Ok(true),
            Some(other) => {
                let detail = format!(
                    "region={other}: write region=all, or leave it out for this node's region"
                );
                Err(Problem::new(kind::QUERY_INVALID, detail))
            }
        }
    }

    fn level(&self, name: &'static str) -> Result<Option<Level>, Problem> {
        self.get(name).map(|value| level(kind::QUERY_INVALID, name, value)).transpose()
    }

    fn mode(&self) -> Result<Option<QuorumMode>, Problem> {
        let Some(value) = self.get("quorum") else { return Ok(None) };
        let mode = mode(value).ok_or_else(|| {
            let detail = format!("quorum={value}: write sloppy or strict");
            Problem::new(kind::QUERY_INVALID, detail)
        })?;
        Ok(Some(mode))
    }
}

pub(super) fn mode(text: &str) -> Option<QuorumMode> {
    match text {
        _ if text.eq_ignore_ascii_case("sloppy") => Some(QuorumMode::Sloppy),
        _ if text.eq_ignore_ascii_case("strict") => Some(QuorumMode::Strict),
        _ => None,
    }
}

/// Parses a replica count or a named level. A count above 255 is reported as an impossible quorum rather than
/// as malformed.
pub(super) fn level(malformed: Kind, name: &str, text: &str) -> Result<Level, Problem> {
    let is_numeric = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_numeric && u8::from_str(text).is_err() {
        let detail = format!("{name}={text} can't be met: no bucket keeps more than 255 replicas");
        return Err(Problem::new(kind::IMPOSSIBLE_QUORUM, detail));
    }
    let signed = text.starts_with('+');
    match text.parse() {
        Ok(level) if !signed => Ok(level),
        _ => {
            let detail =
                format!("{name}={text}: write a number of replicas, or one, quorum or all");
            Err(Problem::new(malformed, detail))
        }
    }
}

fn decode_text(raw: &[u8]) -> Result<String, Problem> {
    let decoded = path::decode(raw).ok().map(|bytes| bytes.to_vec());
    decoded.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
        let lossy = String::from_utf8_lossy(raw).into_owned();
        let detail = format!("{lossy} in the query is not percent-encoded UTF-8");
        Problem::new(kind::QUERY_INVALID, detail)
    })
}

fn unknown_param(name: &str, known: &[&str]) -> Problem {
    let detail = if known.is_empty() {
        format!("unknown query parameter \"{name}\": this path takes none")
    } else {
        let suggestion = human::did_you_mean(name, known.iter().copied());
        let known = known.join(", ");
        format!("unknown query parameter \"{name}\"{suggestion}; this path takes: {known}")
    };
    Problem::new(kind::QUERY_UNKNOWN, detail)
}

#[cfg(test)]
mod tests;
