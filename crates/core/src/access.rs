//! Users: how they prove who they are, what they may do, and how nodes merge what they know of them.
//!
//! Nodes learn of users by gossip. The invariant: what was taken from a user stays taken, even if another node changes
//! the user at the same time without knowing of it. So a removal ends everything that was created before it, a revoked
//! password or token never returns, and for each right on some keys the latest decision counts, whatever else has
//! changed since.
//!
//! As long as there are no users, everybody may do everything. With the first one, access is *enforced*, and it stays
//! so when users are removed, until an operator lets everybody in again.

mod change;
mod denied;
mod grant;
mod sign_outs;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub use change::{ChangeError, Revoked, UserChange};
pub use denied::Denied;
pub use grant::{Grant, InvalidGrant, Right, Scope};
pub use sign_outs::{SessionId, SignOuts};

use crate::bucket::Moment;
use crate::identity::NodeId;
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
    /// Clients that have the client key. This user exists until somebody removes it.
    pub fn native() -> Self {
        Self("native".into())
    }

    /// Clients that have not signed in.
    pub fn anonymous() -> Self {
        Self("anonymous".into())
    }

    /// Clients that have the admin token.
    pub fn operator() -> Self {
        Self("operator".into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn is_native(&self) -> bool {
        &*self.0 == "native"
    }

    /// Whether clients become this user in other ways than by a password or a token.
    pub fn is_reserved(&self) -> bool {
        self.is_native() || self.is_operator() || &*self.0 == "anonymous"
    }

    /// Whether this is the name of those who have the cluster's secret. No user has it.
    pub fn is_operator(&self) -> bool {
        &*self.0 == "operator"
    }
}

impl FromStr for UserName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@".contains(&byte);
        let fits = (1..=64).contains(&text.len()) && text.bytes().all(plain);
        if fits && !text.starts_with('-') { Ok(Self(text.into())) } else { Err(InvalidName) }
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Names a password or a token, so that it can be revoked: the second of its creation, and a random number. So the
/// oldest come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretId(pub u64);

impl SecretId {
    pub fn new(at: WallTime, random: u32) -> Self {
        Self((at.as_millis() / 1000) << 32 | u64::from(random))
    }

    pub const fn created(self) -> WallTime {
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

/// What is stored of a password or a token. Neither can be derived from it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secret {
    Password(PasswordHash),
    /// The digest of a token, which is too random to be guessed.
    Token([u8; 32]),
}

/// The Argon2id hash of a password, with what is needed to repeat it.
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

/// What one user, or all users of one bucket together, may use. None: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Requests a second at each node.
    pub requests: Option<u32>,
    /// The size of a value.
    pub object_bytes: Option<u64>,
    /// What the objects of a bucket may take together, each counted once.
    pub stored_bytes: Option<u64>,
}

/// A user, from its creation to its removal.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// When and by which node the user was created.
    pub made: Moment,
    /// Passwords and tokens, any of which is enough. None: revoked.
    pub secrets: BTreeMap<SecretId, Option<Secret>>,
    /// Whether the user has each right, and since when.
    pub grants: BTreeMap<Grant, (bool, Moment)>,
    pub limits: (Limits, Moment),
    pub sign_outs: SignOuts,
}

impl User {
    /// Each right that the user has.
    pub fn granted(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|(_, (is_granted, _))| *is_granted).map(|(grant, _)| grant)
    }

    fn merge(&mut self, other: &Self) {
        for (id, theirs) in &other.secrets {
            match self.secrets.get_mut(id) {
                Some(mine) if mine.is_some() => mine.clone_from(theirs),
                Some(_) => {}
                None => drop(self.secrets.insert(*id, theirs.clone())),
            }
        }
        for (grant, theirs) in &other.grants {
            let mine = self.grants.entry(grant.clone()).or_insert(*theirs);
            if theirs.1 > mine.1 {
                *mine = *theirs;
            }
        }
        if other.limits.1 > self.limits.1 {
            self.limits = other.limits;
        }
        self.sign_outs.merge(&other.sign_outs);
    }
}

