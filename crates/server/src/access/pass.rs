//! What this cluster has signed: sessions of the console, and what one node asks another for its own console.
//!
//! ```text
//! text = base64url(expires (8 bytes, seconds) what keyed hash (32 bytes))
//! ```
//!
//! The key is derived from the cluster's secret, so that every node accepts what another has signed. Without one, it is
//! derived from what is stored of the users' passwords and tokens, which only nodes know. Sessions then end when a
//! password changes. That is no weaker than such a cluster itself: it runs on loopback, and any local process can connect
//! as a node.
//!
//! A session is named by its user and by `expires`, under which a sign-out is recorded ([`stator_core::access::SignOuts`]).

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use stator_core::access::{
    Access, Permission, Secret as UserSecret, SecretId, SessionId, UserName,
};
use stator_core::object::ObjectKey;
use stator_wire::secret::Secret;

use super::caller::{Caller, On};
use super::same;
use crate::clock;

/// How long a session of the console lasts.
pub(crate) const SESSION: Duration = Duration::from_hours(12);
/// How long another node may use what it was given. Its clock may differ.
const REQUEST: Duration = Duration::from_mins(2);
const HASH: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    Operator,
    /// Somebody who has signed in with this password or token.
    User(UserName, SecretId),
    /// A node that asks for this.
    Node(Shown),
}

/// A session of the console.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    /// The user or the operator who has signed in.
    pub(super) caller: Caller,
    pub(super) id: SessionId,
}

impl Session {
    pub(super) fn user(&self) -> UserName {
        self.caller.user().cloned().unwrap_or_else(UserName::operator)
    }

    /// Whether it has expired, or its user has signed out.
    pub(super) fn is_over(&self, access: &Access) -> bool {
        has_expired(self.id)
            || access.sign_outs(&self.user()).is_some_and(|ended| ended.has_ended(self.id))
    }
}

fn has_expired(SessionId(expires): SessionId) -> bool {
    clock::now().as_millis() / 1000 >= expires
}

/// What a node shows of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    Condition,
    /// Its copy of the object with this hash.
    Copy([u8; 16]),
    /// How much it has of each bucket. That is no right to list keys.
    Stored,
}

impl Shown {
    pub(crate) fn copy(key: &ObjectKey) -> Self {
        let name =
            blake3::hash(&[key.bucket().as_bytes(), &b"\0"[..], key.key().as_bytes()].concat());
        let mut short = [0; 16];
        short.copy_from_slice(&name.as_bytes()[..16]);
        Self::Copy(short)
    }

    pub(super) fn has(self, right: Permission, on: On<'_>) -> bool {
        match (self, right, on) {
            (Self::Condition, Permission::Monitor, On::Cluster)
            | (Self::Stored, Permission::List, On::All(_)) => true,
            (Self::Copy(_), Permission::Read, On::Key(key)) => self == Self::copy(key),
            _ => false,
        }
    }
}

impl Pass {
    /// When it expires if it is signed now.
    fn expires(&self, access: &Access) -> SessionId {
        let (lasts, sign_outs) = match self {
            Self::Operator => (SESSION, Some(&access.operator_sign_outs)),
            Self::User(name, _) => (SESSION, access.sign_outs(name)),
            Self::Node(_) => (REQUEST, None),
        };
        let expires = SessionId(clock::now().after(lasts).as_millis() / 1000);
        // A session that began in the same second may have ended already.
        sign_outs.map_or(expires, |ended| ended.first_unused(expires))
    }

    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Operator => vec![0],
            Self::User(name, SecretId(id)) => {
                [&[1][..], &id.to_be_bytes(), name.as_str().as_bytes()].concat()
            }
            Self::Node(Shown::Condition) => vec![2],
            Self::Node(Shown::Copy(name)) => [&[3][..], name].concat(),
            Self::Node(Shown::Stored) => vec![4],
        }
    }

    fn of_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        Some(match kind {
            0 => Self::Operator,
            1 => {
                let (id, name) = rest.split_at_checked(8)?;
                let id = SecretId(u64::from_be_bytes(id.try_into().ok()?));
                Self::User(std::str::from_utf8(name).ok()?.parse().ok()?, id)
            }
            2 => Self::Node(Shown::Condition),
            3 => Self::Node(Shown::Copy(rest.try_into().ok()?)),
            4 => Self::Node(Shown::Stored),
            _ => return None,
        })
    }
}

#[derive(Debug)]
pub(super) struct Signer {
    /// The keys of the accepted secrets, the current one first.
    keys: Vec<Key>,
}

#[derive(Clone, Copy)]
struct Key([u8; 32]);

impl Key {
    fn derive(secret: &[u8]) -> Self {
        Self(blake3::derive_key("stator 2026-12-23 signatures of a cluster", secret))
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(…)")
    }
}

impl Signer {
    pub(super) fn new(secrets: &[Secret]) -> Self {
        let real = secrets.iter().filter(|secret| !secret.is_empty());
        Self { keys: real.map(|secret| Key::derive(secret.expose())).collect() }
    }

    fn keys(&self, access: &Access) -> Vec<Key> {
        if !self.keys.is_empty() {
            return self.keys.clone();
        }
        let stored = access.users().flat_map(|(_, user)| user.secrets.values().flatten());
        let stored = stored.flat_map(|secret| match secret {
            UserSecret::Password(password) => password.hash,
            UserSecret::Token(digest) => *digest,
        });
        vec![Key::derive(&stored.collect::<Vec<u8>>())]
    }

    pub(super) fn sign(&self, access: &Access, pass: &Pass) -> String {
        let Key(key) = self.keys(access)[0];
        let SessionId(expires) = pass.expires(access);
        let mut bytes = [&expires.to_be_bytes()[..], &pass.bytes()].concat();
        let hash = blake3::keyed_hash(&key, &bytes);
        bytes.extend_from_slice(hash.as_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn read(&self, access: &Access, text: &[u8]) -> Option<(Pass, SessionId)> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (signed, hash) = bytes.split_at_checked(bytes.len().checked_sub(HASH)?)?;
        let is_ours = |Key(key): &Key| same(hash, blake3::keyed_hash(key, signed).as_bytes());
        if !self.keys(access).iter().any(is_ours) {
            return None;
        }
        let (expires, what) = signed.split_at_checked(8)?;
        let expires = SessionId(u64::from_be_bytes(expires.try_into().ok()?));
        Some((Pass::of_bytes(what)?, expires)).filter(|_| !has_expired(expires))
    }
}
