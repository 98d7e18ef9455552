//! Encryption of client connections. One port takes both TLS and plain connections, which the first byte tells apart,
//! so that clients can change over one by one.

mod leaf;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use stator_client::credential_file;
use stator_core::time::WallTime;
use stator_node::LogLimit;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use self::leaf::Leaf;
use crate::clock;
use crate::freeze::Tracked;
use crate::socket::Socket;

/// The first byte of a TLS connection: a record with a handshake. No request begins with it.
const HANDSHAKE: u8 = 0x16;
/// How often the files are checked for a renewed certificate.
const CHECKED_EVERY: Duration = Duration::from_secs(10);
/// From when on the log warns of a certificate that expires, and how often.
const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);
const WARNED_EVERY: Duration = Duration::from_hours(24);
/// The most lines per second about clients that were refused.
const LINES: u32 = 1;

/// Where a node's certificate is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate and those that lead to its authority, in PEM format.
    pub certificate: PathBuf,
    /// The private key, in PEM format.
    pub key: PathBuf,
    /// The authorities that sign the certificates of clients. If there are any, clients need one.
    pub client_ca: Option<PathBuf>,
    /// The authorities that sign the certificates of other nodes; none for those that the system trusts.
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
        /// The system's error.
        cause: io::Error,
    },
    /// A file has nothing of the kind it should have.
    #[error("{path} has no {wanted} in PEM format")]
    Missing {
        /// The file.
        path: PathBuf,
        /// What it should have.
        wanted: &'static str,
    },
    /// The certificate and the key can't be used together, or at all.
    #[error("the certificate {path} can't be used: {cause}")]
    Unusable {
        /// The file with the certificate.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
}

/// How a listener's connections are encrypted. Clones share the certificate.
#[derive(Clone, Debug, Default)]
pub enum Tls {
    /// Only plain connections are served.
    #[default]
    Off,
    /// Plain connections, too.
    Optional(Arc<Identity>),
    /// Only encrypted connections are served.
    Required(Arc<Identity>),
}

/// A node's certificate, as its files have it.
#[derive(Debug)]
pub struct Identity {
    files: TlsFiles,
    configs: ArcSwap<Configs>,
    /// The contents of the files from which `configs` was made.
    in_use: Mutex<Contents>,
    reload: Notify,
    lines: LogLimit,
}

/// What the files of a certificate have.
#[derive(Debug, PartialEq, Eq)]
struct Contents {
    certificate: String,
    key: String,
    client_ca: Option<String>,
    ca: Option<String>,
}

/// The uses of a certificate.
#[derive(Debug)]
struct Configs {
    http: Arc<ServerConfig>,
    redis: Arc<ServerConfig>,
    /// How this node asks others.
    members: stator_client::Tls,
    leaf: Leaf,
}

/// The protocols of this node's encrypted listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Speaks {
    Http,
    Redis,
}

impl Identity {
    /// Reads a certificate.
    pub fn read(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let read = Contents::read(&files)?;
        let configs = ArcSwap::from_pointee(Configs::new(&files, &read)?);
        let (in_use, lines) = (Mutex::new(read), LogLimit::new(LINES));
        Ok(Arc::new(Self { files, configs, in_use, reload: Notify::new(), lines }))
    }

    /// Uses the certificate that the files have by now. Returns whether it is another one.
    pub fn read_again(&self) -> Result<bool, TlsError> {
        self.read_at(clock::now())
    }

    fn read_at(&self, now: WallTime) -> Result<bool, TlsError> {
        let found = Contents::read(&self.files)?;
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        if *in_use == found {
            return Ok(false);
        }
        // Refused files are not remembered: a certificate that is not valid yet will be.
        let configs = Configs::new(&self.files, &found)?;
        if let Some(cause) = configs.leaf.worse_than(&self.configs.load().leaf, now) {
            return Err(TlsError::Unusable { path: self.files.certificate.clone(), cause });
        }
        *in_use = found;
        self.configs.store(Arc::new(configs));
        Ok(true)
    }

    /// Makes [`Self::renew`] read the files now.
    pub fn reload(&self) {
        self.reload.notify_one();
    }

    /// Why clients refuse the certificate, as far as it shows that itself.
    pub fn objection(&self) -> Option<String> {
        self.configs.load().leaf.objection(clock::now())
    }

    /// Follows the files for as long as it is polled. A certificate that can't be used changes nothing.
    pub async fn renew(&self) {
        let mut failed = String::new();
        let mut warned: Option<Instant> = None;
        loop {
            let left = self.configs.load().leaf.left(clock::now());
            if left < EXPIRES_SOON && warned.is_none_or(|at| at.elapsed() >= WARNED_EVERY) {
                let days = left.as_secs() / (24 * 60 * 60);
                tracing::warn!(file = %self.files.certificate.display(), days, "the certificate expires soon");
                warned = Some(Instant::now());
            }
            let is_requested = timeout(CHECKED_EVERY, self.reload.notified()).await.is_ok();
            match self.read_again() {
                Ok(false) => failed.clear(),
                Ok(true) => {
                    (failed, warned) = (String::new(), None);
                    tracing::info!(file = %self.files.certificate.display(), "using a renewed certificate");
                }
                Err(error) => {
                    let text = error.to_string();
                    if is_requested || text != failed {
                        tracing::warn!("the previous certificate stays in use: {text}");
                        failed = text;
                    }
                }
            }
        }
    }

