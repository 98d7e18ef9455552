//! A client's identity, and permission checks for it.

use std::sync::LazyLock;

use stator_core::access::{Access, Denied, Grant, Permission, Scope, SecretId, UserName};
use stator_core::object::{BucketName, ObjectKey};

use super::claims::{PeerScope, Session};

static ANONYMOUS: LazyLock<UserName> = LazyLock::new(UserName::anonymous);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Anonymous,
    /// A client with the cluster's admin token, which has all permissions.
    Operator,
    /// A user, and the id of the password or token it signed in with. Clients that use the client key have no
    /// id.
    User(UserName, Option<SecretId>),
    /// A user or the operator in a console session.
    Session(Box<Session>),
    /// Another node of the cluster, fetching data for its console.
    Node(PeerScope),
}

/// What a request requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    None,
    /// Any known user, regardless of permissions.
    User,
    /// A cluster-wide permission.
    Cluster(Permission),
}

/// The resource on which a permission is required.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource<'a> {
    Key(&'a ObjectKey),
    AnyKey(&'a BucketName),
    AllKeys(&'a BucketName),
    Cluster,
}

impl Resource<'_> {
    fn grant(self, permission: Permission) -> Grant {
        let scope = match self {
            Self::Key(key) => Scope::bucket(key.bucket().clone()),
            Self::AnyKey(bucket) | Self::AllKeys(bucket) => Scope::bucket(bucket.clone()),
            Self::Cluster => Scope::Everything,
        };
        Grant { permission, scope }
    }
}

impl Caller {
    /// The caller's display name.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Anonymous => "anonymous",
            Self::Operator => "operator",
            Self::User(name, _) => name.as_str(),
            Self::Session(session) => session.caller.name(),
            Self::Node(_) => "node",
        }
    }

    /// The user whose permissions and limits apply, or `None` for operators and nodes.
    pub(crate) fn user(&self) -> Option<&UserName> {
        match self {
            Self::Anonymous => Some(&ANONYMOUS),
            Self::User(name, _) => Some(name),
            Self::Session(session) => session.caller.user(),
            Self::Operator | Self::Node(_) => None,
        }
    }

    /// Checks that the caller's credentials are still valid.
    pub(crate) fn check_credentials(&self, access: &Access) -> Result<(), Denied> {
        let (name, id) = match self {
            Self::User(name, id) => (name, id),
            Self::Session(session) if session.has_ended(access) => return Err(Denied::NoUser),
            Self::Session(session) => return session.caller.check_credentials(access),
            Self::Anonymous | Self::Operator | Self::Node(_) => return Ok(()),
        };
        let is_valid = match id {
            None => access.has_user(name),
            Some(id) => {
                let secrets = access.user(name).map(|user| &user.secrets);
                secrets.and_then(|secrets| secrets.get(id)).is_some_and(Option::is_some)
            }
        };
        if is_valid { Ok(()) } else { Err(Denied::SignedOut(name.clone())) }
    }

    /// Checks that the caller is a known user, regardless of permissions.
    pub(crate) fn require_user(&self, access: &Access) -> Result<(), Denied> {
        self.check_credentials(access)?;
        if *self == Self::Anonymous && !access.has_user(&ANONYMOUS) {
            return Err(Denied::NoUser);
        }
        Ok(())
    }

    /// Checks that the caller has `permission` on `resource`. Assumes that the cluster enforces permissions.
    pub(crate) fn authorize(
        &self,
        access: &Access,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        self.check_credentials(access)?;
        let name = match self {
            Self::Operator => return Ok(()),
            Self::Session(session) => {
                return session.caller.authorize(access, permission, resource);
            }
            Self::Node(scope) if scope.allows(permission, resource) => return Ok(()),
            Self::Node(_) | Self::Anonymous => &*ANONYMOUS,
            Self::User(name, _) => name,
        };
        let is_allowed = match resource {
            Resource::Key(key) => access.allows(name, permission, key),
            Resource::AnyKey(bucket) => access.allows_any(name, permission, bucket),
            Resource::AllKeys(bucket) => access.allows_all(name, permission, bucket),
            Resource::Cluster => access.allows_on_cluster(name, permission),
        };
        if is_allowed {
            return Ok(());
        }
        let grant = resource.grant(permission);
        Err(match self {
            Self::User(name, _) => Denied::NoPermission { name: name.clone(), grant },
            _ => Denied::NotSignedIn(grant),
        })
    }
}
