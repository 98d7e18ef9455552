//! Permissions and their scopes, in the syntax that operators use: `read,write:carts/eu/`.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use crate::object::{BucketName, ObjectKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    Read,
    Write,
    Delete,
    /// List keys.
    List,
    /// Change bucket properties.
    Admin,
    /// Read the status of the cluster and its nodes.
    Monitor,
    /// Copy all objects and users. Includes [`Self::Monitor`]. Older versions store it as `Monitor`, so it
    /// must sort directly after that variant.
    Backup,
    /// Change the ring and users, and see hot keys. Includes [`Self::Backup`].
    Cluster,
}

impl Permission {
    pub const ALL: [Self; 8] = [
        Self::Read,
        Self::Write,
        Self::Delete,
        Self::List,
        Self::Admin,
        Self::Monitor,
        Self::Backup,
        Self::Cluster,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::List => "list",
            Self::Admin => "admin",
            Self::Monitor => "monitor",
            Self::Backup => "backup",
            Self::Cluster => "cluster",
        }
    }

    /// Whether the permission applies to the cluster rather than to buckets.
    pub const fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Monitor | Self::Backup | Self::Cluster)
    }

    /// Whether this permission implies `other`.
    pub(super) fn includes(self, other: Self) -> bool {
        self == other
            || matches!(
                (self, other),
                (Self::Cluster, Self::Backup | Self::Monitor) | (Self::Backup, Self::Monitor)
            )
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The keys that a permission applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    Everything,
    /// The keys of a bucket that begin with a prefix, which may be empty.
    Keys {
        bucket: BucketName,
        prefix: Bytes,
    },
}

impl Scope {
    pub fn covers(&self, key: &ObjectKey) -> bool {
        match self {
            Self::Everything => true,
            Self::Keys { bucket, prefix } => {
                bucket == key.bucket() && key.key().as_bytes().starts_with(prefix)
            }
        }
    }

    /// Whether the scope covers any key of the bucket.
    pub fn touches(&self, name: &BucketName) -> bool {
        match self {
            Self::Everything => true,
            Self::Keys { bucket, .. } => bucket == name,
        }
    }

    /// Whether the scope covers all keys of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Keys { .. }, Self::Everything) => false,
            (
                Self::Keys { bucket, prefix },
                Self::Keys { bucket: other_bucket, prefix: other_prefix },
            ) => bucket == other_bucket && other_prefix.starts_with(prefix),
        }
    }

    /// All keys of a bucket.
    pub const fn bucket(bucket: BucketName) -> Self {
        Self::Keys { bucket, prefix: Bytes::new() }
    }

    fn is_prefix(&self) -> bool {
        matches!(self, Self::Keys { prefix, .. } if !prefix.is_empty())
    }
}

/// Characters that are escaped in key prefixes. Bucket names also escape `/`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'*').add(b',').add(b' ').add(b'"');
const ESCAPED_IN_BUCKETS: &AsciiSet = &ESCAPED.add(b'/');

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Keys { bucket, prefix } = self else { return f.write_str("*") };
        write!(f, "{}", percent_encode(bucket.as_bytes(), ESCAPED_IN_BUCKETS))?;
        if prefix.is_empty() {
            return Ok(());
        }
        write!(f, "/{}", percent_encode(prefix, ESCAPED))
    }
}

/// The error for an invalid permission or scope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidGrant(String);

impl FromStr for Scope {
    type Err = InvalidGrant;

    fn from_str(text: &str) -> Result<Self, InvalidGrant> {
        if text == "*" {
            return Ok(Self::Everything);
        }
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        if text.contains(',') {
            return Err(InvalidGrant(format!(
                "{text:?}: name one bucket or prefix at a time, and repeat --grant for others; a comma that is a \
                 part of a name is written %2C"
            )));
        }
        if bucket.contains('*') {
            return Err(InvalidGrant(format!(
                "{text:?}: only * alone stands for all buckets; otherwise write a bucket's whole name"
            )));
        }
        // Accept a trailing `*`, which users often write for the rest of the key.
        let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
        if prefix.contains('*') {
            return Err(InvalidGrant(format!(
                "{text:?}: a prefix can't contain a wildcard; write %2A for a literal *"
            )));
        }
        let decode = |text: &str| Bytes::from(percent_decode_str(text).collect::<Vec<u8>>());
        let bucket = BucketName::new(decode(bucket)).map_err(|_| {
            InvalidGrant("the bucket is missing: write it after the colon, or * for all".to_owned())
        })?;
        Ok(Self::Keys { bucket, prefix: decode(prefix) })
    }
}

/// A permission on a scope.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub permission: Permission,
    pub scope: Scope,
}

