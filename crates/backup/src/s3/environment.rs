//! The variables and the profile that configure S3 clients.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use stator_client::credential_file;
use stator_tool::failure::Failure;
use url::Url;

use super::profile::{self, Section};

pub(super) struct Environment {
    /// Trimmed, and without the empty ones.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) profile_name: String,
    profile: Section,
}

/// A value, with its origin for messages.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) value: String,
}

impl Environment {
    pub(super) fn of_process() -> Result<Self, Failure> {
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
        let file = |variable: &str, default: &str| {
            let named = variables.get(variable).map(|path| match (path.strip_prefix("~/"), home) {
                (Some(rest), Some(home)) => home.join(rest),
                _ => PathBuf::from(path),
            });
            let is_named = named.is_some();
            let Some(path) = named.or_else(|| Some(home?.join(default))) else {
                return Ok(BTreeMap::new());
            };
            let sections = match read(&path) {
                Ok(text) => profile::parse(&text),
                Err(error) if is_absent(&error, is_named) => Ok(BTreeMap::new()),
                Err(error) => Err(error.to_string()),
            };
            sections.map_err(|why| {
                Failure::usage(format!("{} can't be read: {why}", path.display()))
                    .try_next(format!("correct it, or name another file in {variable}"))
            })
        };
        let config = file("AWS_CONFIG_FILE", ".aws/config")?;
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?;
        let chosen = variables.get("AWS_PROFILE").or(variables.get("AWS_DEFAULT_PROFILE"));
        let profile_name = chosen.map_or("default", String::as_str).to_owned();
        // Later sections take precedence. Each file gets the other's spelling too, a common slip.
        let (plain, prefixed) = (&profile_name, &format!("profile {profile_name}"));
        let sections = [config.get(plain), config.get(prefixed)]
            .into_iter()
            .chain([credentials.get(prefixed), credentials.get(plain)]);
        let sections: Vec<&Section> = sections.flatten().collect();
        if sections.is_empty() && profile_name != "default" {
            return Err(Failure::usage(format!("there is no AWS profile {profile_name}")).try_next(
                "check AWS_PROFILE, and ~/.aws/config and ~/.aws/credentials (or AWS_CONFIG_FILE and \
                 AWS_SHARED_CREDENTIALS_FILE)",
            ));
        }
        let mut profile: Section = sections.into_iter().flat_map(Section::clone).collect();
        if let Some(name) = profile.get("services") {
            let services = config.get(&format!("services {name}")).ok_or_else(|| {
                Failure::usage(format!("the profile {profile_name} needs [services {name}]"))
                    .try_next("add that section to ~/.aws/config")
            })?;
            profile.extend(services.clone());
        }
        Ok(Self { variables, profile_name, profile })
    }

    /// The first of these that is set. Names in upper case are variables, the others settings of the profile.
    pub(super) fn get(&self, names: &[&str]) -> Option<Setting> {
        names.iter().find_map(|&name| {
            if name.starts_with(char::is_uppercase) {
                let value = self.variables.get(name)?.clone();
                return Some(Setting { name: name.to_owned(), value });
            }
            let value = self.profile.get(name).filter(|value| !value.is_empty())?.clone();
            Some(Setting { name: format!("{name} in the profile {}", self.profile_name), value })
        })
    }
}

/// Other clients also pass over a missing file, and over the home directory of another account.
fn is_absent(error: &io::Error, is_named: bool) -> bool {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => true,
        ErrorKind::PermissionDenied => !is_named,
        _ => false,
    }
}

impl Setting {
    pub(super) fn invalid(&self, why: impl std::fmt::Display) -> Failure {
        Failure::usage(format!("{} is invalid: {why}", self.name))
    }

    /// The value, if it can be sent in a header.
    pub(super) fn printable(self) -> Result<String, Failure> {
        if is_printable(&self.value) {
            return Ok(self.value);
        }
        Err(self.invalid("it has a line end or another character that is not printable ASCII"))
    }

    pub(super) fn url(&self) -> Result<Url, Failure> {
        parse_url(&self.value).filter(|url| url.fragment().is_none()).ok_or_else(|| {
            self.invalid("it is not a URL")
                .try_next("write https://HOST[:PORT] or http://HOST[:PORT], without a password")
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

/// An HTTP URL without a user. The library panics at one that either of its two parsers refuses.
pub(super) fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok().filter(|_| text.len() <= 8192 && text.contains("://"))?;
    let has_user = !url.username().is_empty() || url.password().is_some();
    let is_http = matches!(url.scheme(), "http" | "https");
    (is_http && !has_user && url.as_str().parse::<http::Uri>().is_ok()).then_some(url)
}
