//! The address of a node's HTTP API: `http://host:port`, or `https://host:port`. It may name a user: `http://user:password@host:port`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use http::uri::{Authority, Scheme};
use percent_encoding::percent_decode_str;

use crate::credentials::Credentials;
use crate::tls::Tls;

/// A node's HTTP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    authority: Authority,
    /// The only address of the host to connect to; none for whichever accepts first.
    address: Option<SocketAddr>,
    /// None for connections that are not encrypted.
    tls: Option<Tls>,
    credentials: Option<Credentials>,
    /// A token for nodes that ask who the client is.
    spare: Option<String>,
}

/// Text that is not a valid endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an endpoint ({why}): use http://HOST:PORT, such as http://127.0.0.1:7411")]
pub struct InvalidEndpoint {
    /// What was given, without a password.
    pub text: String,
    /// What is wrong with it.
    pub why: String,
}

impl Endpoint {
    /// `host:port`, as in the `Host` header and for opening a socket.
    pub fn authority(&self) -> &str {
        self.authority.as_str()
    }

    /// The same as a type of the `http` crate.
    pub fn as_authority(&self) -> &Authority {
        &self.authority
    }

    /// Whether connections to it use TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The same endpoint with other certificates. Without TLS they have no effect.
    pub fn with_tls(self, tls: &Tls) -> Self {
        Self { tls: self.tls.map(|_| tls.clone()), ..self }
    }

    /// The endpoint of another node of the cluster, whose address is `host:port`. It is used in the same way.
    pub fn of_member(&self, address: &str) -> Result<Self, InvalidEndpoint> {
        let Self { tls, credentials, spare, .. } = self.clone();
        Ok(Self { tls, credentials, spare, ..address.parse()? })
    }

    /// The same endpoint at one of its host's addresses. The certificate must still have the host's name.
    pub fn at_address(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }

    pub(crate) const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The same endpoint for a user of the cluster.
    pub fn signed_in(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// The same endpoint with a token that is sent only if a node asks who the client is.
    pub fn or_token(self, token: String) -> Self {
        Self { spare: Some(token), ..self }
    }

    /// Whose rights the client has; none if it has not signed in.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    pub(crate) fn spare(&self) -> Option<&str> {
        self.spare.as_deref()
    }

    /// How it is recognised; none if connections to it don't use TLS.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    pub(crate) fn scheme(&self) -> Scheme {
        if self.is_encrypted() { Scheme::HTTPS } else { Scheme::HTTP }
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let shown = text.rsplit_once('@').map_or(text, |(_, place)| place);
        let invalid = |why: &str| InvalidEndpoint { text: shown.to_owned(), why: why.to_owned() };
        // As in `curl :7411`: a port on this machine.
        let here = text.strip_prefix(':').map(|port| format!("127.0.0.1:{port}"));
        let text = here.as_deref().unwrap_or(text);
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let is_encrypted = scheme.eq_ignore_ascii_case("https");
        if !is_encrypted && !scheme.eq_ignore_ascii_case("http") {
            return Err(invalid("its scheme is neither http nor https"));
        }
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (Some(user), rest),
            None => (None, rest),
        };
        if rest.contains(['/', '?', '#']) || user.is_some_and(|user| user.contains('/')) {
            return Err(invalid("it has more than a host and a port"));
        }
        let credentials = user.map(credentials);
        let parse =
            |text: &str| Authority::from_str(text).map_err(|error| invalid(&error.to_string()));
        let mut authority = parse(rest)?;
        if authority.host().is_empty() {
            return Err(invalid("the host is missing"));
        }
        if is_encrypted && authority.port().is_none() {
            authority = parse(&format!("{rest}:443"))?;
        }
        if authority.port_u16().is_none() {
            return Err(invalid("the port is missing"));
        }
        let tls = is_encrypted.then(Tls::system);
        Ok(Self { authority, address: None, tls, credentials, spare: None })
    }
}

/// The credentials before the `@` of a URL: `user:password`, or `:token`.
fn credentials(text: &str) -> Credentials {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    match text.split_once(':') {
        Some(("", token)) => Credentials::Token(decoded(token)),
        Some((user, password)) => {
            Credentials::Password { user: decoded(user), password: decoded(password) }
        }
        None => Credentials::Password { user: decoded(text), password: String::new() },
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)?;
        self.address.map_or(Ok(()), |address| write!(f, " ({})", address.ip()))
    }
}

#[cfg(test)]
mod tests;