    /// Tells operators which clients were refused for their certificate, or refuse this node's.
    fn note(&self, client: &str, error: &io::Error) {
        let cause = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        let Some(
            rustls::Error::InvalidCertificate(_)
            | rustls::Error::NoCertificatesPresented
            | rustls::Error::AlertReceived(_),
        ) = cause
        else {
            return;
        };
        if let Some(left_out) = self.lines.try_acquire(Instant::now()) {
            tracing::warn!(client, left_out, "no TLS connection: {error}");
        }
    }

    fn config(&self, speaks: Speaks) -> Arc<ServerConfig> {
        let configs = self.configs.load();
        Arc::clone(match speaks {
            Speaks::Http => &configs.http,
            Speaks::Redis => &configs.redis,
        })
    }
}

/// Why a connection is not served.
#[derive(Debug)]
pub(crate) enum NotAccepted {
    /// It is not encrypted, and this port requires that.
    Plain(Tracked),
    Broken(io::Error),
}

impl Tls {
    /// When the certificate expires, in seconds since 1970.
    pub(crate) fn expires(&self) -> Option<i64> {
        match self {
            Self::Off => None,
            Self::Optional(identity) | Self::Required(identity) => {
                Some(identity.configs.load().leaf.until)
            }
        }
    }

    /// The scheme of links to other nodes, which have the same settings.
    pub(crate) const fn scheme(&self) -> &'static str {
        if matches!(self, Self::Required(_)) { "https" } else { "http" }
    }

    /// How to reach the HTTP ports of other nodes, which have the same settings; none for plain connections.
    pub(crate) fn members(&self) -> Option<stator_client::Tls> {
        match self {
            Self::Off | Self::Optional(_) => None,
            Self::Required(identity) => Some(identity.configs.load().members.clone()),
        }
    }

    /// Begins a client's connection: waits for its first byte and, if it is encrypted, for the handshake, which may take
    /// this long.
    pub(crate) async fn accept(
        &self,
        mut stream: Tracked,
        speaks: Speaks,
        patience: Duration,
    ) -> Result<Socket, NotAccepted> {
        let (Self::Optional(identity) | Self::Required(identity)) = self else {
            return Ok(Socket::Plain(stream));
        };
        let mut first = [0];
        stream.peek(&mut first).await.map_err(NotAccepted::Broken)?;
        if first != [HANDSHAKE] {
            return match self {
                Self::Required(_) => Err(NotAccepted::Plain(stream)),
                Self::Off | Self::Optional(_) => Ok(Socket::Plain(stream)),
            };
        }
        let client =
            stream.tcp().peer_addr().map(|address| address.to_string()).unwrap_or_default();
        // Connections without encryption would keep room for this, too.
        let accepted = Box::pin(TlsAcceptor::from(identity.config(speaks)).accept(stream));
        let accepted = timeout(patience, accepted).await.unwrap_or_else(|late| Err(late.into()));
        accepted.map(|stream| Socket::Tls(Box::new(stream))).map_err(|error| {
            identity.note(&client, &error);
            NotAccepted::Broken(error)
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
    fn new(files: &TlsFiles, read: &Contents) -> Result<Self, TlsError> {
        let unusable =
            |cause: String| TlsError::Unusable { path: files.certificate.clone(), cause };
        let members = members(files, read)?;
        let chain = certificates(&files.certificate, &read.certificate)?;
        let leaf = Leaf::read(&chain[0]).ok_or_else(|| unusable("it is damaged".to_owned()))?;
        let key = PrivateKeyDer::from_pem_slice(read.key.as_bytes())
            .map_err(|_| missing(&files.key, "private key"))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(error.to_string()))?;
        let builder = match files.client_ca.as_ref().zip(read.client_ca.as_ref()) {
            None => builder.with_no_client_auth(),
            Some((path, pem)) => {
                let mut roots = RootCertStore::empty();
                for authority in certificates(path, pem)? {
                    roots.add(authority).map_err(|_| missing(path, "usable authority"))?;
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
        Ok(Self { http: http.into(), redis: redis.into(), members, leaf })
    }
}

/// How a node with this certificate asks others.
fn members(files: &TlsFiles, read: &Contents) -> Result<stator_client::Tls, TlsError> {
    let authorities = match files.ca.as_ref().zip(read.ca.as_ref()) {
        Some((path, pem)) => stator_client::Tls::of_authorities(pem.as_bytes())
            .map_err(|_| missing(path, "usable authority"))?,
        None => stator_client::Tls::system(),
    };
    let shown = format!("{}{}", read.certificate, read.key);
    authorities.with_certificate(shown.as_bytes()).map_err(|error| {
        // A key with a passphrase is there, and the error says how to remove that.
        if read.key.contains("PRIVATE KEY") {
            TlsError::Unusable { path: files.certificate.clone(), cause: error.to_string() }
        } else {
            missing(&files.key, "private key")
        }
    })
}

fn missing(path: &Path, wanted: &'static str) -> TlsError {
    TlsError::Missing { path: path.to_owned(), wanted }
}

fn certificates(path: &Path, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| missing(path, "certificate"))
}

#[cfg(test)]
mod tests;
