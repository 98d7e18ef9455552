//! The environment variables and AWS profile that configure S3 clients.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use stator_client::credential_file;
use stator_tool::failure::Failure;
use url::Url;

use super::profile::{self, Section};

pub(super) struct Environment {
    /// The non-empty environment variables, with trimmed values.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) profile_name: String,
    profile: Section,
}

/// A configuration value, with a description of where it was set for use in error messages.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) value: String,
}

impl Environment {
    pub(super) fn from_process() -> Result<Self, Failure> {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Self::new(variables, std::env::home_dir().as_deref(), |path| credential_file::read(path))
    }

    pub(super) fn new(
        variables: impl Iterator<Item = (String, String)>,
        home: Option<&Path>,
        read: impl Fn(&Path) -> io::Result<String>,
    ) -> Result<Self, Failure> {
        let trimmed = variables.map(|(name, value)| (name, value.trim().to_owned()));
        let variables: BTreeMap<_, _> = trimmed.filter(|(_, value)| !value.is_empty()).collect();
        let load_file = |variable: &str, default: &str| {
            let explicit_path =
                variables.get(variable).map(|path| match (path.strip_prefix("~/"), home) {
                    (Some(rest), Some(home)) => home.join(rest),
                    _ => PathBuf::from(path),
                });
            let is_explicit = explicit_path.is_some();
            let Some(path) = explicit_path.or_else(|| Some(home?.join(default))) else {
                return Ok(BTreeMap::new());
            };
            let sections = match read(&path) {
                Ok(text) => profile::parse(&text),
                Err(error) if is_absent(&error, is_explicit) => Ok(BTreeMap::new()),
                Err(error) => Err(error.to_string()),
            };
            sections.map_err(|reason| {
                Failure::usage(format!("{} can't be read: {reason}", path.display()))
                    .with_advice(format!("correct it, or name another file in {variable}"))
            })
        };
        let config = load_file("AWS_CONFIG_FILE", ".aws/config")?;
        let credentials = load_file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?;
        let requested_profile =
            variables.get("AWS_PROFILE").or(variables.get("AWS_DEFAULT_PROFILE"));
        let profile_name = requested_profile.map_or("default", String::as_str).to_owned();
        // Later sections take precedence. Both files accept `[NAME]` and `[profile NAME]`, which users often
        // confuse.
        let (plain, prefixed) = (&profile_name, &format!("profile {profile_name}"));
        let sections = [config.get(plain), config.get(prefixed)]
            .into_iter()
            .chain([credentials.get(prefixed), credentials.get(plain)]);
        let sections: Vec<&Section> = sections.flatten().collect();
        let has_keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
            .iter()
            .all(|name| variables.contains_key(*name));
        if sections.is_empty() && profile_name != "default" && !has_keys {
            return Err(Failure::usage(format!("there is no AWS profile {profile_name}")).with_advice(
                "check AWS_PROFILE, and ~/.aws/config and ~/.aws/credentials (or AWS_CONFIG_FILE and \
                 AWS_SHARED_CREDENTIALS_FILE)",
            ));
        }
        let mut profile: Section = sections.into_iter().flat_map(Section::clone).collect();
        if let Some(name) = profile.get("services") {
            let services = config.get(&format!("services {name}")).ok_or_else(|| {
                Failure::usage(format!("the profile {profile_name} needs [services {name}]"))
                    .with_advice("add that section to ~/.aws/config")
            })?;
            profile.extend(services.clone());
        }
        Ok(Self { variables, profile_name, profile })
    }

    /// Returns the first of these environment variables that is set. Their names may be lowercase.
    pub(super) fn variable(&self, names: &[&str]) -> Option<Setting> {
        let (name, value) = names.iter().find_map(|&name| self.variables.get_key_value(name))?;
        Some(Setting { name: name.clone(), value: value.clone() })
    }

    /// Returns the first of `names` that is set. Uppercase names are environment variables; the rest are
    /// profile settings.
    pub(super) fn get(&self, names: &[&str]) -> Option<Setting> {
        names.iter().find_map(|&name| {
            if name.starts_with(char::is_uppercase) {
                return self.variable(&[name]);
            }
            let value = self.profile.get(name).filter(|value| !value.is_empty())?.clone();
            Some(Setting { name: format!("{name} in the profile {}", self.profile_name), value })
        })
    }
}

/// Whether a read error counts as a missing file. As in other AWS clients, a permission error on a default
/// path does, since the home directory may belong to another user.
fn is_absent(error: &io::Error, is_explicit: bool) -> bool {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => true,
        ErrorKind::PermissionDenied => !is_explicit,
        _ => false,
    }
}

impl Setting {
    pub(super) fn invalid(&self, reason: impl std::fmt::Display) -> Failure {
        Failure::usage(format!("{} is invalid: {reason}", self.name))
    }

    /// Returns the value, or an error if it can't be sent in an HTTP header.
    pub(super) fn printable(self) -> Result<String, Failure> {
        if is_printable(&self.value) {
            return Ok(self.value);
        }
        Err(self.invalid("it contains a newline or another character that is not printable ASCII"))
    }

    pub(super) fn url(&self) -> Result<Url, Failure> {
        parse_url(&self.value).filter(|url| url.fragment().is_none()).ok_or_else(|| {
            self.invalid("it is not a URL")
                .with_advice("write https://HOST[:PORT] or http://HOST[:PORT], without a password")
        })
    }

    pub(super) fn flag(&self) -> Result<bool, Failure> {
        match &*self.value.to_lowercase() {
            "true" | "1" | "on" | "yes" | "y" => Ok(true),
            "false" | "0" | "off" | "no" | "n" => Ok(false),
            _ => Err(self.invalid("write true or false")),
        }
    }
}

pub(super) fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Parses an HTTP(S) URL without user info. The URL must be valid as both a `Url` and an `http::Uri`, or
/// `object_store` would panic.
pub(super) fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok().filter(|_| text.len() <= 8192 && text.contains("://"))?;
    let has_user = !url.username().is_empty() || url.password().is_some();
    let is_http = matches!(url.scheme(), "http" | "https");
    (is_http && !has_user && url.as_str().parse::<http::Uri>().is_ok()).then_some(url)
}
