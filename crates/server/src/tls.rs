//! TLS for client connections. One port accepts both TLS and plaintext, distinguished by the first byte, so
//! that clients can migrate one at a time.

mod expiry;
mod leaf;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use stator_client::{Endpoint, InvalidEndpoint, credential_file};
use stator_core::time::WallTime;
use stator_node::LogLimit;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use self::expiry::{CertificateFile, Expiry};
use self::leaf::Leaf;
use crate::clock;
use crate::input::TrackedSocket;
use crate::socket::Socket;

/// The TLS handshake record type, which is the first byte of a TLS connection. No plaintext request starts
/// with it.
const HANDSHAKE: u8 = 0x16;
/// How often the files are checked for a renewed certificate.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long before a certificate expires to start warning.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(14 * 24);
/// How often to repeat the expiry warning.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_hours(24);
/// The rate limit for logging failed handshakes.
const MAX_LOGS_PER_SECOND: u32 = 1;

/// The paths of a node's TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain, in PEM format.
    pub certificate: PathBuf,
    /// The private key, in PEM format.
    pub key: PathBuf,
    /// The CAs for client certificates. If set, clients must present a certificate.
    pub client_ca: Option<PathBuf>,
    /// The CAs for other nodes' certificates. Defaults to the system's trust store.
    pub ca: Option<PathBuf>,
}

/// Why a node can't use its certificate.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file can't be read.
    #[error("{path} can't be read: {cause}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },
    /// A file doesn't contain the expected PEM item.
    #[error("{path} has no {expected} in PEM format")]
    Missing {
        /// The file.
        path: PathBuf,
        /// The kind of item expected.
        expected: &'static str,
    },
    /// The certificate or key is invalid, or they don't match.
    #[error("the certificate {path} can't be used: {cause}")]
    Unusable {
        /// The certificate's path.
        path: PathBuf,
        /// The reason.
        cause: String,
    },
}

/// How a listener's connections are encrypted. Clones share the certificate.
#[derive(Clone, Debug, Default)]
pub enum Tls {
    /// Only plain connections are served.
    #[default]
    Off,
    /// Both encrypted and plain connections are served.
    Optional(Arc<Identity>),
    /// Only encrypted connections are served.
    Required(Arc<Identity>),
}

/// A node's certificate and key, reloaded when their files change.
#[derive(Debug)]
pub struct Identity {
    files: TlsFiles,
    configs: ArcSwap<Configs>,
    /// The file contents from which `configs` was built.
    in_use: Mutex<Contents>,
    reload: Notify,
    log_limit: LogLimit,
}

/// The PEM contents of the TLS files.
#[derive(Debug, PartialEq, Eq)]
struct Contents {
    certificate: String,
    key: String,
    client_ca: Option<String>,
    ca: Option<String>,
}

/// The TLS configurations built from a certificate.
#[derive(Debug)]
struct Configs {
    http: Arc<ServerConfig>,
    redis: Arc<ServerConfig>,
    /// The client configuration for requests to other nodes.
    peer_config: stator_client::Tls,
    leaf: Leaf,
    expiry: Expiry,
}

/// The protocols of this node's encrypted listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppProtocol {
    Http,
    Redis,
}

impl Identity {
    /// Loads the certificate and key from `files`.
    pub fn read(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let contents = Contents::read(&files)?;
        let configs = ArcSwap::from_pointee(Configs::new(&files, &contents)?);
        let (in_use, log_limit) = (Mutex::new(contents), LogLimit::new(MAX_LOGS_PER_SECOND));
        Ok(Arc::new(Self { files, configs, in_use, reload: Notify::new(), log_limit }))
    }

    /// Reloads the files and returns whether the certificate changed.
    pub fn refresh(&self) -> Result<bool, TlsError> {
        self.refresh_at(clock::now())
    }

    fn refresh_at(&self, now: WallTime) -> Result<bool, TlsError> {
        let contents = Contents::read(&self.files)?;
        let mut in_use = self.in_use.lock();
        if *in_use == contents {
            return Ok(false);
        }
        // Rejected files are retried, since a certificate that isn't valid yet may become valid.
        let configs = Configs::new(&self.files, &contents)?;
        if let Some(cause) = configs.leaf.regression_from(&self.configs.load().leaf, now) {
            return Err(TlsError::Unusable { path: self.files.certificate.clone(), cause });
        }
        *in_use = contents;
        self.configs.store(Arc::new(configs));
        Ok(true)
    }

