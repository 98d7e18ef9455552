//! Operator changes to users.
//!
//! A change becomes a set of facts that is merged into the current state. The facts contain only the changed
//! fields, so they never undo a concurrent change on another node.

use std::collections::BTreeMap;

use super::{
    Access, Grant, LimitChange, Limits, Scope, Secret, SecretId, SessionId, SignOuts,
    StampedLimits, User, UserEntry, UserName,
};
use crate::bucket::Moment;
use crate::identity::NodeId;
use crate::time::Stamp;

/// An operator's request to create or change a user.
#[derive(Clone, Debug, PartialEq)]
pub struct UserChange {
    pub name: UserName,
    /// If true, the user must not exist yet. If false, it must already exist.
    pub is_new: bool,
    /// A password or a token to add.
    pub secret: Option<(SecretId, Secret)>,
    pub revoked_secrets: Revocation,
    pub added_grants: Vec<Grant>,
    /// Permissions to revoke on all keys in these scopes.
    pub revoked_grants: Vec<Grant>,
    pub limits: Vec<LimitChange>,
}

/// Which of the existing passwords and tokens to revoke.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Revocation {
    #[default]
    None,
    Ids(Vec<SecretId>),
    Passwords,
    All,
}

/// Why a user can't be changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "there is a user {0} already: change it with `stator user set`, or choose another name"
    )]
    Exists(UserName),
    #[error(
        "there is no user {0}: `stator user list` shows all, and `stator user add` creates one"
    )]
    Unknown(UserName),
    #[error("{name} has no permission {grant}, so nothing was changed")]
    NotGranted { name: UserName, grant: Grant },
    #[error(
        "{name} has the permission {wider}, which includes {grant}, so nothing was changed: revoke {wider}, then grant the parts to keep"
    )]
    WiderGrant { name: UserName, grant: Grant, wider: Box<Grant> },
    #[error(
        "{name} has no password or token {id}, so nothing was changed: `stator user list` shows them"
    )]
    NoSecret { name: UserName, id: SecretId },
}

impl Access {
    /// Returns the facts that apply `change`. `at` must be later than every known moment.
    pub fn change_facts(&self, change: &UserChange, at: Moment) -> Result<Self, ChangeError> {
        let name = &change.name;
        let existing = self.user(name);
        let mut user = match existing {
            Some(_) if change.is_new => return Err(ChangeError::Exists(name.clone())),
            // Send only the changed fields.
            Some(user) => User { limits: user.limits, ..User::new(user.created_at) },
            None if change.is_new => User::new(at),
            None if self.has_user(name) => self.default_native(),
            None => return Err(ChangeError::Unknown(name.clone())),
        };
        let current = existing.cloned().unwrap_or_else(|| user.clone());
        for id in change.revoked_secrets.secret_ids(&current) {
            if !current.secrets.get(&id).is_some_and(Option::is_some) {
                return Err(ChangeError::NoSecret { name: name.clone(), id });
            }
            user.secrets.insert(id, None);
        }
        user.secrets.extend(change.secret.clone().map(|(id, secret)| (id, Some(secret))));
        for grant in &change.revoked_grants {
            for existing_grant in grants_to_revoke(name, &current, grant)? {
                user.grants.insert(existing_grant, (false, at));
            }
        }
        user.grants.extend(change.added_grants.iter().map(|grant| (grant.clone(), (true, at))));
        user.limits.apply(&change.limits, at);
        let entry = UserEntry { removed_at: None, user: Some(user) };
        Ok(Self { names: [(name.clone(), entry)].into(), ..Self::default() })
    }

    /// The `native` user with its default permissions. It is deterministic, so concurrent changes on two
    /// nodes start from the same user.
    fn default_native(&self) -> User {
        let created_at =
            (self.reset_at.map_or(Stamp::default(), |(stamp, _)| stamp).next(), NodeId::new(0));
        let default_grants = Self::DEFAULT_NATIVE_PERMISSIONS
            .map(|permission| Grant { permission, scope: Scope::Everything });
        User {
            grants: default_grants.map(|grant| (grant, (true, created_at))).into(),
            ..User::new(created_at)
        }
    }

    /// Returns the facts that end a session of a user or the operator, or `None` if it has already ended.
    pub fn sign_out_facts(&self, name: &UserName, session: SessionId) -> Option<Self> {
        if self.sign_outs(name)?.has_ended(session) {
            return None;
        }
        let sign_outs = SignOuts::from_iter([session]);
        if name.is_operator() {
            return Some(Self { operator_sign_outs: sign_outs, ..Self::default() });
        }
        let existing = self.user(name)?;
        let user = User { limits: existing.limits, sign_outs, ..User::new(existing.created_at) };
        let entry = UserEntry { removed_at: None, user: Some(user) };
        Some(Self { names: [(name.clone(), entry)].into(), ..Self::default() })
    }

    /// Returns the facts that remove a user.
    pub fn removal_facts(&self, name: &UserName, at: Moment) -> Result<Self, ChangeError> {
        if !self.has_user(name) {
            return Err(ChangeError::Unknown(name.clone()));
        }
        let entry = UserEntry { removed_at: Some(at), user: None };
        Ok(Self { names: [(name.clone(), entry)].into(), ..Self::default() })
    }
}

impl User {
    /// Creates a user with no secrets, permissions or limits.
    pub fn new(created_at: Moment) -> Self {
        Self {
            created_at,
            secrets: BTreeMap::new(),
            grants: BTreeMap::new(),
            limits: StampedLimits::new(Limits::default(), created_at),
            sign_outs: SignOuts::default(),
        }
    }
}

impl Revocation {
    fn secret_ids(&self, user: &User) -> Vec<SecretId> {
        let ids_where = |predicate: fn(&Secret) -> bool| {
            let secrets = user.secrets.iter();
            let matching = secrets.filter(|(_, secret)| secret.as_ref().is_some_and(predicate));
            matching.map(|(id, _)| *id).collect()
        };
        match self {
            Self::None => Vec::new(),
            Self::Ids(ids) => ids.clone(),
            Self::Passwords => ids_where(|secret| matches!(secret, Secret::Password(_))),
            Self::All => ids_where(|_| true),
        }
    }
}

/// The grants that the user loses if `grant` is revoked.
fn grants_to_revoke(
    name: &UserName,
    user: &User,
    grant: &Grant,
) -> Result<Vec<Grant>, ChangeError> {
    let candidates = || {
        user.active_grants().filter(|existing_grant| existing_grant.permission == grant.permission)
    };
    if let Some(wider) = candidates().find(|existing_grant| {
        existing_grant.scope != grant.scope && existing_grant.scope.includes(&grant.scope)
    }) {
        let (grant, wider) = (grant.clone(), Box::new(wider.clone()));
        return Err(ChangeError::WiderGrant { name: name.clone(), grant, wider });
    }
    let covered: Vec<Grant> = candidates()
        .filter(|existing_grant| grant.scope.includes(&existing_grant.scope))
        .cloned()
        .collect();
    if covered.is_empty() {
        return Err(ChangeError::NotGranted { name: name.clone(), grant: grant.clone() });
    }
    Ok(covered)
}
