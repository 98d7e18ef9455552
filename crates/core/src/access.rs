//! Users, their credentials and permissions, and how nodes merge them.
//!
//! Users are replicated by gossip. Invariant: a revocation is never undone by a concurrent change on another
//! node. So a removal overrides everything created before it, a revoked password or token stays revoked, and
//! for each permission and scope the latest grant or revocation wins, regardless of other changes.
//!
//! Without users, only a listener on loopback allows all requests. Once the first user is created, access is *enforced*. It stays
//! enforced even if all users are removed, until an operator resets access control.

mod change;
mod denied;
mod grant;
mod limits;
mod sign_outs;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub use change::{ChangeError, Revocation, UserChange};
pub use denied::Denied;
pub use grant::{Grant, InvalidGrant, Permission, Scope};
pub use limits::{LimitChange, Limits, StampedLimits};
pub use sign_outs::{SessionId, SignOuts};

use crate::bucket::{Moment, NEVER};
use crate::object::{BucketName, ObjectKey};
use crate::time::{Stamp, WallTime};

/// The name of a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName(Arc<str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a user's name has 1 to 64 letters, digits, dots, dashes, underscores and at signs, and begins with no dash"
)]
pub struct InvalidName;

impl UserName {
    /// The user for clients that have the client key. It exists until it is explicitly removed.
    pub fn native() -> Self {
        Self("native".into())
    }

    /// The user for clients that have not signed in.
    pub fn anonymous() -> Self {
        Self("anonymous".into())
    }

    /// The user for clients that have the admin token.
    pub fn operator() -> Self {
        Self("operator".into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn is_native(&self) -> bool {
        &*self.0 == "native"
    }

    /// Whether this is a built-in user, which does not sign in with a password or token.
    pub fn is_reserved(&self) -> bool {
        self.is_native() || self.is_operator() || &*self.0 == "anonymous"
    }

    /// Whether this is the name reserved for holders of the cluster secret. No user can have it.
    pub fn is_operator(&self) -> bool {
        &*self.0 == "operator"
    }
}

impl FromStr for UserName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@".contains(&byte);
        let is_valid = (1..=64).contains(&text.len()) && text.bytes().all(is_allowed);
        if is_valid && !text.starts_with('-') { Ok(Self(text.into())) } else { Err(InvalidName) }
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a password or token so that it can be revoked. Consists of the creation time in seconds and a
/// random number, so ids sort oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretId(pub u64);

impl SecretId {
    pub fn new(at: WallTime, random: u32) -> Self {
        Self((at.as_millis() / 1000) << 32 | u64::from(random))
    }

    pub const fn created_at(self) -> WallTime {
        WallTime::from_millis((self.0 >> 32) * 1000)
    }
}

impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for SecretId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// The stored hash of a password or token. The original can't be derived from it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secret {
    Password(PasswordHash),
    /// The digest of a token. A plain digest is enough, because tokens are too random to guess.
    Token([u8; 32]),
}

/// The Argon2id hash of a password, with its salt and parameters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PasswordHash {
    pub salt: [u8; 16],
    pub memory_kib: u32,
    pub passes: u32,
    pub hash: [u8; 32],
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password(_) => "Password(…)",
            Self::Token(_) => "Token(…)",
        })
    }
}

/// A user, from its creation to its removal.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// When and by which node the user was created.
    pub created_at: Moment,
    /// Passwords and tokens, any of which authenticates the user. `None` means revoked.
    pub secrets: BTreeMap<SecretId, Option<Secret>>,
    /// Whether each permission is granted or revoked, and since when.
    pub grants: BTreeMap<Grant, (bool, Moment)>,
    pub limits: StampedLimits,
    pub sign_outs: SignOuts,
}

impl User {
    /// The user's current grants.
    pub fn active_grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|(_, (is_granted, _))| *is_granted).map(|(grant, _)| grant)
    }

    fn merge(&mut self, other: &Self) {
        for (id, theirs) in &other.secrets {
            match self.secrets.get_mut(id) {
                Some(ours) if ours.is_some() => ours.clone_from(theirs),
                Some(_) => {}
                None => drop(self.secrets.insert(*id, theirs.clone())),
            }
        }
        for (grant, theirs) in &other.grants {
            let ours = self.grants.entry(grant.clone()).or_insert(*theirs);
            if theirs.1 > ours.1 {
                *ours = *theirs;
            }
        }
        self.limits.merge(&other.limits);
        self.sign_outs.merge(&other.sign_outs);
    }
}

