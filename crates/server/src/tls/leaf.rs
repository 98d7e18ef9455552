//! Checks a node's certificate as a client would.

use rustls::pki_types::CertificateDer;
use stator_core::time::WallTime;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

/// The node's own certificate, the first of its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leaf {
    /// The start of the validity period, in Unix seconds.
    not_before: i64,
    /// The end of the validity period, in Unix seconds.
    not_after: i64,
    /// A defect that makes some clients always reject the certificate.
    defect: Option<&'static str>,
}

impl Leaf {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub(super) fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, x509) = X509Certificate::from_der(certificate).ok()?;
        let has_names = x509.subject_alternative_name().is_ok_and(|names| names.is_some());
        let defect = if x509.version() != X509Version::V3 || !has_names {
            Some("it names no host: a certificate for nodes has a subjectAltName")
        } else if x509.is_ca() {
            Some(
                "it is an authority's, which can only sign others: create another one with CA:FALSE",
            )
        } else {
            None
        };
        let validity = x509.validity();
        let (not_before, not_after) =
            (validity.not_before.timestamp(), validity.not_after.timestamp());
        Some(Self { not_before, not_after, defect })
    }

    /// The reason why clients would reject the certificate at `now`, if any.
    pub(super) fn rejection_reason(&self, now: WallTime) -> Option<String> {
        self.defect.or_else(|| self.validity_error(now)).map(str::to_owned)
    }

    /// Checks whether clients that accept `in_use` would reject this certificate, and if so, returns the
    /// reason.
    pub(super) fn regression_from(&self, in_use: &Self, now: WallTime) -> Option<String> {
        let defect = self.defect.filter(|_| in_use.defect.is_none());
        let cause = defect.or_else(|| self.validity_error(now));
        cause.filter(|_| in_use.validity_error(now).is_none()).map(str::to_owned)
    }

    fn validity_error(&self, now: WallTime) -> Option<&'static str> {
        let now = seconds(now);
        if now > self.not_after {
            Some("it has expired")
        } else if now < self.not_before {
            Some("it is not valid yet: check the clock")
        } else {
            None
        }
    }
}

fn seconds(time: WallTime) -> i64 {
    i64::try_from(time.as_millis() / 1000).unwrap_or(i64::MAX)
}