/// What is known of the users that had one name, one after another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Known {
    /// The latest removal. It ends every user that was created before it.
    pub removed: Option<Moment>,
    pub user: Option<User>,
}

impl Known {
    fn merge(&mut self, other: &Self) {
        self.removed = self.removed.max(other.removed);
        match (&mut self.user, &other.user) {
            (Some(mine), Some(theirs)) if mine.made == theirs.made => mine.merge(theirs),
            (mine, theirs)
                if theirs.as_ref().map(|user| user.made) > mine.as_ref().map(|user| user.made) =>
            {
                mine.clone_from(theirs);
            }
            _ => {}
        }
    }

    /// Drops what no longer counts. `reset` is when everybody was let in again.
    fn settle(&mut self, reset: Option<Moment>) {
        let ended = self.removed.max(reset);
        self.user = self.user.take().filter(|user| Some(user.made) > ended);
        self.removed = self.removed.filter(|removed| Some(*removed) > reset);
    }

    const fn is_nothing(&self) -> bool {
        self.removed.is_none() && self.user.is_none()
    }
}

/// All users, and the limits of buckets. Spread by gossip and merged with [`Self::merge`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub names: BTreeMap<UserName, Known>,
    pub limits: BTreeMap<BucketName, (Limits, Moment)>,
    /// When everybody was let in again. Users from before don't count.
    pub reset: Option<Moment>,
    pub operator_sign_outs: SignOuts,
}

impl Access {
    /// The rights of `native` on all keys, until somebody changes them: what the client key allows without users.
    pub const USUAL_RIGHTS_OF_NATIVE: [Right; 5] =
        [Right::Read, Right::Write, Right::Delete, Right::List, Right::Monitor];

    /// Merges what another node knows. Commutative, associative and idempotent. Returns whether anything was new.
    pub fn merge(&mut self, other: &Self) -> bool {
        if *other == Self::default() {
            return false;
        }
        let before = self.clone();
        self.reset = self.reset.max(other.reset);
        self.operator_sign_outs.merge(&other.operator_sign_outs);
        for (name, known) in &other.names {
            self.names.entry(name.clone()).or_default().merge(known);
        }
        let reset = self.reset;
        self.names.retain(|_, known| {
            known.settle(reset);
            !known.is_nothing()
        });
        for (bucket, theirs) in &other.limits {
            let mine = self.limits.entry(bucket.clone()).or_insert(*theirs);
            if theirs.1 > mine.1 {
                *mine = *theirs;
            }
        }
        *self != before
    }

    /// Whether rights count. Otherwise everybody may do everything.
    pub fn is_enforced(&self) -> bool {
        !self.names.is_empty()
    }

    /// Whether rights or limits apply to any request.
    pub fn is_restricted(&self) -> bool {
        self.is_enforced() || !self.limits.is_empty()
    }

