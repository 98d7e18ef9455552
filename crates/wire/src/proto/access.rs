//! Users and limits.

use bytes::Bytes;
use stator_core::access::{
    Access, Grant, Limits, PasswordHash, Permission, Scope, Secret, SecretId, SessionId,
    StampedLimits, User, UserEntry, UserName,
};
use stator_core::bucket::Moment;

use super::bucket::{moment, moments};
use super::facts::collect_unique;
use super::field::{Field, bucket, known_kind, required};
use super::generated::peer::{
    AccessMessage, BucketLimits, GrantEntry, LimitsMessage, MomentMessage, NameEntry,
    PasswordMessage, SecretEntry, UserMessage, secret_entry::Secret as SecretKind,
};
use crate::error::WireError;

const MONITOR_CODE: u32 = 6;
/// The sentinel bucket for the `backup` permission. Older versions reject any message with an unknown
/// permission, so `backup` is sent as `monitor` on this bucket, a combination that no operator can grant.
/// Older versions store and gossip the grant, but treat it as plain `monitor`.
const BACKUP_BUCKET: &[u8] = b"backup";

impl From<&Access> for AccessMessage {
    fn from(access: &Access) -> Self {
        let names = access.names.iter().map(|(name, record)| NameEntry {
            name: name.to_string(),
            removed: record.removed_at.map(MomentMessage::from),
            user: record.user.as_ref().map(UserMessage::from),
        });
        let limits = access.limits.iter().map(|(bucket, limits)| BucketLimits {
            bucket: bucket.as_bytes().clone(),
            limits: Some(LimitsMessage::from(limits)),
        });
        let reset = access.reset_at.map(MomentMessage::from);
        let operator_sign_outs = access.operator_sign_outs.sessions().map(|id| id.0).collect();
        Self { names: names.collect(), limits: limits.collect(), reset, operator_sign_outs }
    }
}

impl TryFrom<AccessMessage> for Access {
    type Error = WireError;

    fn try_from(message: AccessMessage) -> Result<Self, WireError> {
        let decode_name = |entry: NameEntry| {
            let name: UserName =
                entry.name.parse().map_err(|_| WireError::UnknownKind { field: "access.name" })?;
            let user = entry.user.map(User::try_from).transpose()?;
            Ok((
                name,
                UserEntry { removed_at: optional_moment("access.removed", entry.removed)?, user },
            ))
        };
        let decode_limits = |entry: BucketLimits| {
            let limits = required("access.limits", entry.limits)?.try_into()?;
            Ok((bucket("access.bucket", entry.bucket)?, limits))
        };
        Ok(Self {
            names: collect_unique("access.names", message.names.into_iter().map(decode_name))?,
            limits: collect_unique("access.limits", message.limits.into_iter().map(decode_limits))?,
            reset_at: optional_moment("access.reset", message.reset)?,
            operator_sign_outs: message.operator_sign_outs.into_iter().map(SessionId).collect(),
        })
    }
}

fn optional_moment(
    field: Field,
    message: Option<MomentMessage>,
) -> Result<Option<Moment>, WireError> {
    message.map(|message| moment(field, Some(message))).transpose()
}

impl From<&User> for UserMessage {
    fn from(user: &User) -> Self {
        let secrets = user.secrets.iter();
        let secrets =
            secrets.map(|(id, secret)| SecretEntry { id: id.0, secret: Some(secret.into()) });
        Self {
            created_at: Some(user.created_at.into()),
            secrets: secrets.collect(),
            grants: user.grants.iter().map(GrantEntry::from).collect(),
            limits: Some((&user.limits).into()),
            sign_outs: user.sign_outs.sessions().map(|id| id.0).collect(),
        }
    }
}

impl TryFrom<UserMessage> for User {
    type Error = WireError;

    fn try_from(message: UserMessage) -> Result<Self, WireError> {
        let decode_secret = |entry: SecretEntry| {
            Ok((SecretId(entry.id), known_kind("access.secret", entry.secret)?.try_into()?))
        };
        Ok(Self {
            created_at: moment("access.created_at", message.created_at)?,
            secrets: collect_unique(
                "access.secrets",
                message.secrets.into_iter().map(decode_secret),
            )?,
            grants: collect_unique(
                "access.grants",
                message.grants.into_iter().map(TryInto::try_into),
            )?,
            limits: required("access.user_limits", message.limits)?.try_into()?,
            sign_outs: message.sign_outs.into_iter().map(SessionId).collect(),
        })
    }
}

impl From<&Option<Secret>> for SecretKind {
    fn from(secret: &Option<Secret>) -> Self {
        match secret {
            None => Self::Revoked(()),
            Some(Secret::Token(digest)) => Self::Token(Bytes::copy_from_slice(digest)),
            Some(Secret::Password(password)) => Self::Password(PasswordMessage {
                salt: Bytes::copy_from_slice(&password.salt),
                memory_kib: password.memory_kib,
                passes: password.passes,
                hash: Bytes::copy_from_slice(&password.hash),
            }),
        }
    }
}

