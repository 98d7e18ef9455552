//! Rights and the keys that they are about, as operators write them: `read,write:carts/eu/`.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use crate::object::{BucketName, ObjectKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Right {
    Read,
    Write,
    Delete,
    /// To list keys.
    List,
    /// To change the properties of buckets.
    Admin,
    /// To read the state of the cluster and of its nodes.
    Monitor,
    /// To copy all objects and users. Includes [`Self::Monitor`], as which older versions store it, so it must sort
    /// right after that.
    Backup,
    /// To change the ring and the users, and to see which keys are busy. Includes [`Self::Backup`].
    Cluster,
}

impl Right {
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

    /// Whether it is about no bucket.
    pub const fn is_about_the_cluster(self) -> bool {
        matches!(self, Self::Monitor | Self::Backup | Self::Cluster)
    }

    /// Whether a user with this right also has the other one.
    pub(super) fn includes(self, other: Self) -> bool {
        self == other
            || matches!(
                (self, other),
                (Self::Cluster, Self::Backup | Self::Monitor) | (Self::Backup, Self::Monitor)
            )
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The keys that a right is about.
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

    /// Whether it has any key of a bucket.
    pub fn touches(&self, name: &BucketName) -> bool {
        match self {
            Self::Everything => true,
            Self::Keys { bucket, .. } => bucket == name,
        }
    }

    /// Whether it has all keys of another scope.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Keys { .. }, Self::Everything) => false,
            (Self::Keys { bucket, prefix }, Self::Keys { bucket: other, prefix: longer }) => {
                bucket == other && longer.starts_with(prefix)
            }
        }
    }

    /// All keys of a bucket.
    pub const fn bucket(bucket: BucketName) -> Self {
        Self::Keys { bucket, prefix: Bytes::new() }
    }

    fn is_a_prefix(&self) -> bool {
        matches!(self, Self::Keys { prefix, .. } if !prefix.is_empty())
    }
}

/// Characters that are escaped in keys. In the names of buckets, the slash is escaped, too.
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

/// Text that names no right, or no keys.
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
        // Many write a star for the rest of a key.
        let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
        if prefix.contains('*') {
            return Err(InvalidGrant(format!(
                "{text:?}: a prefix has no star in it, unless that is a part of the keys: then write %2A"
            )));
        }
        let decoded = |text: &str| Bytes::from(percent_decode_str(text).collect::<Vec<u8>>());
        let bucket = BucketName::new(decoded(bucket)).map_err(|_| {
            InvalidGrant("the bucket is missing: write it after the colon, or * for all".to_owned())
        })?;
        Ok(Self::Keys { bucket, prefix: decoded(prefix) })
    }
}

/// One right on some keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub right: Right,
    pub scope: Scope,
}

impl Grant {
    /// Parses rights and the keys that they are about, such as `read,write:carts/eu/`, `all:*` or `monitor`.
    pub fn parse(text: &str) -> Result<Vec<Self>, InvalidGrant> {
        let (rights, scope) = match text.split_once(':') {
            Some((rights, scope)) => (rights, Some(scope.parse::<Scope>()?)),
            None => (text, None),
        };
        let mut grants = Vec::new();
        for name in rights.split(',').map(str::trim) {
            if name == "all" {
                let scope = scope.clone().ok_or_else(|| no_scope(name))?;
                let rights = Right::ALL.into_iter().filter(|right| !right.is_about_the_cluster());
                let rights = rights.filter(|right| *right != Right::Admin || !scope.is_a_prefix());
                grants.extend(rights.map(|right| Self { right, scope: scope.clone() }));
                continue;
            }
            let right =
                Right::ALL.into_iter().find(|right| right.name() == name).ok_or_else(|| {
                    let names = Right::ALL.map(Right::name).join(", ");
                    InvalidGrant(format!("{name:?} is not a right: there are {names}, and all"))
                })?;
            grants.push(Self { right, scope: scope_of(right, scope.as_ref())? });
        }
        Ok(grants)
    }
}

fn no_scope(right: &str) -> InvalidGrant {
    InvalidGrant(format!(
        "{right} needs a bucket, as in {right}:carts, a prefix of its keys, as in {right}:carts/eu/, or \
         {right}:* for all buckets"
    ))
}

fn scope_of(right: Right, scope: Option<&Scope>) -> Result<Scope, InvalidGrant> {
    match scope {
        None if right.is_about_the_cluster() => Ok(Scope::Everything),
        None => Err(no_scope(right.name())),
        Some(scope) if right.is_about_the_cluster() && *scope != Scope::Everything => {
            Err(InvalidGrant(format!("{right} is about no bucket: write {right} alone")))
        }
        Some(scope) if right == Right::Admin && scope.is_a_prefix() => {
            Err(InvalidGrant(format!("admin is about whole buckets, and {scope} is a part of one")))
        }
        Some(scope) => Ok(scope.clone()),
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.right.is_about_the_cluster() {
            return write!(f, "{}", self.right);
        }
        write!(f, "{}:{}", self.right, self.scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        match Grant::parse(text) {
            Ok(grants) => grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn grants_are_read_as_people_write_them() {
        for (text, meant) in [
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
            assert_eq!(read(text), meant, "{text}");
            let again: Vec<_> =
                meant.split(' ').flat_map(|text| Grant::parse(text).expect("valid")).collect();
            assert_eq!(Grant::parse(text).expect("valid"), again);
        }
    }

    #[test]
    fn wrong_grants_are_refused_with_the_reason() {
        for (text, reason) in [
            ("read", "read needs a bucket"),
            ("all", "all needs a bucket"),
            ("read:", "the bucket is missing"),
            ("reed:carts", "\"reed\" is not a right"),
            ("", "\"\" is not a right"),
            ("read:cart*", "only * alone"),
            ("read:carts,orders", "one bucket"),
            ("read:carts/a,b", "%2C"),
            ("read:carts/*/x", "has no star in it"),
            ("backup:carts", "is about no bucket"),
            ("cluster:carts", "is about no bucket"),
            ("admin:carts/eu/", "is about whole buckets"),
        ] {
            assert!(read(text).contains(reason), "{text}: {}", read(text));
        }
    }

    #[test]
    fn a_prefix_covers_the_keys_that_begin_with_it() {
        let key = |name: &str| {
            let (bucket, key) = name.split_once('/').expect("a key");
            ObjectKey::named(bucket.to_owned(), key.to_owned()).expect("a name")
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
