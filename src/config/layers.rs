//! The sources of raw setting values: flags, the environment and the settings file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use stator_client::{credential_file, human};

use crate::cli::ServeArgs;
use crate::config::{SECRET_FILE, SETTINGS, flag_name, variable_name};
use crate::failure::Failure;

/// Variables that are not settings but are read elsewhere.
const OTHER_VARIABLES: &[&str] = &[
    "STATOR_SECRET",
    "STATOR_SECRET_FILE",
    "STATOR_CLIENT_KEY",
    "STATOR_CLIENT_KEY_FILE",
    "STATOR_CONFIG",
    "STATOR_ENDPOINT",
    "STATOR_CACERT",
    "STATOR_CERT",
    "STATOR_CERT_KEY",
    "STATOR_USER",
    "STATOR_PASSWORD",
    "STATOR_PASSWORD_FILE",
    "STATOR_TOKEN",
    "STATOR_TOKEN_FILE",
    "STATOR_BACKUP_KEY_FILE",
    // Set by `stator lock` for its child process.
    "STATOR_FENCE",
    OTLP_VARIABLE,
];

/// OpenTelemetry's standard variable for the collector's address. It is the fallback for `otlp_endpoint`.
pub(crate) const OTLP_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Where a setting's value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A command-line flag. The name includes the leading dashes.
    Flag(String),
    Variable(String),
    /// A line of the settings file.
    File(PathBuf),
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "flag {flag}"),
            Self::Variable(name) => write!(f, "environment {name}"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Default => f.write_str("default"),
        }
    }
}

/// One layer's unparsed values, by setting name.
type RawValues = BTreeMap<String, String>;

/// All layers, not yet parsed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layers {
    flags: RawValues,
    environment: RawValues,
    file: Option<(PathBuf, RawValues)>,
    /// Unknown `STATOR_*` variables, each with the closest known name, if any.
    pub(crate) unknown_variables: Vec<(String, Option<String>)>,
}

impl Layers {
    /// Reads the flags, `environment`, and the settings file given by `--config` or `STATOR_CONFIG`.
    pub(crate) fn read(
        flags: &ServeArgs,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let mut layers = Self { flags: flag_values(flags), ..Self::default() };
        let mut path = None;
        for (name, value) in environment {
            let is_relevant = |name: &&str| name.starts_with("STATOR_") || *name == OTLP_VARIABLE;
            let Some(name) = name.to_str().filter(is_relevant) else { continue };
            let value = value.into_string().map_err(|_| {
                Failure::usage(format!("the variable {name} is not UTF-8"))
                    .with_advice("set it to UTF-8 text, or unset it")
            })?;
            match SETTINGS.iter().find(|spec| variable_name(spec.name) == name) {
                Some(spec) => {
                    layers.environment.insert(spec.name.to_owned(), value);
                }
                None if name == "STATOR_CONFIG" => path = Some(PathBuf::from(value)),
                None if OTHER_VARIABLES.contains(&name) => {
                    layers.environment.insert(name.to_owned(), value);
                }
                None => layers.unknown_variables.push((name.to_owned(), suggest_variable(name))),
            }
        }
        if let Some(path) = flags.config.clone().or(path) {
            let values = read_file(&path)?;
            layers.file = Some((path, values));
        }
        Ok(layers)
    }

    /// Returns a copy with the settings file reread.
    pub(crate) fn reload(&self) -> Result<Self, Failure> {
        let mut layers = self.clone();
        // A pipe can be read only once.
        let is_pipe = |path: &Path| path.metadata().is_ok_and(|metadata| !metadata.is_file());
        if let Some((path, values)) = layers.file.as_mut().filter(|(path, _)| !is_pipe(path)) {
            *values = read_file(path)?;
        }
        Ok(layers)
    }

