//! What a node's certificate says to clients.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use stator_core::time::WallTime;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

/// The node's own certificate, the first of its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leaf {
    /// From when until when it is valid, in seconds since 1970.
    from: i64,
    pub(super) until: i64,
    /// Why some clients never accept it.
    flaw: Option<&'static str>,
}

impl Leaf {
    /// None if it is damaged.
    pub(super) fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, read) = X509Certificate::from_der(certificate).ok()?;
        let has_names = read.subject_alternative_name().is_ok_and(|names| names.is_some());
        let flaw = if read.version() != X509Version::V3 || !has_names {
            Some("it names no host: a certificate for nodes has a subjectAltName")
        } else if read.is_ca() {
            Some(
                "it is an authority's, which can only sign others: create another one with CA:FALSE",
            )
        } else {
            None
        };
        let validity = read.validity();
        let (from, until) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Some(Self { from, until, flaw })
    }

    /// Why clients refuse it now.
    pub(super) fn objection(&self, now: WallTime) -> Option<String> {
        self.flaw.or_else(|| self.untimely(now)).map(str::to_owned)
    }

    /// Why it must not replace the certificate in use, if clients that accept that one now would refuse it.
    pub(super) fn worse_than(&self, in_use: &Self, now: WallTime) -> Option<String> {
        let flaw = self.flaw.filter(|_| in_use.flaw.is_none());
        let cause = flaw.or_else(|| self.untimely(now));
        cause.filter(|_| in_use.untimely(now).is_none()).map(str::to_owned)
    }

    fn untimely(&self, now: WallTime) -> Option<&'static str> {
        let now = seconds(now);
        if now > self.until {
            Some("it has expired")
        } else if now < self.from {
            Some("it is not valid yet: check the clock")
        } else {
            None
        }
    }

    /// How long it remains valid.
    pub(super) fn left(&self, now: WallTime) -> Duration {
        Duration::from_secs(u64::try_from(self.until - seconds(now)).unwrap_or_default())
    }
}

fn seconds(time: WallTime) -> i64 {
    i64::try_from(time.as_millis() / 1000).unwrap_or(i64::MAX)
}