    /// Makes [`Self::watch_files`] reload the files now.
    pub fn reload(&self) {
        self.reload.notify_one();
    }

    /// A reason why clients would reject the certificate, if one is evident from the certificate alone.
    pub fn rejection_reason(&self) -> Option<String> {
        self.configs.load().leaf.rejection_reason(clock::now())
    }

    /// Reloads the files periodically, for as long as it is polled. An unusable certificate leaves the
    /// current one in place.
    pub async fn watch_files(&self) {
        let mut last_error = String::new();
        let mut warned_at: Option<Instant> = None;
        loop {
            let expiry = self.configs.load().expiry.clone();
            let remaining = expiry.remaining(clock::now());
            if remaining < EXPIRY_WARNING_PERIOD
                && warned_at.is_none_or(|at| at.elapsed() >= EXPIRY_WARNING_INTERVAL)
            {
                let days = remaining.as_secs() / (24 * 60 * 60);
                tracing::warn!(file = %expiry.file.display(), subject = expiry.subject, days, "the certificate expires soon");
                warned_at = Some(Instant::now());
            }
            let is_requested = timeout(RELOAD_INTERVAL, self.reload.notified()).await.is_ok();
            match self.refresh() {
                Ok(false) => last_error.clear(),
                Ok(true) => {
                    (last_error, warned_at) = (String::new(), None);
                    tracing::info!(file = %self.files.certificate.display(), "using a renewed certificate");
                }
                Err(error) => {
                    let text = error.to_string();
                    if is_requested || text != last_error {
                        tracing::warn!("the previous certificate stays in use: {text}");
                        last_error = text;
                    }
                }
            }
        }
    }

    /// Logs handshakes that failed because either side rejected the other's certificate.
    fn log_handshake_error(&self, client: &str, error: &io::Error) {
        let cause = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        let Some(
            rustls::Error::InvalidCertificate(_)
            | rustls::Error::NoCertificatesPresented
            | rustls::Error::AlertReceived(_),
        ) = cause
        else {
            return;
        };
        if let Some(left_out) = self.log_limit.try_acquire(Instant::now()) {
            tracing::warn!(client, left_out, "no TLS connection: {error}");
        }
    }

    fn config(&self, protocol: AppProtocol) -> Arc<ServerConfig> {
        let configs = self.configs.load();
        Arc::clone(match protocol {
            AppProtocol::Http => &configs.http,
            AppProtocol::Redis => &configs.redis,
        })
    }
}

/// Why a connection is not served.
#[derive(Debug)]
pub(crate) enum AcceptError {
    /// The client didn't use TLS, but this port requires it.
    TlsRequired(TrackedSocket),
    Io(io::Error),
}

impl Tls {
    /// The first expiry of the certificate and its CAs, as a Unix timestamp in seconds.
    pub(crate) fn expires(&self) -> Option<i64> {
        match self {
            Self::Off => None,
            Self::Optional(identity) | Self::Required(identity) => {
                Some(identity.configs.load().expiry.at)
            }
        }
    }

    /// The URL scheme for links to other nodes, which are assumed to have the same TLS settings.
    pub(crate) const fn scheme(&self) -> &'static str {
        if matches!(self, Self::Required(_)) { "https" } else { "http" }
    }

    /// The endpoint of another node's HTTP port.
    pub fn peer_endpoint(&self, address: &str) -> Result<Endpoint, InvalidEndpoint> {
        let endpoint: Endpoint = format!("{}://{address}", self.scheme()).parse()?;
        Ok(match self.peer_config() {
            Some(tls) => endpoint.with_tls(&tls),
            None => endpoint,
        })
    }

    /// The TLS client configuration for other nodes' HTTP ports, or `None` for plaintext. Assumes that all
    /// nodes have the same TLS settings.
    fn peer_config(&self) -> Option<stator_client::Tls> {
        match self {
            Self::Off | Self::Optional(_) => None,
            Self::Required(identity) => Some(identity.configs.load().peer_config.clone()),
        }
    }

    /// Peeks at the client's first byte. If it starts a TLS handshake, completes the handshake within
    /// `handshake_timeout`.
    pub(crate) async fn accept(
        &self,
        mut stream: TrackedSocket,
        protocol: AppProtocol,
        handshake_timeout: Duration,
    ) -> Result<Socket, AcceptError> {
        let (Self::Optional(identity) | Self::Required(identity)) = self else {
            return Ok(Socket::Plain(stream));
        };
        let mut first = [0];
        stream.peek(&mut first).await.map_err(AcceptError::Io)?;
        if first != [HANDSHAKE] {
            return match self {
                Self::Required(_) => Err(AcceptError::TlsRequired(stream)),
                Self::Off | Self::Optional(_) => Ok(Socket::Plain(stream)),
            };
        }
        let client =
            stream.tcp().peer_addr().map(|address| address.to_string()).unwrap_or_default();
        // Boxed, so that this large future doesn't take up memory in plaintext connections.
        let accepted = Box::pin(TlsAcceptor::from(identity.config(protocol)).accept(stream));
        let accepted = timeout(handshake_timeout, accepted)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        accepted.map(|stream| Socket::Tls(Box::new(stream))).map_err(|error| {
            identity.log_handshake_error(&client, &error);
            AcceptError::Io(error)
        })
    }
}

