//! The cluster secret, and the keys derived from it: one for links between nodes and one for clients.
//!
//! Invariant: every key is derived by a one-way function with its own context string, so the client key
//! reveals neither the secret nor the link key.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The key derivation context for links between nodes.
const LINK_KEY_CONTEXT: &str = "stator 2026-11-24 peer link";
/// The key derivation context for the client key.
const CLIENT_KEY_CONTEXT: &str = "stator 2026-11-27 client link";
/// The key derivation context for the admin token.
const ADMIN_TOKEN_CONTEXT: &str = "stator 2026-11-24 admin token";
/// The context for deriving a client's HTTP token from the client key.
const CLIENT_TOKEN_CONTEXT: &str = "stator 2026-12-23 client key over http";

/// The secret shared by all nodes of a cluster. It is empty for loopback clusters that run without a secret.
/// Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    pub fn new(bytes: impl Into<Box<[u8]>>) -> Self {
        Self(bytes.into())
    }

    /// The bytes, for deriving keys.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The token that gives operators full access over HTTP. The secret itself is never sent.
    pub fn admin_token(&self) -> String {
        URL_SAFE_NO_PAD.encode(blake3::derive_key(ADMIN_TOKEN_CONTEXT, self.expose()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "Secret(empty)" } else { "Secret(…)" })
    }
}

/// The key for links between nodes, derived from a secret.
#[derive(Clone)]
pub(crate) struct LinkKey([u8; 32]);

impl LinkKey {
    fn derive(secret: &Secret) -> Self {
        Self(blake3::derive_key(LINK_KEY_CONTEXT, secret.expose()))
    }

    pub(crate) const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// The key for native client connections. It can't be used for links between nodes. Redacted in `Debug`
/// output.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientKey([u8; 32]);

/// The text is not a client key. The error does not show the text, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a client key, which has 43 letters, digits, dashes and underscores: print one with `stator secret --client`"
)]
pub struct InvalidClientKey;

impl ClientKey {
    /// Derives the client key from the cluster secret.
    pub fn derive(secret: &Secret) -> Self {
        Self(blake3::derive_key(CLIENT_KEY_CONTEXT, secret.expose()))
    }

    /// The key as base64url text, which `stator secret --client` prints.
    pub fn expose(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// The token that proves over HTTP that a client has the key. The key itself is never sent.
    pub fn token(&self) -> String {
        URL_SAFE_NO_PAD.encode(blake3::derive_key(CLIENT_TOKEN_CONTEXT, &self.0))
    }

    pub(crate) const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl FromStr for ClientKey {
    type Err = InvalidClientKey;

    fn from_str(text: &str) -> Result<Self, InvalidClientKey> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_| InvalidClientKey)?;
        bytes.try_into().map(Self).map_err(|_| InvalidClientKey)
    }
}

impl fmt::Debug for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientKey(…)")
    }
}

/// A node's secrets. It dials with the current one and accepts all of them.
///
/// To rotate a secret without downtime, make three passes over all nodes: add the new secret as accepted,
/// make it current while still accepting the old one, and then drop the old one.
#[derive(Clone)]
pub struct Keyring {
    current: LinkKey,
    older: Vec<LinkKey>,
    client_keys: Vec<ClientKey>,
    secrets: Vec<Secret>,
}

impl Keyring {
    /// Creates a keyring that dials with `current` and also accepts the `older` secrets.
    pub fn new(current: &Secret, older: &[Secret]) -> Self {
        let secrets: Vec<Secret> = std::iter::once(current).chain(older).cloned().collect();
        Self {
            current: LinkKey::derive(current),
            older: older.iter().map(LinkKey::derive).collect(),
            client_keys: secrets.iter().map(ClientKey::derive).collect(),
            secrets,
        }
    }

    /// All secrets, the current one first, for deriving other keys.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        self.secrets.iter()
    }

    pub(crate) const fn current(&self) -> &LinkKey {
        &self.current
    }

    pub(crate) fn link_keys(&self) -> impl Iterator<Item = &LinkKey> {
        std::iter::once(&self.current).chain(&self.older)
    }

    pub(crate) fn client_keys(&self) -> impl Iterator<Item = &ClientKey> {
        self.client_keys.iter()
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring(1 current, {} older)", self.older.len())
    }
}

#[cfg(test)]
mod tests;
