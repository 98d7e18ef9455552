//! The address of a node's HTTP API: `http://host:port` or `https://host:port`. It may include credentials,
//! as in `http://user:password@host:port`. Without a scheme, it uses TLS if it is given TLS settings.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use http::uri::{Authority, Scheme};
use percent_encoding::percent_decode_str;
use stator_core::quorum::Level;

use crate::credentials::Credentials;
use crate::tls::Tls;

/// A node's HTTP address.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    authority: Authority,
    /// Pins the endpoint to one of the host's addresses. If `None`, the first address to accept a connection
    /// is used.
    address: Option<SocketAddr>,
    encryption: Encryption,
    credentials: Option<Credentials>,
    /// A token that is sent only if the node requires authentication.
    fallback_token: Option<String>,
    region_confirms: Option<Level>,
}

#[derive(Clone, Eq)]
enum Encryption {
    /// The endpoint has no scheme, and has been given no TLS settings.
    Unspecified,
    Off,
    On(Tls),
}

impl Encryption {
    const fn tls(&self) -> Option<&Tls> {
        if let Self::On(tls) = self { Some(tls) } else { None }
    }
}

/// `host:port` and `http://host:port` lead to the same node.
impl PartialEq for Encryption {
    fn eq(&self, other: &Self) -> bool {
        self.tls() == other.tls()
    }
}

/// An error from parsing an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an endpoint ({why}): use http://HOST:PORT, such as http://127.0.0.1:7411")]
pub struct InvalidEndpoint {
    /// The input, with any password removed.
    pub text: String,
    /// The reason why it is invalid.
    pub why: String,
}

impl Endpoint {
    /// The `host:port` pair, used to connect and as the `Host` header.
    pub fn authority(&self) -> &str {
        self.authority.as_str()
    }

    /// Like [`Self::authority`], but as the `http` crate's type.
    pub fn as_authority(&self) -> &Authority {
        &self.authority
    }

    /// Whether connections use TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls().is_some()
    }

    /// Whether [`Self::with_tls`] applies: to any endpoint that doesn't begin with `http://`.
    pub const fn accepts_tls(&self) -> bool {
        !matches!(self.encryption, Encryption::Off)
    }

    /// Uses TLS with these settings, unless the endpoint begins with `http://`.
    pub fn with_tls(self, tls: &Tls) -> Self {
        if !self.accepts_tls() {
            return self;
        }
        Self { encryption: Encryption::On(tls.clone()), ..self }
    }

    /// Returns the endpoint of the member at `address` (`host:port`), with the same settings.
    pub fn of_member(&self, address: &str) -> Result<Self, InvalidEndpoint> {
        let Self { authority, address, .. } = address.parse()?;
        Ok(Self { authority, address, ..self.clone() })
    }

    /// Makes each write wait for its quorum in this many regions, whatever its bucket's `region_confirms` is. Strong
    /// buckets are not affected.
    pub fn with_region_confirms(self, regions: Level) -> Self {
        Self { region_confirms: Some(regions), ..self }
    }

    pub(crate) const fn region_confirms(&self) -> Option<Level> {
        self.region_confirms
    }

    /// Pins the endpoint to one of its host's addresses. The certificate must still match the host name.
    pub fn at_address(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }

    pub(crate) const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Sets the credentials to authenticate with.
    pub fn signed_in(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Sets a token that is sent only if a node requires authentication.
    pub fn or_token(self, token: String) -> Self {
        Self { fallback_token: Some(token), ..self }
    }

    /// The credentials to authenticate with, if any.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    pub(crate) fn fallback_token(&self) -> Option<&str> {
        self.fallback_token.as_deref()
    }

    /// The TLS settings, or `None` for unencrypted connections.
    pub fn tls(&self) -> Option<&Tls> {
        self.encryption.tls()
    }

    pub(crate) fn scheme(&self) -> Scheme {
        if self.is_encrypted() { Scheme::HTTPS } else { Scheme::HTTP }
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let redacted = text.rsplit_once('@').map_or(text, |(_, host)| host);
        let invalid =
            |reason: &str| InvalidEndpoint { text: redacted.to_owned(), why: reason.to_owned() };
        // A bare port such as `:7411` refers to this machine.
        let local = text.strip_prefix(':').map(|port| format!("127.0.0.1:{port}"));
        let text = local.as_deref().unwrap_or(text);
        let (encryption, rest) = match text.split_once("://") {
            None => (Encryption::Unspecified, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Encryption::Off, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => {
                (Encryption::On(Tls::system()), rest)
            }
            Some(_) => return Err(invalid("its scheme is neither http nor https")),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (Some(user), rest),
            None => (None, rest),
        };
        if rest.contains(['/', '?', '#']) || user.is_some_and(|user| user.contains('/')) {
            return Err(invalid("it has more than a host and a port"));
        }
        let credentials = user.map(parse_userinfo);
        let parse =
            |text: &str| Authority::from_str(text).map_err(|error| invalid(&error.to_string()));
        let mut authority = parse(rest)?;
        if authority.host().is_empty() {
            return Err(invalid("the host is missing"));
        }
        if encryption.tls().is_some() && authority.port().is_none() {
            authority = parse(&format!("{rest}:443"))?;
        }
        if authority.port_u16().is_none() {
            return Err(invalid("the port is missing"));
        }
        Ok(Self {
            authority,
            address: None,
            encryption,
            credentials,
            fallback_token: None,
            region_confirms: None,
        })
    }
}

/// Parses the credentials before a URL's `@`: either `user:password` or `:token`.
fn parse_userinfo(text: &str) -> Credentials {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    match text.split_once(':') {
        Some(("", token)) => Credentials::Token(decode(token)),
        Some((user, password)) => {
            Credentials::Password { user: decode(user), password: decode(password) }
        }
        None => Credentials::Password { user: decode(text), password: String::new() },
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)?;
        self.address.map_or(Ok(()), |address| write!(f, " ({})", address.ip()))
    }
}

/// Leaves out the tokens, since this may end up in a log.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({self})")
    }
}

#[cfg(test)]
mod tests;