    /// The names of the settings whose values differ in `other`.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let settings =
            SETTINGS.iter().map(|spec| (spec.name, spec.default)).chain([(SECRET_FILE, "")]);
        let differs =
            |name, default| self.resolve(name, default).0 != other.resolve(name, default).0;
        settings.filter(|(name, default)| differs(name, default)).map(|(name, _)| name).collect()
    }

    /// A setting's effective raw value, and its source.
    pub(crate) fn resolve(&self, name: &str, default: &str) -> (String, Source) {
        if let Some(text) = self.flags.get(name) {
            return (text.clone(), Source::Flag(flag_name(name)));
        }
        if let Some(text) = self.environment.get(name) {
            return (text.clone(), Source::Variable(variable_name(name)));
        }
        if let Some((path, text)) = self.file_entry(name) {
            return (text.to_owned(), Source::File(path.to_owned()));
        }
        if name == "otlp_endpoint"
            && cfg!(feature = "otlp")
            && let Some(text) = self.variable(OTLP_VARIABLE)
        {
            return (text.to_owned(), Source::Variable(OTLP_VARIABLE.to_owned()));
        }
        (default.to_owned(), Source::Default)
    }

    /// Returns the value of one of the `OTHER_VARIABLES`, if it is set.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str)
    }

    /// An entry of the settings file, with the file's path.
    pub(crate) fn file_entry(&self, name: &str) -> Option<(&Path, &str)> {
        let (path, values) = self.file.as_ref()?;
        Some((path, values.get(name)?))
    }
}

/// Finds misspelt `STATOR_*` environment variables, and pairs each with its likely correction.
pub(crate) fn misspelt_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, _)| {
        let name = name.into_string().ok().filter(|name| name.starts_with("STATOR_"))?;
        let is_known = OTHER_VARIABLES.contains(&name.as_str())
            || SETTINGS.iter().any(|spec| variable_name(spec.name) == name);
        let suggestion = if is_known { None } else { suggest_variable(&name) }?;
        Some((name, suggestion))
    })
}

/// The known variable closest to a misspelt `name`.
fn suggest_variable(name: &str) -> Option<String> {
    let settings: Vec<String> = SETTINGS.iter().map(|spec| variable_name(spec.name)).collect();
    let candidates = settings.iter().map(String::as_str).chain(OTHER_VARIABLES.iter().copied());
    // Compare without the common prefix, which would make all names look similar.
    let strip_prefix = |name: &str| name.trim_start_matches("STATOR_").to_owned();
    let suffixes: Vec<String> = candidates.map(strip_prefix).collect();
    let closest = human::closest(&strip_prefix(name), suffixes.iter().map(String::as_str))?;
    Some(variable_name(closest))
}

/// Collects the flags that are set. The fields of `ServeArgs` are named after their settings.
fn flag_values(flags: &ServeArgs) -> RawValues {
    let fields = serde_json::json!(flags);
    let values = SETTINGS.iter().filter_map(|spec| {
        let text = match fields.get(spec.name).expect("each setting has a flag") {
            Value::String(text) => text.clone(),
            Value::Bool(true) => "true".to_owned(),
            _ => return None,
        };
        Some((spec.name.to_owned(), text))
    });
    values.collect()
}

fn read_file(path: &Path) -> Result<RawValues, Failure> {
    let text = credential_file::read(path).map_err(|error| {
        Failure::usage(format!("can't read the settings file {}: {error}", path.display()))
            .with_advice("choose another file with --config")
    })?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        Failure::usage(format!("the settings file {} is not TOML: {error}", path.display()))
            .with_advice("write each setting as NAME = VALUE, with strings in quotes")
    })?;
    let mut values = RawValues::new();
    for (name, value) in table {
        let (name, text) = parse_entry(path, &name, value)?;
        if values.contains_key(&name) {
            let message = format!("the settings file {} sets {name} twice", path.display());
            return Err(Failure::usage(message).with_advice("remove one of the two lines"));
        }
        values.insert(name, text);
    }
    Ok(values)
}

fn parse_entry(path: &Path, key: &str, value: toml::Value) -> Result<(String, String), Failure> {
    // Also accept the hyphenated spelling that flags use.
    let name = key.replace('-', "_");
    let names = || SETTINGS.iter().map(|spec| spec.name).chain([SECRET_FILE]);
    if !names().any(|candidate| candidate == name) {
        let suggestion = human::did_you_mean(&name, names());
        let advice =
            format!("fix or remove it; valid keys: {}", names().collect::<Vec<_>>().join(", "));
        return Err(Failure::usage(format!(
            "the settings file {} has the unknown key {key:?}{suggestion}",
            path.display()
        ))
        .with_advice(advice));
    }
    match to_raw_value(value) {
        Some(text) => Ok((name, text)),
        None => Err(Failure::usage(format!(
            "in the settings file {}, {name} must be a string, a number, true, false, or a list of \
             these",
            path.display()
        ))),
    }
}

fn to_raw_value(value: toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(boolean) => Some(boolean.to_string()),
        toml::Value::Array(items) => {
            let items: Option<Vec<String>> = items.into_iter().map(to_raw_value).collect();
            Some(items?.join(","))
        }
        toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

#[cfg(test)]
mod tests;
