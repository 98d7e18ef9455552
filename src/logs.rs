//! Logging to stderr, as text or JSON.

use std::io::{IsTerminal, stderr};

use stator_client::human;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::config::LogFormat;
use crate::failure::Failure;

/// A handle for changing the log filter at runtime.
pub(crate) struct LogFilter(reload::Handle<EnvFilter, Registry>);

impl LogFilter {
    pub(crate) fn set(&self, filter: &str) -> Result<(), Failure> {
        let result = self.0.reload(parse_filter(filter)?);
        result.map_err(|error| Failure::new(format!("can't change the log level: {error}")))
    }
}

/// Starts logging for the whole process, with this filter.
pub(crate) fn start(filter: &str, format: LogFormat) -> Result<LogFilter, Failure> {
    let (filter, handle) = reload::Layer::new(parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer().with_writer(stderr);
    let result = match format {
        LogFormat::Text => {
            registry.with(layer.with_ansi(stderr().is_terminal()).with_target(false)).try_init()
        }
        LogFormat::Json => registry.with(layer.json()).try_init(),
    };
    result.map_err(|error| Failure::new(format!("can't start logging: {error}")))?;
    Ok(LogFilter(handle))
}

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Maps the level names of other logging systems to ours.
const ALIASES: [(&str, &str); 7] = [
    ("none", "off"),
    ("fatal", "error"),
    ("critical", "error"),
    ("warning", "warn"),
    ("notice", "info"),
    ("verbose", "debug"),
    ("all", "trace"),
];

fn parse_filter(filter: &str) -> Result<EnvFilter, Failure> {
    let invalid = |reason: &str| {
        Failure::usage(format!("log can't be {filter:?}: {reason}"))
            .with_advice("write a tracing filter, such as info or info,stator_node=debug")
    };
    let mut directives: Vec<&str> = filter.split(',').collect();
    for directive in &mut directives {
        let word = directive.trim().to_ascii_lowercase();
        if let Some((_, level)) = ALIASES.iter().find(|(alias, _)| *alias == word) {
            *directive = level;
        } else if !LEVELS.contains(&word.as_str()) {
            // A misspelt level would be parsed as a module name, and silence all other modules.
            let suggestion = human::did_you_mean(&word, LEVELS);
            if !suggestion.is_empty() {
                return Err(invalid(&format!("{word} is not a level{suggestion}")));
            }
        }
    }
    directives.join(",").parse().map_err(|error| invalid(&format!("{error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_level_aliases_and_rejects_typos() {
        for (text, filter) in [
            ("info", "info"),
            ("WARN", "warn"),
            ("warning", "warn"),
            ("verbose", "debug"),
            ("info,stator_node=debug", "stator_node=debug,info"),
            ("hyper", "hyper=trace"),
        ] {
            let parsed = parse_filter(text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
            assert_eq!(parsed.to_string(), filter, "{text}");
        }
        for text in ["inf", "debugg", "warn,eror"] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }
}