impl Grant {
    /// Parses permissions and their scope, such as `read,write:carts/eu/`, `all:*` or `monitor`.
    pub fn parse(text: &str) -> Result<Vec<Self>, InvalidGrant> {
        let (permissions, scope) = match text.split_once(':') {
            Some((permissions, scope)) => (permissions, Some(scope.parse::<Scope>()?)),
            None => (text, None),
        };
        let mut grants = Vec::new();
        for name in permissions.split(',').map(str::trim) {
            if name == "all" {
                let scope = scope.clone().ok_or_else(|| missing_scope_error(name))?;
                let permissions =
                    Permission::ALL.into_iter().filter(|permission| !permission.is_cluster_wide());
                let permissions = permissions
                    .filter(|permission| *permission != Permission::Admin || !scope.is_prefix());
                grants.extend(
                    permissions.map(|permission| Self { permission, scope: scope.clone() }),
                );
                continue;
            }
            let permission = Permission::ALL
                .into_iter()
                .find(|permission| permission.name() == name)
                .ok_or_else(|| {
                    let names = Permission::ALL.map(Permission::name).join(", ");
                    InvalidGrant(format!(
                        "{name:?} is not a permission: there are {names}, and all"
                    ))
                })?;
            grants.push(Self { permission, scope: resolve_scope(permission, scope.as_ref())? });
        }
        Ok(grants)
    }
}

fn missing_scope_error(permission: &str) -> InvalidGrant {
    InvalidGrant(format!(
        "{permission} needs a bucket, as in {permission}:carts, a prefix of its keys, as in {permission}:carts/eu/, or \
         {permission}:* for all buckets"
    ))
}

fn resolve_scope(permission: Permission, scope: Option<&Scope>) -> Result<Scope, InvalidGrant> {
    match scope {
        None if permission.is_cluster_wide() => Ok(Scope::Everything),
        None => Err(missing_scope_error(permission.name())),
        Some(scope) if permission.is_cluster_wide() && *scope != Scope::Everything => {
            Err(InvalidGrant(format!("{permission} takes no bucket: write {permission} alone")))
        }
        Some(scope) if permission == Permission::Admin && scope.is_prefix() => {
            Err(InvalidGrant(format!("admin applies to whole buckets, but {scope} is a prefix")))
        }
        Some(scope) => Ok(scope.clone()),
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.permission.is_cluster_wide() {
            return write!(f, "{}", self.permission);
        }
        write!(f, "{}:{}", self.permission, self.scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalize(text: &str) -> String {
        match Grant::parse(text) {
            Ok(grants) => grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn parses_valid_grants() {
        for (text, expected) in [
            ("read:carts", "read:carts"),
            ("read,write:sessions", "read:sessions write:sessions"),
            ("read, list:carts/eu/", "read:carts/eu/ list:carts/eu/"),
            ("read:carts/*", "read:carts"),
            ("read:carts/eu/*", "read:carts/eu/"),
            ("read:*", "read:*"),
            ("all:carts", "read:carts write:carts delete:carts list:carts admin:carts"),
            ("all:carts/eu/", "read:carts/eu/ write:carts/eu/ delete:carts/eu/ list:carts/eu/"),
            ("monitor,cluster", "monitor cluster"),
            ("cluster:*", "cluster"),
            ("backup", "backup"),
            ("read:a%2Fb/c%2A", "read:a%2Fb/c%2A"),
        ] {
            assert_eq!(normalize(text), expected, "{text}");
            let reparsed: Vec<_> =
                expected.split(' ').flat_map(|text| Grant::parse(text).expect("valid")).collect();
            assert_eq!(Grant::parse(text).expect("valid"), reparsed);
        }
    }

    #[test]
    fn rejects_invalid_grants_with_reason() {
        for (text, reason) in [
            ("read", "read needs a bucket"),
            ("all", "all needs a bucket"),
            ("read:", "the bucket is missing"),
            ("reed:carts", "\"reed\" is not a permission"),
            ("", "\"\" is not a permission"),
            ("read:cart*", "only * alone"),
            ("read:carts,orders", "one bucket"),
            ("read:carts/a,b", "%2C"),
            ("read:carts/*/x", "can't contain a wildcard"),
            ("backup:carts", "takes no bucket"),
            ("cluster:carts", "takes no bucket"),
            ("admin:carts/eu/", "applies to whole buckets"),
        ] {
            assert!(normalize(text).contains(reason), "{text}: {}", normalize(text));
        }
    }

    #[test]
    fn prefix_scope_covers_matching_keys() {
        let key = |name: &str| {
            let (bucket, key) = name.split_once('/').expect("a key");
            ObjectKey::from_names(bucket.to_owned(), key.to_owned()).expect("a name")
        };
        let scope = |text: &str| text.parse::<Scope>().expect("a scope");
        assert!(scope("carts/eu/").covers(&key("carts/eu/7")));
        assert!(!scope("carts/eu/").covers(&key("carts/us/7")));
        assert!(!scope("carts/eu/").covers(&key("cart/eu/7")));
        assert!(scope("carts").covers(&key("carts/us/7")) && scope("*").covers(&key("a/b")));
        assert!(scope("carts").includes(&scope("carts/eu/")));
        assert!(
            !scope("carts/eu/").includes(&scope("carts")) && !scope("carts").includes(&scope("*"))
        );
    }
}
