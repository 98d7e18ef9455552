//! Client options from the same environment variables that the command line uses.

use std::path::Path;

use crate::credential_file;
use crate::credentials::Credentials;
use crate::endpoint::{Endpoint, InvalidEndpoint};
use crate::ring::RingOptions;
use crate::tls::{InvalidPem, Tls};
use stator_wire::secret::{ClientKey, InvalidClientKey};

/// The HTTP endpoint of a demo's first node, and of a node with default settings.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:7411";

/// An error from reading options from the environment.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EnvironmentError {
    /// An endpoint is invalid.
    #[error("STATOR_ENDPOINT: {0}")]
    Endpoint(#[from] InvalidEndpoint),
    /// A certificate can't be used.
    #[error(transparent)]
    Certificate(#[from] InvalidPem),
    /// A client key is invalid.
    #[error("{variable}: {source}")]
    Key {
        /// The variable that holds the key or the path to its file.
        variable: &'static str,
        /// The parse error.
        source: InvalidClientKey,
    },
    /// A file can't be read.
    #[error("{path} can't be read: {cause}")]
    File {
        /// The file.
        path: String,
        /// The underlying I/O error.
        cause: String,
    },
}

impl RingOptions {
    /// Reads options from `STATOR_ENDPOINT` (a comma-separated list, by default the demo's first node),
    /// `STATOR_CLIENT_KEY` and `STATOR_CLIENT_KEY_FILE`. Unless an endpoint begins with `http://`, it uses TLS with the files
    /// named by `STATOR_CACERT`, `STATOR_CERT` and `STATOR_CERT_KEY`. Credentials come from
    /// [`Credentials::from_environment`].
    pub fn from_environment() -> Result<Self, EnvironmentError> {
        let text = variable("STATOR_ENDPOINT").unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned());
        let endpoints = text.split(',').map(|text| text.trim().parse::<Endpoint>());
        let mut endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let files = ["STATOR_CACERT", "STATOR_CERT", "STATOR_CERT_KEY"].map(variable);
        if files.iter().any(Option::is_some) && endpoints.iter().any(Endpoint::accepts_tls) {
            let [ca_file, certificate, key] =
                files.each_ref().map(|file| file.as_deref().map(Path::new));
            let tls = Tls::of_files(ca_file, certificate, key)?;
            endpoints = endpoints.into_iter().map(|endpoint| endpoint.with_tls(&tls)).collect();
        }
        if let Some(credentials) = Credentials::from_environment()? {
            let sign_in = |endpoint: Endpoint| endpoint.signed_in(credentials.clone());
            endpoints = endpoints.into_iter().map(sign_in).collect();
        }
        let key = match (variable("STATOR_CLIENT_KEY"), variable("STATOR_CLIENT_KEY_FILE")) {
            (Some(text), _) => Some(parse_key("STATOR_CLIENT_KEY", &text)?),
            (None, Some(path)) => {
                Some(parse_key("STATOR_CLIENT_KEY_FILE", &read_first_line(&path)?)?)
            }
            (None, None) => None,
        };
        Ok(Self { endpoints, seeds: Vec::new(), key, coordinators: crate::Coordinators::default() })
    }
}

impl Credentials {
    /// Reads `STATOR_USER` with `STATOR_PASSWORD` or `STATOR_PASSWORD_FILE`, or else `STATOR_TOKEN` or
    /// `STATOR_TOKEN_FILE`. The `_FILE` variables hold paths. Returns `None` if neither a user nor a token is
    /// set.
    pub fn from_environment() -> Result<Option<Self>, EnvironmentError> {
        if let Some(user) = variable("STATOR_USER") {
            let password = password_of_environment()?.unwrap_or_default();
            return Ok(Some(Self::Password { user, password }));
        }
        Ok(secret("STATOR_TOKEN")?.map(|token| Self::Token(token.trim().to_owned())))
    }
}

/// Reads the password from `STATOR_PASSWORD`, or else from the file named by `STATOR_PASSWORD_FILE`.
pub fn password_of_environment() -> Result<Option<String>, EnvironmentError> {
    secret("STATOR_PASSWORD")
}

/// Returns the variable `name`, or else the first line of the file that `{name}_FILE` points to.
fn secret(name: &str) -> Result<Option<String>, EnvironmentError> {
    match (variable(name), variable(&format!("{name}_FILE"))) {
        (Some(text), _) => Ok(Some(text)),
        (None, Some(path)) => read_first_line(&path).map(Some),
        (None, None) => Ok(None),
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads a file's first non-blank line.
fn read_first_line(path: &str) -> Result<String, EnvironmentError> {
    credential_file::read(path)
        .and_then(|text| credential_file::first_line(&text).map(str::to_owned))
        .map_err(|error| EnvironmentError::File { path: path.to_owned(), cause: error.to_string() })
}

fn parse_key(variable: &'static str, text: &str) -> Result<ClientKey, EnvironmentError> {
    text.parse().map_err(|source| EnvironmentError::Key { variable, source })
}