impl TryFrom<SecretKind> for Option<Secret> {
    type Error = WireError;

    fn try_from(kind: SecretKind) -> Result<Self, WireError> {
        Ok(match kind {
            SecretKind::Revoked(()) => None,
            SecretKind::Token(digest) => Some(Secret::Token(fixed_bytes("access.token", &digest)?)),
            SecretKind::Password(PasswordMessage { salt, memory_kib, passes, hash }) => {
                Some(Secret::Password(PasswordHash {
                    salt: fixed_bytes("access.salt", &salt)?,
                    memory_kib,
                    passes,
                    hash: fixed_bytes("access.hash", &hash)?,
                }))
            }
        })
    }
}

fn fixed_bytes<const LENGTH: usize>(
    field: Field,
    bytes: &Bytes,
) -> Result<[u8; LENGTH], WireError> {
    let length_error = |_| WireError::Length { field, actual: bytes.len(), expected: LENGTH };
    bytes[..].try_into().map_err(length_error)
}

impl From<(&Grant, &(bool, Moment))> for GrantEntry {
    fn from((grant, (is_granted, at)): (&Grant, &(bool, Moment))) -> Self {
        let (bucket, prefix) = match &grant.scope {
            _ if grant.permission == Permission::Backup => {
                (Some(BACKUP_BUCKET.into()), Bytes::new())
            }
            Scope::Everything => (None, Bytes::new()),
            Scope::Keys { bucket, prefix } => (Some(bucket.as_bytes().clone()), prefix.clone()),
        };
        let (permission, at) = (permission_code(grant.permission), Some((*at).into()));
        Self { permission, bucket, prefix, is_granted: *is_granted, at }
    }
}

impl TryFrom<GrantEntry> for (Grant, (bool, Moment)) {
    type Error = WireError;

    fn try_from(entry: GrantEntry) -> Result<Self, WireError> {
        let is_backup =
            entry.permission == MONITOR_CODE && entry.bucket.as_deref() == Some(BACKUP_BUCKET);
        let scope = match entry.bucket.filter(|_| !is_backup) {
            None => Scope::Everything,
            Some(name) => {
                Scope::Keys { bucket: bucket("access.grant_bucket", name)?, prefix: entry.prefix }
            }
        };
        let permission =
            if is_backup { Permission::Backup } else { permission_from_code(entry.permission)? };
        Ok((Grant { permission, scope }, (entry.is_granted, moment("access.granted", entry.at)?)))
    }
}

const fn permission_code(permission: Permission) -> u32 {
    match permission {
        Permission::Read => 1,
        Permission::Write => 2,
        Permission::Delete => 3,
        Permission::List => 4,
        Permission::Admin => 5,
        Permission::Monitor | Permission::Backup => MONITOR_CODE,
        Permission::Cluster => 7,
    }
}

fn permission_from_code(code: u32) -> Result<Permission, WireError> {
    let has_code = |permission: &Permission| {
        *permission != Permission::Backup && permission_code(*permission) == code
    };
    let unknown = WireError::UnknownValue { field: "access.permission", value: code.into() };
    Permission::ALL.into_iter().find(has_code).ok_or(unknown)
}

impl From<&StampedLimits> for LimitsMessage {
    fn from(limits: &StampedLimits) -> Self {
        let Limits { requests, object_bytes, stored_bytes } = limits.values;
        let last_changes = if limits.grouped() == *limits {
            Vec::new()
        } else {
            limits.last_changes.map(Into::into).into()
        };
        let at = Some(limits.latest_change().into());
        Self { at, requests, object_bytes, stored_bytes, last_changes }
    }
}

impl TryFrom<LimitsMessage> for StampedLimits {
    type Error = WireError;

    fn try_from(message: LimitsMessage) -> Result<Self, WireError> {
        let LimitsMessage { at, requests, object_bytes, stored_bytes, last_changes } = message;
        Ok(Self {
            values: Limits { requests, object_bytes, stored_bytes },
            last_changes: moments([moment("access.limited", at)?; _], last_changes),
        })
    }
}

#[cfg(test)]
mod tests {
    use stator_core::identity::NodeId;
    use stator_core::time::Stamp;

    use super::*;

    #[test]
    fn backup_permission_encoding_is_backward_compatible() {
        let grant = Grant { permission: Permission::Backup, scope: Scope::Everything };
        let state = (true, (Stamp::default(), NodeId::new(1)));
        let entry = GrantEntry::from((&grant, &state));
        assert_eq!((entry.permission, entry.bucket.as_deref()), (6, Some(&b"backup"[..])));
        assert_eq!(<(Grant, (bool, Moment))>::try_from(entry).expect("valid"), (grant, state));
    }
}
