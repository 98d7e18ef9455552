//! Logs on stderr: text for people, or JSON for machines.

use std::io::{IsTerminal, stderr};

use stator_client::human;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::config::LogFormat;
use crate::failure::Failure;

/// The filter of the running log.
pub(crate) struct LogFilter(reload::Handle<EnvFilter, Registry>);

impl LogFilter {
    pub(crate) fn set(&self, filter: &str) -> Result<(), Failure> {
        let reloaded = self.0.reload(parsed(filter)?);
        reloaded.map_err(|error| Failure::new(format!("can't change the log level: {error}")))
    }
}

/// Starts logging for the whole process, with this filter.
pub(crate) fn start(filter: &str, format: LogFormat) -> Result<LogFilter, Failure> {
    let (filter, handle) = reload::Layer::new(parsed(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer().with_writer(stderr);
    let started = match format {
        LogFormat::Text => {
            registry.with(layer.with_ansi(stderr().is_terminal()).with_target(false)).try_init()
        }
        LogFormat::Json => registry.with(layer.json()).try_init(),
    };
    started.map_err(|error| Failure::new(format!("can't start logging: {error}")))?;
    Ok(LogFilter(handle))
}

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The names of levels in other systems.
const ALIASES: [(&str, &str); 7] = [
    ("none", "off"),
    ("fatal", "error"),
    ("critical", "error"),
    ("warning", "warn"),
    ("notice", "info"),
    ("verbose", "debug"),
    ("all", "trace"),
];

fn parsed(filter: &str) -> Result<EnvFilter, Failure> {
    let refused = |why: &str| {
        Failure::usage(format!("log can't be {filter:?}: {why}"))
            .with_advice("write a tracing filter, such as info or info,stator_node=debug")
    };
    let mut directives: Vec<&str> = filter.split(',').collect();
    for directive in &mut directives {
        let word = directive.trim().to_ascii_lowercase();
        if let Some((_, level)) = ALIASES.iter().find(|(alias, _)| *alias == word) {
            *directive = level;
        } else if !LEVELS.contains(&word.as_str()) {
            // Any other word names a module, and would turn off the log of all others.
            let meant = human::did_you_mean(&word, LEVELS);
            if !meant.is_empty() {
                return Err(refused(&format!("{word} is not a level{meant}")));
            }
        }
    }
    directives.join(",").parse().map_err(|error| refused(&format!("{error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_level_does_not_turn_off_the_log() {
        for (text, filter) in [
            ("info", "info"),
            ("WARN", "warn"),
            ("warning", "warn"),
            ("verbose", "debug"),
            ("info,stator_node=debug", "stator_node=debug,info"),
            ("hyper", "hyper=trace"),
        ] {
            let parsed = parsed(text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
            assert_eq!(parsed.to_string(), filter, "{text}");
        }
        for text in ["inf", "debugg", "warn,eror"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