impl Contents {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let read = |path: &PathBuf| {
            credential_file::read_pem(path)
                .map_err(|cause| TlsError::File { path: path.clone(), cause })
        };
        Ok(Self {
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            client_ca: files.client_ca.as_ref().map(read).transpose()?,
            ca: files.ca.as_ref().map(read).transpose()?,
        })
    }
}

impl Configs {
    fn new(files: &TlsFiles, contents: &Contents) -> Result<Self, TlsError> {
        let unusable =
            |cause: String| TlsError::Unusable { path: files.certificate.clone(), cause };
        let peer_config = peer_config(files, contents)?;
        let chain = certificates(&files.certificate, &contents.certificate)?;
        let leaf = Leaf::parse(&chain[0]).ok_or_else(|| unusable("it is damaged".to_owned()))?;
        let own = CertificateFile { path: &files.certificate, certificates: chain.clone() };
        let ca = authorities(files.ca.as_deref(), contents.ca.as_deref())?;
        let client_ca = authorities(files.client_ca.as_deref(), contents.client_ca.as_deref())?;
        let expiry =
            Expiry::first(&own, ca.as_ref(), client_ca.as_ref()).expect("the leaf was parsed");
        let key = PrivateKeyDer::from_pem_slice(contents.key.as_bytes())
            .map_err(|_| missing(&files.key, "private key"))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(error.to_string()))?;
        let builder = match client_ca {
            None => builder.with_no_client_auth(),
            Some(CertificateFile { path, certificates }) => {
                let mut roots = RootCertStore::empty();
                for ca in certificates {
                    roots.add(ca).map_err(|_| missing(path, "usable authority"))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.build().map_err(|_| missing(path, "usable authority"))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let redis =
            builder.with_single_cert(chain, key).map_err(|error| unusable(error.to_string()))?;
        let mut http = redis.clone();
        http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self { http: http.into(), redis: redis.into(), peer_config, leaf, expiry })
    }
}

/// Builds the client configuration for requests to other nodes.
fn peer_config(files: &TlsFiles, contents: &Contents) -> Result<stator_client::Tls, TlsError> {
    let tls = match files.ca.as_ref().zip(contents.ca.as_ref()) {
        Some((path, pem)) => stator_client::Tls::of_authorities(pem.as_bytes())
            .map_err(|_| missing(path, "usable authority"))?,
        None => stator_client::Tls::system(),
    };
    let identity_pem = format!("{}{}", contents.certificate, contents.key);
    tls.with_certificate(identity_pem.as_bytes()).map_err(|error| {
        // If a key is present, it may be passphrase-protected. Keep the original error, which explains how to
        // decrypt it.
        if contents.key.contains("PRIVATE KEY") {
            TlsError::Unusable { path: files.certificate.clone(), cause: error.to_string() }
        } else {
            missing(&files.key, "private key")
        }
    })
}

fn missing(path: &Path, expected: &'static str) -> TlsError {
    TlsError::Missing { path: path.to_owned(), expected }
}

fn authorities<'a>(
    path: Option<&'a Path>,
    pem: Option<&str>,
) -> Result<Option<CertificateFile<'a>>, TlsError> {
    let Some((path, pem)) = path.zip(pem) else { return Ok(None) };
    Ok(Some(CertificateFile { path, certificates: certificates(path, pem)? }))
}

fn certificates(path: &Path, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| missing(path, "certificate"))
}

#[cfg(test)]
mod tests;
