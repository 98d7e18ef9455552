//! Who a client is, and whether it has a right.

use std::sync::LazyLock;

use stator_core::access::{Access, Denied, Grant, Permission, Scope, SecretId, UserName};
use stator_core::object::{BucketName, ObjectKey};

use super::pass::{Session, Shown};

static ANONYMOUS: LazyLock<UserName> = LazyLock::new(UserName::anonymous);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Anonymous,
    /// Somebody with the admin token of the cluster's secret, who may do everything.
    Operator,
    /// A user, and the password or token with which it has signed in. Clients with the client key have none.
    User(UserName, Option<SecretId>),
    /// A user or the operator, for as long as a session of the console lasts.
    Session(Box<Session>),
    /// Another node of the cluster, which asks for what its console shows.
    Node(Shown),
}

/// What a request requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// To be a user, with whatever rights.
    User,
    /// A right that is about the cluster.
    Cluster(Permission),
}

/// The keys for which a right is needed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum On<'a> {
    Key(&'a ObjectKey),
    Some(&'a BucketName),
    All(&'a BucketName),
    Cluster,
}

impl On<'_> {
    fn grant(self, right: Permission) -> Grant {
        let scope = match self {
            Self::Key(key) => Scope::bucket(key.bucket().clone()),
            Self::Some(bucket) | Self::All(bucket) => Scope::bucket(bucket.clone()),
            Self::Cluster => Scope::Everything,
        };
        Grant { permission: right, scope }
    }
}

impl Caller {
    /// The name of the user, for people.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Anonymous => "anonymous",
            Self::Operator => "operator",
            Self::User(name, _) => name.as_str(),
            Self::Session(session) => session.caller.name(),
            Self::Node(_) => "node",
        }
    }

    /// The user whose rights and limits count; none for operators and nodes.
    pub(crate) fn user(&self) -> Option<&UserName> {
        match self {
            Self::Anonymous => Some(&ANONYMOUS),
            Self::User(name, _) => Some(name),
            Self::Session(session) => session.caller.user(),
            Self::Operator | Self::Node(_) => None,
        }
    }

    /// Whether the client is still who it has proved to be.
    pub(crate) fn check(&self, access: &Access) -> Result<(), Denied> {
        let (name, id) = match self {
            Self::User(name, id) => (name, id),
            Self::Session(session) if session.is_over(access) => return Err(Denied::NoUser),
            Self::Session(session) => return session.caller.check(access),
            Self::Anonymous | Self::Operator | Self::Node(_) => return Ok(()),
        };
        let counts = match id {
            None => access.has_user(name),
            Some(id) => {
                let secrets = access.user(name).map(|user| &user.secrets);
                secrets.and_then(|secrets| secrets.get(id)).is_some_and(Option::is_some)
            }
        };
        if counts { Ok(()) } else { Err(Denied::SignedOut(name.clone())) }
    }

    /// Whether the client is a user, with whatever rights.
    pub(crate) fn is_somebody(&self, access: &Access) -> Result<(), Denied> {
        self.check(access)?;
        if *self == Self::Anonymous && !access.has_user(&ANONYMOUS) {
            return Err(Denied::NoUser);
        }
        Ok(())
    }

    /// Whether the client has a right, in a cluster that enforces them.
    pub(crate) fn may(&self, access: &Access, right: Permission, on: On<'_>) -> Result<(), Denied> {
        self.check(access)?;
        let name = match self {
            Self::Operator => return Ok(()),
            Self::Session(session) => return session.caller.may(access, right, on),
            Self::Node(shown) if shown.has(right, on) => return Ok(()),
            Self::Node(_) | Self::Anonymous => &*ANONYMOUS,
            Self::User(name, _) => name,
        };
        let has = match on {
            On::Key(key) => access.allows(name, right, key),
            On::Some(bucket) => access.allows_any(name, right, bucket),
            On::All(bucket) => access.allows_all(name, right, bucket),
            On::Cluster => access.allows_on_cluster(name, right),
        };
        if has {
            return Ok(());
        }
        let grant = on.grant(right);
        Err(match self {
            Self::User(name, _) => Denied::NoPermission { name: name.clone(), grant },
            _ => Denied::NotSignedIn(grant),
        })
    }
}