/// The record for one user name, which may be removed and recreated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UserEntry {
    /// The latest removal. It overrides any user created before it.
    pub removed_at: Option<Moment>,
    pub user: Option<User>,
}

impl UserEntry {
    fn merge(&mut self, other: &Self) {
        self.removed_at = self.removed_at.max(other.removed_at);
        match (&mut self.user, &other.user) {
            (Some(ours), Some(theirs)) if ours.created_at == theirs.created_at => {
                ours.merge(theirs);
            }
            (ours, theirs)
                if theirs.as_ref().map(|user| user.created_at)
                    > ours.as_ref().map(|user| user.created_at) =>
            {
                ours.clone_from(theirs);
            }
            _ => {}
        }
    }

    /// Drops a superseded user or removal. `reset` is when access control was last reset.
    fn prune(&mut self, reset: Option<Moment>) {
        let cutoff = self.removed_at.max(reset);
        self.user = self.user.take().filter(|user| Some(user.created_at) > cutoff);
        self.removed_at = self.removed_at.filter(|removed| Some(*removed) > reset);
    }

    const fn is_empty(&self) -> bool {
        self.removed_at.is_none() && self.user.is_none()
    }
}

/// All users, and the limits of buckets. Spread by gossip and merged with [`Self::merge`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub names: BTreeMap<UserName, UserEntry>,
    pub limits: BTreeMap<BucketName, StampedLimits>,
    /// When access control was last reset. Users created earlier are ignored.
    pub reset_at: Option<Moment>,
    pub operator_sign_outs: SignOuts,
}

impl Access {
    /// The default permissions of `native` on all keys. They match what the client key allows when there are
    /// no users.
    pub const DEFAULT_NATIVE_PERMISSIONS: [Permission; 5] = [
        Permission::Read,
        Permission::Write,
        Permission::Delete,
        Permission::List,
        Permission::Monitor,
    ];

