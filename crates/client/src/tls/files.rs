//! The files of a client's CAs and certificate, which are read again when they are renewed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use super::{InvalidPem, Tls, missing_key_reason};
use crate::credential_file;

pub(super) struct Files(Mutex<Loaded>);

struct Loaded {
    pems: Pems,
    config: Arc<ClientConfig>,
}

#[derive(PartialEq, Eq)]
struct Pems {
    ca: Option<Pem>,
    certificate: Option<Pem>,
    key: Option<Pem>,
}

#[derive(Clone, PartialEq, Eq)]
struct Pem {
    /// As it was given, for messages.
    path: PathBuf,
    /// The program may change its directory later.
    absolute_path: PathBuf,
    text: String,
}

impl Files {
    pub(super) fn open(
        ca: Option<&Path>,
        certificate: Option<&Path>,
        key: Option<&Path>,
    ) -> Result<Self, InvalidPem> {
        let pems = Pems {
            ca: ca.map(Pem::read).transpose()?,
            certificate: certificate.map(Pem::read).transpose()?,
            key: certificate.and(key).map(Pem::read).transpose()?,
        };
        let config = pems.parse()?.to_rustls();
        Ok(Self(Mutex::new(Loaded { pems, config })))
    }

    /// During a renewal, the files may be missing or may not match. Then the last valid ones count.
    pub(super) fn current(&self) -> Arc<ClientConfig> {
        let mut loaded = self.0.lock();
        let pems = loaded.pems.read_again();
        if pems != loaded.pems
            && let Ok(tls) = pems.parse()
        {
            *loaded = Loaded { pems, config: tls.to_rustls() };
        }
        Arc::clone(&loaded.config)
    }
}

impl Pems {
    fn read_again(&self) -> Self {
        Self {
            ca: self.ca.as_ref().map(Pem::read_again),
            certificate: self.certificate.as_ref().map(Pem::read_again),
            key: self.key.as_ref().map(Pem::read_again),
        }
    }

    fn parse(&self) -> Result<Tls, InvalidPem> {
        let tls = match &self.ca {
            Some(ca) => {
                Tls::of_authorities(ca.text.as_bytes()).map_err(|error| ca.invalid(&error.0))?
            }
            None => Tls::system(),
        };
        let Some(certificate) = &self.certificate else { return Ok(tls) };
        let mut pem = certificate.text.clone().into_bytes();
        if let Some(key) = &self.key {
            pem.extend(key.text.as_bytes());
            if PrivateKeyDer::from_pem_slice(&pem).is_err() {
                return Err(key.invalid(missing_key_reason(key.text.as_bytes())));
            }
        }
        tls.with_certificate(&pem).map_err(|error| certificate.invalid(&error.0))
    }
}

impl Pem {
    fn read(path: &Path) -> Result<Self, InvalidPem> {
        let unreadable = |error| InvalidPem(format!("{} can't be read: {error}", path.display()));
        let text = credential_file::read_pem(path).map_err(unreadable)?;
        let absolute_path = std::path::absolute(path).map_err(unreadable)?;
        Ok(Self { path: path.to_owned(), absolute_path, text })
    }

    fn read_again(&self) -> Self {
        // A pipe can be read only once.
        if self.absolute_path.is_file()
            && let Ok(text) = credential_file::read_pem(&self.absolute_path)
        {
            return Self { text, ..self.clone() };
        }
        self.clone()
    }

    fn invalid(&self, reason: &str) -> InvalidPem {
        InvalidPem(format!("{}: {reason}", self.path.display()))
    }
}
