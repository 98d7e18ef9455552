//! Signed tokens for console sessions, and for the requests that one node's console makes to another node.
//!
//! ```text
//! text = base64url(expires (8 bytes, seconds), claims, keyed hash (32 bytes))
//! ```
//!
//! The signing key is derived from the cluster secret, so every node accepts tokens signed by any other.
//! Without a secret, the key is derived from the stored password and token hashes, which only nodes know, so
//! sessions end when a password changes. This doesn't weaken security: a cluster without a secret runs on
//! loopback, where any local process can already connect as a node.
//!
//! A session is identified by its user and `expires`, which is also how sign-outs are recorded
//! ([`stator_core::access::SignOuts`]).

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use stator_core::access::{
    Access, Permission, Secret as UserSecret, SecretId, SessionId, UserName,
};
use stator_core::object::ObjectKey;
use stator_wire::secret::Secret;

use super::caller::{Caller, Resource};
use super::constant_time_eq;
use crate::clock;

/// The lifetime of a console session.
pub(crate) const SESSION_TTL: Duration = Duration::from_hours(12);
/// The lifetime of a node-to-node token, with slack for clock skew.
const NODE_TOKEN_TTL: Duration = Duration::from_mins(2);
const HASH_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claims {
    Operator,
    /// A user who signed in with this password or token.
    User(UserName, SecretId),
    /// Another node, limited to this scope.
    Node(PeerScope),
}

/// A console session.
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

    /// Whether the session has expired or its user has signed out.
    pub(super) fn has_ended(&self, access: &Access) -> bool {
        has_expired(self.id)
            || access.sign_outs(&self.user()).is_some_and(|sign_outs| sign_outs.has_ended(self.id))
    }
}

fn has_expired(SessionId(expires): SessionId) -> bool {
    clock::now().as_millis() / 1000 >= expires
}

/// The data that one node may read from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerScope {
    Status,
    /// The node's replica of the object with this key hash.
    Replica([u8; 16]),
    /// The node's bucket sizes. This does not permit listing keys.
    BucketSizes,
}

impl PeerScope {
    pub(crate) fn for_replica(key: &ObjectKey) -> Self {
        let hash =
            blake3::hash(&[key.bucket().as_bytes(), &b"\0"[..], key.key().as_bytes()].concat());
        let mut prefix = [0; 16];
        prefix.copy_from_slice(&hash.as_bytes()[..16]);
        Self::Replica(prefix)
    }

    pub(super) fn allows(self, permission: Permission, resource: Resource<'_>) -> bool {
        match (self, permission, resource) {
            (Self::Status, Permission::Monitor, Resource::Cluster)
            | (Self::BucketSizes, Permission::List, Resource::AllKeys(_)) => true,
            (Self::Replica(_), Permission::Read, Resource::Key(key)) => {
                self == Self::for_replica(key)
            }
            _ => false,
        }
    }
}

impl Claims {
    /// The expiry time for a token that is signed now.
    fn expires(&self, access: &Access) -> SessionId {
        let (ttl, sign_outs) = match self {
            Self::Operator => (SESSION_TTL, Some(&access.operator_sign_outs)),
            Self::User(name, _) => (SESSION_TTL, access.sign_outs(name)),
            Self::Node(_) => (NODE_TOKEN_TTL, None),
        };
        let expires = SessionId(clock::now().after(ttl).as_millis() / 1000);
        // Avoid the id of a session that started in the same second and has already ended.
        sign_outs.map_or(expires, |sign_outs| sign_outs.first_unused(expires))
    }

    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Operator => vec![0],
            Self::User(name, SecretId(id)) => {
                [&[1][..], &id.to_be_bytes(), name.as_str().as_bytes()].concat()
            }
            Self::Node(PeerScope::Status) => vec![2],
            Self::Node(PeerScope::Replica(hash)) => [&[3][..], hash].concat(),
            Self::Node(PeerScope::BucketSizes) => vec![4],
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        Some(match kind {
            0 => Self::Operator,
            1 => {
                let (id, name) = rest.split_at_checked(8)?;
                let id = SecretId(u64::from_be_bytes(id.try_into().ok()?));
                Self::User(std::str::from_utf8(name).ok()?.parse().ok()?, id)
            }
            2 => Self::Node(PeerScope::Status),
            3 => Self::Node(PeerScope::Replica(rest.try_into().ok()?)),
            4 => Self::Node(PeerScope::BucketSizes),
            _ => return None,
        })
    }
}

#[derive(Debug)]
pub(super) struct Signer {
    /// The keys derived from the accepted secrets, starting with the current one.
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
        let non_empty_secrets = secrets.iter().filter(|secret| !secret.is_empty());
        Self { keys: non_empty_secrets.map(|secret| Key::derive(secret.expose())).collect() }
    }

    fn keys(&self, access: &Access) -> Vec<Key> {
        if !self.keys.is_empty() {
            return self.keys.clone();
        }
        let secrets = access.users().flat_map(|(_, user)| user.secrets.values().flatten());
        let key_material = secrets.flat_map(|secret| match secret {
            UserSecret::Password(password) => password.hash,
            UserSecret::Token(digest) => *digest,
        });
        vec![Key::derive(&key_material.collect::<Vec<u8>>())]
    }

    pub(super) fn sign(&self, access: &Access, claims: &Claims) -> String {
        let Key(key) = self.keys(access)[0];
        let SessionId(expires) = claims.expires(access);
        let mut bytes = [&expires.to_be_bytes()[..], &claims.encode()].concat();
        let hash = blake3::keyed_hash(&key, &bytes);
        bytes.extend_from_slice(hash.as_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn verify(&self, access: &Access, text: &[u8]) -> Option<(Claims, SessionId)> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (payload, hash) = bytes.split_at_checked(bytes.len().checked_sub(HASH_BYTES)?)?;
        let is_valid =
            |Key(key): &Key| constant_time_eq(hash, blake3::keyed_hash(key, payload).as_bytes());
        if !self.keys(access).iter().any(is_valid) {
            return None;
        }
        let (expires, claims) = payload.split_at_checked(8)?;
        let expires = SessionId(u64::from_be_bytes(expires.try_into().ok()?));
        Some((Claims::decode(claims)?, expires)).filter(|_| !has_expired(expires))
    }
}
