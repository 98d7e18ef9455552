//! Client-side TLS: the trusted CAs and the client certificate.

mod files;

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};

use self::files::Files;
use crate::credential_file;

/// A client's TLS configuration. Cheap to clone.
#[derive(Clone)]
pub struct Tls(Arc<Source>);

enum Source {
    Fixed(Arc<ClientConfig>),
    Files(Box<Files>),
}

/// An error from loading a certificate or private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPem(String);

impl Tls {
    /// Trusts the operating system's CAs.
    pub fn system() -> Self {
        static SYSTEM: OnceLock<Tls> = OnceLock::new();
        let load = || {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Self::from_roots(roots)
        };
        SYSTEM.get_or_init(load).clone()
    }

    /// Trusts only the CAs in `pem`.
    pub fn of_authorities(pem: &[u8]) -> Result<Self, InvalidPem> {
        let mut roots = RootCertStore::empty();
        for ca in certificates(credential_file::decode_pem(pem).as_bytes())? {
            roots.add(ca).map_err(invalid)?;
        }
        Ok(Self::from_roots(roots))
    }

    /// Presents this certificate to nodes that require one. `pem` must also contain the private key. The
    /// result reads no files again: for that, use [`Self::of_files`].
    pub fn with_certificate(self, pem: &[u8]) -> Result<Self, InvalidPem> {
        let pem = credential_file::decode_pem(pem);
        let pem = pem.as_bytes();
        let key = PrivateKeyDer::from_pem_slice(pem)
            .map_err(|_| InvalidPem(missing_key_reason(pem).to_owned()))?;
        let mut config = ClientConfig::clone(&self.to_rustls());
        let key = config.crypto_provider().key_provider.load_private_key(key).map_err(|_| {
            InvalidPem(
                "its private key can't be used: use ECDSA with P-256, P-384 or P-521, Ed25519, or RSA \
                 (not RSA-PSS) with at least 2,048 bits"
                    .to_owned(),
            )
        })?;
        let identity = rustls::sign::CertifiedKey::new(certificates(pem)?, key);
        identity.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                InvalidPem("the private key is not that of the certificate".to_owned())
            }
            // Without extensions, `openssl x509 -req` issues a version 1 certificate.
            error if error.to_string().contains("UnsupportedCertVersion") => InvalidPem(
                "it names no host: sign the certificate again with a subjectAltName".to_owned(),
            ),
            error => invalid(error),
        })?;
        config.client_auth_cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(identity));
        Ok(Self::fixed(config))
    }

    /// Loads PEM files: the trusted CAs (by default the operating system's), and the client certificate and
    /// its private key, which may share a file. Each new connection reads them again, so a renewal needs no restart.
    pub fn of_files(
        ca: Option<&Path>,
        certificate: Option<&Path>,
        key: Option<&Path>,
    ) -> Result<Self, InvalidPem> {
        let files = Files::open(ca, certificate, key)?;
        Ok(Self(Arc::new(Source::Files(Box::new(files)))))
    }

    fn fixed(config: ClientConfig) -> Self {
        Self(Arc::new(Source::Fixed(Arc::new(config))))
    }

    fn from_roots(roots: RootCertStore) -> Self {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for them");
        Self::fixed(builder.with_root_certificates(roots).with_no_client_auth())
    }

    /// A configuration that trusts no CA, for endpoints that don't use TLS.
    pub(crate) fn without_roots() -> Self {
        Self::from_roots(RootCertStore::empty())
    }

    /// Returns the `rustls` configuration for one new connection, also with other protocols such as Redis.
    pub fn to_rustls(&self) -> Arc<ClientConfig> {
        match &*self.0 {
            Source::Fixed(config) => Arc::clone(config),
            Source::Files(files) => files.current(),
        }
    }
}

/// Compares by identity, so only clones are equal.
impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

fn invalid(error: rustls::Error) -> InvalidPem {
    InvalidPem(error.to_string())
}

/// Explains why `pem` has no usable private key.
fn missing_key_reason(pem: &[u8]) -> &'static str {
    if pem.windows(9).any(|window| window == b"ENCRYPTED") {
        return "its private key has a passphrase: remove that with `openssl pkey -in OLD -out NEW`";
    }
    "it has no private key in PEM format"
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, InvalidPem> {
    let certs: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    certs
        .ok()
        .filter(|certs| !certs.is_empty())
        .ok_or_else(|| InvalidPem("it has no certificate in PEM format".to_owned()))
}

/// Returns the cause of a TLS failure and advice, or `None` for other errors.
///
/// If `is_connect` is false, the request was already sent, so only a rejected client certificate counts. In
/// that case, the node never read the request.
pub(crate) fn diagnose(
    error: &(dyn Error + 'static),
    is_connect: bool,
) -> Option<(String, &'static str)> {
    let error = find_rustls_error(error)?;
    Some(match error {
        rustls::Error::AlertReceived(alert) if is_connect || is_certificate_alert(*alert) => (
            format!("it refuses this client: {error}"),
            "name a certificate that the node accepts with --cert and --cert-key",
        ),
        _ if !is_connect => return None,
        // An untrusted CA with the same name as a trusted one causes a bad signature.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => (
            "its certificate is signed by an authority that is not trusted here".to_owned(),
            "name the authority's certificate with --cacert or STATOR_CACERT",
        ),
        // `openssl req -x509` creates CA certificates by default.
        rustls::Error::InvalidCertificate(CertificateError::Other(other))
            if other.to_string().contains("CaUsedAsEndEntity") =>
        {
            (
                "its certificate is an authority's, which can only sign others".to_owned(),
                "create one for the node with `stator cert`, or with `openssl req -x509 … -addext \
                 subjectAltName=DNS:HOST -addext basicConstraints=critical,CA:FALSE`",
            )
        }
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => (
            "its certificate has expired".to_owned(),
            "renew the node's certificate: it uses the new files without a restart",
        ),
        rustls::Error::InvalidCertificate(_) => (
            error.to_string(),
            "give the node a certificate that is valid for this address: `stator cert` creates one",
        ),
        rustls::Error::InvalidMessage(_) => {
            ("it does not speak TLS".to_owned(), "write http:// instead of https://")
        }
        _ => return None,
    })
}

/// Whether the alert rejects the client's certificate. With TLS 1.3, it may arrive after the first request
/// was sent.
const fn is_certificate_alert(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::CertificateRequired
            | AlertDescription::NoCertificate
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            // Sent if the issuer is an untrusted CA with the same name as a trusted one.
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied
    )
}

fn find_rustls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(tls_error) = error.downcast_ref() {
            return Some(tls_error);
        }
        // `io::Error::source` skips the wrapped error, so use `get_ref` instead.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = inner.map(|error| error as &(dyn Error + 'static)).or_else(|| error.source());
    }
    None
}
