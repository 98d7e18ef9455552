//! TLS settings for the client ports.

use std::path::PathBuf;

use stator_server::tls::TlsFiles;

use super::secret::relative_to;
use super::settings::{default_value, parse_setting};
use super::{Layers, Source};
use crate::failure::Failure;

/// How clients are served over TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    pub(crate) files: TlsFiles,
    /// Whether plaintext connections are refused.
    pub(crate) is_required: bool,
}

/// The setting `tls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// TLS is required if there is a certificate.
    Unset,
    Optional,
    Required,
}

impl TlsSettings {
    /// Returns `None` if no certificate is configured.
    pub(super) fn parse(layers: &Layers) -> Result<Option<Self>, Failure> {
        let mode = parse_setting(layers, "tls", "write optional or required", |text| match text {
            "" => Some(Mode::Unset),
            "optional" => Some(Mode::Optional),
            "required" => Some(Mode::Required),
            _ => None,
        })?;
        let file = |name| path_setting(layers, name);
        let (client_ca, ca) = (file("tls_client_ca")?, file("tls_ca")?);
        let (certificate, key) = match (file("tls_cert")?, file("tls_key")?) {
            (Some(certificate), Some(key)) => (certificate, key),
            // The certificate file may also contain the key.
            (Some(certificate), None) => (certificate.clone(), certificate),
            (None, key)
                if mode == Mode::Required
                    || [&key, &client_ca, &ca].into_iter().any(Option::is_some) =>
            {
                return Err(Failure::usage("TLS requires a certificate, but there is none").with_advice(
                    "name one with --tls-cert FILE and --tls-key FILE, or create one with `stator cert`",
                ));
            }
            (None, _) => return Ok(None),
        };
        let is_required = mode != Mode::Optional;
        if client_ca.is_some() && !is_required {
            let text =
                "with --tls-client-ca, clients could still connect without TLS or a certificate";
            return Err(Failure::usage(text).with_advice("remove --tls optional"));
        }
        Ok(Some(Self { files: TlsFiles { certificate, key, client_ca, ca }, is_required }))
    }
}

/// The path in a setting, or `None` if it is unset.
pub(super) fn path_setting(layers: &Layers, name: &str) -> Result<Option<PathBuf>, Failure> {
    Ok(match layers.resolve(name, default_value(name)) {
        // An empty flag usually comes from an unset shell variable.
        (path, Source::Flag(flag)) if path.is_empty() => {
            return Err(Failure::usage(format!("{flag} is empty")).with_advice("name a file"));
        }
        (path, _) if path.is_empty() => None,
        (path, Source::File(settings)) => Some(relative_to(&settings, &path)),
        (path, _) => Some(PathBuf::from(path)),
    })
}
