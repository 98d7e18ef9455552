//! Changes of users, as operators order them.
//!
//! A change becomes facts that merge with everything that is known. It names only what it changes, so that it takes
//! nothing back that another node decides at the same time.

use std::collections::BTreeMap;

use super::{
    Access, Grant, Known, Limits, Scope, Secret, SecretId, SessionId, SignOuts, User, UserName,
};
use crate::bucket::Moment;
use crate::identity::NodeId;
use crate::time::Stamp;

/// An operator's order to create or to change a user.
#[derive(Clone, Debug, PartialEq)]
pub struct UserChange {
    pub name: UserName,
    /// Whether the user must not exist yet. Otherwise it must.
    pub is_new: bool,
    /// A password or a token to add.
    pub secret: Option<(SecretId, Secret)>,
    pub revoked: Revoked,
    pub granted: Vec<Grant>,
    /// Rights to take from the user, on all the keys that these scopes have.
    pub taken: Vec<Grant>,
    pub limits: Option<Limits>,
}

/// Which of the existing passwords and tokens to revoke.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Revoked {
    #[default]
    None,
    These(Vec<SecretId>),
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
    #[error("{name} has no right {grant}, so nothing was changed")]
    NotGranted { name: UserName, grant: Grant },
    #[error(
        "{name} has the right {wider}, of which {grant} is a part, so nothing was changed: take {wider} back, and grant what is left"
    )]
    Part { name: UserName, grant: Grant, wider: Box<Grant> },
    #[error(
        "{name} has no password or token {id}, so nothing was changed: `stator user list` shows them"
    )]
    NoSecret { name: UserName, id: SecretId },
}

impl Access {
    /// The facts that carry out a change at a moment that is later than all that are known.
    pub fn changed(&self, change: &UserChange, at: Moment) -> Result<Self, ChangeError> {
        let name = &change.name;
        let known = self.user(name);
        let mut user = match known {
            Some(_) if change.is_new => return Err(ChangeError::Exists(name.clone())),
            // Only what changes is sent.
            Some(user) => User { limits: user.limits, ..User::new(user.made) },
            None if change.is_new => User::new(at),
            None if self.knows(name) => self.usual_native(),
            None => return Err(ChangeError::Unknown(name.clone())),
        };
        let now = known.cloned().unwrap_or_else(|| user.clone());
        for id in change.revoked.of(&now) {
            if !now.secrets.get(&id).is_some_and(Option::is_some) {
                return Err(ChangeError::NoSecret { name: name.clone(), id });
            }
            user.secrets.insert(id, None);
        }
        user.secrets.extend(change.secret.clone().map(|(id, secret)| (id, Some(secret))));
        for grant in &change.taken {
            for held in taken(name, &now, grant)? {
                user.grants.insert(held, (false, at));
            }
        }
        user.grants.extend(change.granted.iter().map(|grant| (grant.clone(), (true, at))));
        if let Some(limits) = change.limits {
            user.limits = (limits, at);
        }
        let known = Known { removed: None, user: Some(user) };
        Ok(Self { names: [(name.clone(), known)].into(), ..Self::default() })
    }

    /// `native` with the rights that it has without anybody's doing. Two nodes that change it at the same time begin with
    /// the same user.
    fn usual_native(&self) -> User {
        let made = (self.reset.map_or(Stamp::default(), |(stamp, _)| stamp).next(), NodeId::new(0));
        let usual =
            Self::USUAL_RIGHTS_OF_NATIVE.map(|right| Grant { right, scope: Scope::Everything });
        User { grants: usual.map(|grant| (grant, (true, made))).into(), ..User::new(made) }
    }

    /// The facts that end a session of a user or of the operator; none if it has ended already.
    pub fn signed_out(&self, name: &UserName, session: SessionId) -> Option<Self> {
        if self.sign_outs(name)?.has_ended(session) {
            return None;
        }
        let sign_outs = SignOuts::from_iter([session]);
        if name.is_operator() {
            return Some(Self { operator_sign_outs: sign_outs, ..Self::default() });
        }
        let known = self.user(name)?;
        let user = User { limits: known.limits, sign_outs, ..User::new(known.made) };
        let known = Known { removed: None, user: Some(user) };
        Some(Self { names: [(name.clone(), known)].into(), ..Self::default() })
    }

    /// The facts that remove a user.
    pub fn without(&self, name: &UserName, at: Moment) -> Result<Self, ChangeError> {
        if !self.knows(name) {
            return Err(ChangeError::Unknown(name.clone()));
        }
        let known = Known { removed: Some(at), user: None };
        Ok(Self { names: [(name.clone(), known)].into(), ..Self::default() })
    }
}

impl User {
    /// A user without passwords, rights and limits.
    pub fn new(made: Moment) -> Self {
        Self {
            made,
            secrets: BTreeMap::new(),
            grants: BTreeMap::new(),
            limits: (Limits::default(), made),
            sign_outs: SignOuts::default(),
        }
    }
}

impl Revoked {
    fn of(&self, user: &User) -> Vec<SecretId> {
        let those = |is_one: fn(&Secret) -> bool| {
            let secrets = user.secrets.iter();
            let those = secrets.filter(|(_, secret)| secret.as_ref().is_some_and(is_one));
            those.map(|(id, _)| *id).collect()
        };
        match self {
            Self::None => Vec::new(),
            Self::These(ids) => ids.clone(),
            Self::Passwords => those(|secret| matches!(secret, Secret::Password(_))),
            Self::All => those(|_| true),
        }
    }
}

/// The rights that a user loses if `grant` is taken back.
fn taken(name: &UserName, user: &User, grant: &Grant) -> Result<Vec<Grant>, ChangeError> {
    let same = || user.granted().filter(|held| held.right == grant.right);
    if let Some(wider) =
        same().find(|held| held.scope != grant.scope && held.scope.includes(&grant.scope))
    {
        let (grant, wider) = (grant.clone(), Box::new(wider.clone()));
        return Err(ChangeError::Part { name: name.clone(), grant, wider });
    }
    let lost: Vec<Grant> =
        same().filter(|held| grant.scope.includes(&held.scope)).cloned().collect();
    if lost.is_empty() {
        return Err(ChangeError::NotGranted { name: name.clone(), grant: grant.clone() });
    }
    Ok(lost)
}