    /// A user, as far as it was created or changed.
    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.names.get(name)?.user.as_ref()
    }

    /// All users that exist, `native` included.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.names.iter().filter_map(|(name, known)| Some((name, known.user.as_ref()?)))
    }

    /// The sessions that a user or the operator has ended; none if there is no such user.
    pub fn sign_outs(&self, name: &UserName) -> Option<&SignOuts> {
        if name.is_operator() {
            return Some(&self.operator_sign_outs);
        }
        self.user(name).map(|user| &user.sign_outs)
    }

    /// Whether nobody has changed or removed `native`.
    pub fn has_usual_native(&self) -> bool {
        !self.names.contains_key(&UserName::native())
    }

    /// Whether a user exists.
    pub fn knows(&self, name: &UserName) -> bool {
        self.user(name).is_some() || name.is_native() && self.has_usual_native()
    }

    /// Whether one of a user's rights fulfils a condition.
    fn has(&self, name: &UserName, right: Right, on: impl Fn(&Scope) -> bool) -> bool {
        if name.is_native() && self.has_usual_native() {
            return Self::USUAL_RIGHTS_OF_NATIVE.contains(&right);
        }
        let suffices = |grant: &Grant| grant.right.includes(right) && on(&grant.scope);
        self.user(name).is_some_and(|user| user.granted().any(suffices))
    }

    /// Whether a user has a right on an object.
    pub fn allows(&self, name: &UserName, right: Right, key: &ObjectKey) -> bool {
        self.has(name, right, |scope| scope.covers(key))
    }

    /// Whether a user has a right on some keys of a bucket, whichever they are.
    pub fn allows_some(&self, name: &UserName, right: Right, bucket: &BucketName) -> bool {
        self.has(name, right, |scope| scope.touches(bucket))
    }

    /// Whether a user has a right on all keys of a bucket.
    pub fn allows_all(&self, name: &UserName, right: Right, bucket: &BucketName) -> bool {
        self.has(name, right, |scope| scope.includes(&Scope::bucket(bucket.clone())))
    }

    /// Whether a user has a right that is about no bucket.
    pub fn allows_of_cluster(&self, name: &UserName, right: Right) -> bool {
        self.has(name, right, |_| true)
    }

    /// The user with a token of this digest.
    pub fn of_token(&self, digest: &[u8; 32]) -> Option<(&UserName, SecretId)> {
        self.users().find_map(|(name, user)| {
            let is_it = |secret: &Option<Secret>| {
                matches!(secret, Some(Secret::Token(token)) if token == digest)
            };
            let (id, _) = user.secrets.iter().find(|(_, secret)| is_it(secret))?;
            Some((name, *id))
        })
    }

    /// The buckets whose size is limited.
    pub fn limited_in_size(&self) -> impl Iterator<Item = &BucketName> {
        let limited = self.limits.iter().filter(|(_, (limits, _))| limits.stored_bytes.is_some());
        limited.map(|(bucket, _)| bucket)
    }

    /// All stamps that were seen. A new stamp must be above them.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.moments().into_iter().map(|(stamp, _)| stamp)
    }

    fn moments(&self) -> BTreeSet<Moment> {
        let mut moments: BTreeSet<Moment> = self.reset.into_iter().collect();
        moments.extend(self.limits.values().map(|(_, at)| *at));
        for known in self.names.values() {
            moments.extend(known.removed);
            let Some(user) = &known.user else { continue };
            moments.extend([user.made, user.limits.1]);
            moments.extend(user.grants.values().map(|(_, at)| *at));
        }
        moments
    }

    /// A hash of all of it; 0 if there is nothing, which is also what nodes of versions without users send.
    pub fn digest(&self) -> u64 {
        if *self == Self::default() {
            return 0;
        }
        let mut hash = blake3::Hasher::new();
        let mut text = |part: &[u8]| {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        let moment = |(stamp, node): Moment| {
            [stamp.to_bits().to_be_bytes(), node.get().to_be_bytes()].concat()
        };
        let earliest = (Stamp::default(), NodeId::new(0));
        text(&moment(self.reset.unwrap_or(earliest)));
        self.operator_sign_outs.sessions().for_each(|session| text(&session.0.to_be_bytes()));
        for (bucket, (_, at)) in &self.limits {
            text(bucket.as_bytes());
            text(&moment(*at));
        }
        for (name, known) in &self.names {
            text(name.as_str().as_bytes());
            text(&moment(known.removed.unwrap_or(earliest)));
            let Some(user) = &known.user else { continue };
            text(&moment(user.made));
            text(&moment(user.limits.1));
            user.sign_outs.sessions().for_each(|session| text(&session.0.to_be_bytes()));
            for (id, secret) in &user.secrets {
                text(&[&id.0.to_be_bytes()[..], &[u8::from(secret.is_some())]].concat());
            }
            for (grant, (_, at)) in &user.grants {
                match grant.right {
                    // Older versions know it by this name, and must compute the same digest.
                    Right::Backup => text(Right::Monitor.name().as_bytes()),
                    _ => text(grant.to_string().as_bytes()),
                }
                text(&moment(*at));
            }
        }
        let mut bits = [0; 8];
        hash.finalize_xof().fill(&mut bits);
        u64::from_be_bytes(bits).max(1)
    }
}

#[cfg(test)]
mod tests;
