//! Finds the first expiry that will break a node's TLS connections.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use stator_core::time::WallTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// When a certificate expires, and where it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Expiry {
    /// In Unix seconds.
    pub(super) at: i64,
    pub(super) subject: String,
    pub(super) file: PathBuf,
}

/// The certificates of one file.
pub(super) struct CertificateFile<'a> {
    pub(super) path: &'a Path,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

struct Certificate {
    expiry: Expiry,
    issuer: String,
}

impl Expiry {
    /// The first expiry on the way from the node's certificate to its root, or among the CAs of clients. The other
    /// CAs in `ca` don't count, since that may be a bundle of many.
    pub(super) fn first(
        chain: &CertificateFile<'_>,
        ca: Option<&CertificateFile<'_>>,
        client_ca: Option<&CertificateFile<'_>>,
    ) -> Option<Self> {
        let mut chain = parse(chain);
        let mut next = chain.next();
        let mut issuers = newest_by_subject(chain.chain(ca.into_iter().flat_map(parse)));
        let mut expiries = Vec::new();
        while let Some(Certificate { expiry, issuer }) = next {
            expiries.push(expiry);
            next = issuers.remove(&issuer);
        }
        let client_cas = newest_by_subject(client_ca.into_iter().flat_map(parse)).into_values();
        expiries.into_iter().chain(client_cas.map(|ca| ca.expiry)).min()
    }

    pub(super) fn remaining(&self, now: WallTime) -> Duration {
        let at = Duration::from_secs(self.at.try_into().unwrap_or_default());
        at.saturating_sub(Duration::from_millis(now.as_millis()))
    }
}

fn parse(file: &CertificateFile<'_>) -> impl Iterator<Item = Certificate> {
    file.certificates.iter().filter_map(|certificate| {
        let (_, x509) = X509Certificate::from_der(certificate).ok()?;
        let at = x509.validity().not_after.timestamp();
        let expiry = Expiry { at, subject: x509.subject().to_string(), file: file.path.to_owned() };
        Some(Certificate { expiry, issuer: x509.issuer().to_string() })
    })
}

/// A renewed CA keeps its name, and may stand beside its predecessor for a while.
fn newest_by_subject(
    certificates: impl Iterator<Item = Certificate>,
) -> BTreeMap<String, Certificate> {
    let mut certificates: Vec<Certificate> = certificates.collect();
    certificates.sort_by_key(|certificate| certificate.expiry.at);
    certificates
        .into_iter()
        .map(|certificate| (certificate.expiry.subject.clone(), certificate))
        .collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    /// Returns a certificate that expires in `year`, and the means to sign with it.
    fn certificate(
        name: &str,
        year: i32,
        issuer: Option<&Issuer<'_, KeyPair>>,
    ) -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        let signed = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (signed.expect("it is signed").into(), Issuer::new(params, key))
    }

    fn file(certificates: &[&CertificateDer<'static>]) -> CertificateFile<'static> {
        let certificates = certificates.iter().copied().cloned().collect();
        CertificateFile { path: Path::new("file"), certificates }
    }

    #[test]
    fn first_expiry_is_on_the_way_to_the_root_or_among_the_cas_of_clients() {
        let (root, root_key) = certificate("root", 2031, None);
        let (renewed_root, _) = certificate("root", 2040, None);
        let (intermediate, intermediate_key) = certificate("intermediate", 2032, Some(&root_key));
        let (leaf, _) = certificate("node", 2033, Some(&intermediate_key));
        let (other, _) = certificate("other", 2030, None);
        let chain = file(&[&leaf, &intermediate]);
        for (ca, client_ca, expected) in [
            (file(&[]), None, "CN=intermediate"),
            (file(&[&other, &root]), None, "CN=root"),
            (file(&[&renewed_root, &root]), None, "CN=intermediate"),
            (file(&[&root]), Some(file(&[&other])), "CN=other"),
        ] {
            let expiry = Expiry::first(&chain, Some(&ca), client_ca.as_ref());
            assert_eq!(expiry.expect("there are certificates").subject, expected);
        }
    }
}