    /// Merges another node's state. Commutative, associative and idempotent. Returns whether anything
    /// changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        if *other == Self::default() {
            return false;
        }
        let before = self.clone();
        self.reset_at = self.reset_at.max(other.reset_at);
        self.operator_sign_outs.merge(&other.operator_sign_outs);
        for (name, entry) in &other.names {
            self.names.entry(name.clone()).or_default().merge(entry);
        }
        let reset = self.reset_at;
        self.names.retain(|_, entry| {
            entry.prune(reset);
            !entry.is_empty()
        });
        for (bucket, theirs) in &other.limits {
            self.limits.entry(bucket.clone()).or_insert(*theirs).merge(theirs);
        }
        *self != before
    }

    /// Whether the cluster has users, so that permissions are checked on every listener.
    pub fn is_enforced(&self) -> bool {
        !self.names.is_empty()
    }

    /// Whether permissions or limits apply to any request.
    pub fn is_restricted(&self) -> bool {
        self.is_enforced() || !self.limits.is_empty()
    }

    /// Returns a user that was explicitly created or changed.
    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.names.get(name)?.user.as_ref()
    }

    /// All users that exist, `native` included.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.names.iter().filter_map(|(name, entry)| Some((name, entry.user.as_ref()?)))
    }

    /// The signed-out sessions of a user or the operator, or `None` if there is no such user.
    pub fn sign_outs(&self, name: &UserName) -> Option<&SignOuts> {
        if name.is_operator() {
            return Some(&self.operator_sign_outs);
        }
        self.user(name).map(|user| &user.sign_outs)
    }

    /// Whether `native` has been neither changed nor removed.
    pub fn has_default_native(&self) -> bool {
        !self.names.contains_key(&UserName::native())
    }

    /// Whether a user exists.
    pub fn has_user(&self, name: &UserName) -> bool {
        self.user(name).is_some() || name.is_native() && self.has_default_native()
    }

    /// Whether the user has `permission` on a scope that satisfies `matches_scope`.
    fn has_permission(
        &self,
        name: &UserName,
        permission: Permission,
        matches_scope: impl Fn(&Scope) -> bool,
    ) -> bool {
        if name.is_native() && self.has_default_native() {
            return Self::DEFAULT_NATIVE_PERMISSIONS.contains(&permission);
        }
        let suffices =
            |grant: &Grant| grant.permission.includes(permission) && matches_scope(&grant.scope);
        self.user(name).is_some_and(|user| user.active_grants().any(suffices))
    }

    /// Whether the user has `permission` on `key`.
    pub fn allows(&self, name: &UserName, permission: Permission, key: &ObjectKey) -> bool {
        self.has_permission(name, permission, |scope| scope.covers(key))
    }

    /// Whether the user has `permission` on at least one key of `bucket`.
    pub fn allows_any(&self, name: &UserName, permission: Permission, bucket: &BucketName) -> bool {
        self.has_permission(name, permission, |scope| scope.touches(bucket))
    }

    /// Whether the user has `permission` on all keys of `bucket`.
    pub fn allows_all(&self, name: &UserName, permission: Permission, bucket: &BucketName) -> bool {
        self.has_permission(name, permission, |scope| {
            scope.includes(&Scope::bucket(bucket.clone()))
        })
    }

    /// Whether the user has a cluster-wide permission.
    pub fn allows_on_cluster(&self, name: &UserName, permission: Permission) -> bool {
        self.has_permission(name, permission, |_| true)
    }

    /// Finds the user that owns the token with this digest.
    pub fn find_by_token(&self, digest: &[u8; 32]) -> Option<(&UserName, SecretId)> {
        self.users().find_map(|(name, user)| {
            let is_match = |secret: &Option<Secret>| {
                matches!(secret, Some(Secret::Token(token)) if token == digest)
            };
            let (id, _) = user.secrets.iter().find(|(_, secret)| is_match(secret))?;
            Some((name, *id))
        })
    }

    /// The limits that all users of a bucket share.
    pub fn bucket_limits(&self, bucket: &BucketName) -> Option<Limits> {
        self.limits.get(bucket).map(|limits| limits.values)
    }

    /// Gives the limits of each user and bucket a single stamp. See [`StampedLimits::grouped`].
    pub fn group_limits(&mut self) {
        let users = self.names.values_mut().filter_map(|entry| entry.user.as_mut());
        for limits in users.map(|user| &mut user.limits).chain(self.limits.values_mut()) {
            *limits = limits.grouped();
        }
    }

    /// The buckets whose size is limited.
    pub fn size_limited_buckets(&self) -> impl Iterator<Item = &BucketName> {
        let limited = self.limits.iter().filter(|(_, limits)| limits.values.stored_bytes.is_some());
        limited.map(|(bucket, _)| bucket)
    }

    /// All stamps in this state. A new stamp must exceed them.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.moments().into_iter().map(|(stamp, _)| stamp)
    }

    fn moments(&self) -> BTreeSet<Moment> {
        let mut moments: BTreeSet<Moment> = self.reset_at.into_iter().collect();
        moments.extend(self.limits.values().map(StampedLimits::latest_change));
        for entry in self.names.values() {
            moments.extend(entry.removed_at);
            let Some(user) = &entry.user else { continue };
            moments.extend([user.created_at, user.limits.latest_change()]);
            moments.extend(user.grants.values().map(|(_, at)| *at));
        }
        moments
    }

    /// A hash of the whole state. It is 0 for the empty state, which matches what versions without user
    /// support send.
    pub fn digest(&self) -> u64 {
        if *self == Self::default() {
            return 0;
        }
        let mut hasher = blake3::Hasher::new();
        let mut update = |part: &[u8]| {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part);
        };
        let encode_moment = |(stamp, node): Moment| {
            [stamp.to_bits().to_be_bytes(), node.get().to_be_bytes()].concat()
        };
        update(&encode_moment(self.reset_at.unwrap_or(NEVER)));
        self.operator_sign_outs.sessions().for_each(|session| update(&session.0.to_be_bytes()));
        for (bucket, limits) in &self.limits {
            update(bucket.as_bytes());
            limits.distinct_changes().iter().for_each(|&at| update(&encode_moment(at)));
        }
        for (name, entry) in &self.names {
            update(name.as_str().as_bytes());
            update(&encode_moment(entry.removed_at.unwrap_or(NEVER)));
            let Some(user) = &entry.user else { continue };
            update(&encode_moment(user.created_at));
            user.limits.distinct_changes().iter().for_each(|&at| update(&encode_moment(at)));
            user.sign_outs.sessions().for_each(|session| update(&session.0.to_be_bytes()));
            for (id, secret) in &user.secrets {
                update(&[&id.0.to_be_bytes()[..], &[u8::from(secret.is_some())]].concat());
            }
            for (grant, (_, at)) in &user.grants {
                match grant.permission {
                    // Older versions store `Backup` as `Monitor`, and must compute the same digest.
                    Permission::Backup => update(Permission::Monitor.name().as_bytes()),
                    _ => update(grant.to_string().as_bytes()),
                }
                update(&encode_moment(*at));
            }
        }
        let mut bits = [0; 8];
        hasher.finalize_xof().fill(&mut bits);
        u64::from_be_bytes(bits).max(1)
    }
}

#[cfg(test)]
mod tests;
