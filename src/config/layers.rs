//! The layers that the texts of settings come from.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use stator_client::{credential_file, human};

use crate::cli::ServeArgs;
use crate::config::{KNOWN, SECRET_FILE, flag, variable};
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
    // `stator lock` sets it for its command.
    "STATOR_FENCE",
    OTLP_VARIABLE,
];

/// The standard variable of OpenTelemetry for a collector's address. Used for `otlp_endpoint` if nothing
/// else sets that.
pub(crate) const OTLP_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// The origin of a setting's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A flag, named with its dashes.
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

/// The texts of one layer, by setting.
type Texts = BTreeMap<String, String>;

/// All layers, not yet parsed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layers {
    flags: Texts,
    environment: Texts,
    file: Option<(PathBuf, Texts)>,
    /// Variables that start like Stator's but are unknown, each with the one that was probably meant.
    pub(crate) unknown_variables: Vec<(String, Option<String>)>,
}

impl Layers {
    /// Reads flags, the given environment, and the settings file that either of them names.
    pub(crate) fn read(
        flags: &ServeArgs,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let mut layers = Self { flags: of_flags(flags), ..Self::default() };
        let mut path = None;
        for (name, value) in environment {
            let is_ours = |name: &&str| name.starts_with("STATOR_") || *name == OTLP_VARIABLE;
            let Some(name) = name.to_str().filter(is_ours) else { continue };
            let value = value.into_string().map_err(|_| {
                Failure::usage(format!("the variable {name} is not UTF-8"))
                    .with_advice("set it to UTF-8 text, or unset it")
            })?;
            match KNOWN.iter().find(|known| variable(known.name) == name) {
                Some(known) => {
                    layers.environment.insert(known.name.to_owned(), value);
                }
                None if name == "STATOR_CONFIG" => path = Some(PathBuf::from(value)),
                None if OTHER_VARIABLES.contains(&name) => {
                    layers.environment.insert(name.to_owned(), value);
                }
                None => layers.unknown_variables.push((name.to_owned(), meant(name))),
            }
        }
        if let Some(path) = flags.config.clone().or(path) {
            let texts = of_file(&path)?;
            layers.file = Some((path, texts));
        }
        Ok(layers)
    }

    /// The same flags and variables, with the settings file as it is now.
    pub(crate) fn reload(&self) -> Result<Self, Failure> {
        let mut layers = self.clone();
        // A pipe can be read only once.
        let is_pipe = |path: &Path| path.metadata().is_ok_and(|found| !found.is_file());
        if let Some((path, texts)) = layers.file.as_mut().filter(|(path, _)| !is_pipe(path)) {
            *texts = of_file(path)?;
        }
        Ok(layers)
    }

    /// The settings that have another text in `other`.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let all = KNOWN.iter().map(|known| (known.name, known.default)).chain([(SECRET_FILE, "")]);
        let differs = |name, default| self.text(name, default).0 != other.text(name, default).0;
        all.filter(|(name, default)| differs(name, default)).map(|(name, _)| name).collect()
    }

    /// The text of a setting that takes effect, and where it came from.
    pub(crate) fn text(&self, name: &str, default: &str) -> (String, Source) {
        if let Some(text) = self.flags.get(name) {
            return (text.clone(), Source::Flag(flag(name)));
        }
        if let Some(text) = self.environment.get(name) {
            return (text.clone(), Source::Variable(variable(name)));
        }
        if let Some((path, text)) = self.of_settings_file(name) {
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

    /// A variable that is not a plain setting.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str)
    }

    /// An entry of the settings file, with the file's path.
    pub(crate) fn of_settings_file(&self, name: &str) -> Option<(&Path, &str)> {
        let (path, texts) = self.file.as_ref()?;
        Some((path, texts.get(name)?))
    }
}

/// Unknown `STATOR_` variables in the environment, each with the one that was probably meant.
pub(crate) fn misspelt_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, _)| {
        let name = name.into_string().ok().filter(|name| name.starts_with("STATOR_"))?;
        let is_known = OTHER_VARIABLES.contains(&name.as_str())
            || KNOWN.iter().any(|known| variable(known.name) == name);
        let meant = if is_known { None } else { meant(&name) }?;
        Some((name, meant))
    })
}

/// The variable that a misspelt one probably stands for.
fn meant(name: &str) -> Option<String> {
    let settings: Vec<String> = KNOWN.iter().map(|known| variable(known.name)).collect();
    let known = settings.iter().map(String::as_str).chain(OTHER_VARIABLES.iter().copied());
    // Compare without the common prefix, which would make all names look similar.
    let bare = |name: &str| name.trim_start_matches("STATOR_").to_owned();
    let bare_known: Vec<String> = known.map(bare).collect();
    let found = human::closest(&bare(name), bare_known.iter().map(String::as_str))?;
    Some(variable(found))
}

/// The flags that were given, by the settings whose names their fields have.
fn of_flags(flags: &ServeArgs) -> Texts {
    let fields = serde_json::json!(flags);
    let given = KNOWN.iter().filter_map(|known| {
        let text = match fields.get(known.name).expect("each setting has a flag") {
            Value::String(text) => text.clone(),
            Value::Bool(true) => "true".to_owned(),
            _ => return None,
        };
        Some((known.name.to_owned(), text))
    });
    given.collect()
}

fn of_file(path: &Path) -> Result<Texts, Failure> {
    let text = credential_file::read(path).map_err(|error| {
        Failure::usage(format!("can't read the settings file {}: {error}", path.display()))
            .with_advice("choose another file with --config")
    })?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        Failure::usage(format!("the settings file {} is not TOML: {error}", path.display()))
            .with_advice("write each setting as NAME = VALUE, with strings in quotes")
    })?;
    let mut texts = Texts::new();
    for (name, value) in table {
        let (name, text) = entry(path, &name, value)?;
        if texts.contains_key(&name) {
            let twice = format!("the settings file {} sets {name} twice", path.display());
            return Err(Failure::usage(twice).with_advice("remove one of the two lines"));
        }
        texts.insert(name, text);
    }
    Ok(texts)
}

fn entry(path: &Path, given: &str, value: toml::Value) -> Result<(String, String), Failure> {
    // Accept names as flags spell them.
    let name = given.replace('-', "_");
    let names = || KNOWN.iter().map(|known| known.name).chain([SECRET_FILE]);
    if !names().any(|known| known == name) {
        let meant = human::did_you_mean(&name, names());
        let next =
            format!("fix or remove it; valid keys: {}", names().collect::<Vec<_>>().join(", "));
        return Err(Failure::usage(format!(
            "the settings file {} has the unknown key {given:?}{meant}",
            path.display()
        ))
        .with_advice(next));
    }
    match plain(value) {
        Some(text) => Ok((name, text)),
        None => Err(Failure::usage(format!(
            "in the settings file {}, {name} must be a string, a number, true, false, or a list of \
             these",
            path.display()
        ))),
    }
}

fn plain(value: toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(truth) => Some(truth.to_string()),
        toml::Value::Array(items) => {
            let items: Option<Vec<String>> = items.into_iter().map(plain).collect();
            Some(items?.join(","))
        }
        toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

#[cfg(test)]
mod tests;
