//! Reasons for denying a client's request.

use super::{Grant, Permission, Scope, UserName};
use crate::object::BucketName;
use crate::quote::shell_word;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The client has not signed in, and anonymous clients don't have this permission.
    #[error("this requires a user with the permission {0}: sign in with a password or a token")]
    NotSignedIn(Grant),
    #[error("only users may do this: sign in with a password or a token")]
    NoUser,
    /// Other machines can reach the listener, and the cluster has no user who could sign in.
    #[error(
        "other machines can reach this port, and the cluster has no users yet: create one with `stator user add me --grant 'all:*' --grant cluster`, with the cluster secret in STATOR_SECRET_FILE"
    )]
    NoUsersYet,
    /// The node can't tell the client from a stranger, since it hasn't received its cluster's users.
    #[error("this node has not reached its cluster yet (its /readyz says why): ask another node")]
    UsersUnknown,
    /// The password or token that the client signed in with is no longer valid.
    #[error("the user {0} was removed, or its password or token was revoked: sign in again")]
    SignedOut(UserName),
    #[error(
        "the user {name} lacks the permission {grant}, which an administrator grants with {}",
        grant_command(name, grant)
    )]
    NoPermission { name: UserName, grant: Grant },
    #[error(
        "{subject} is limited to {max} requests a second at each node: try again in {retry_after_secs} s"
    )]
    RateLimited {
        /// A user or a bucket.
        subject: String,
        max: u32,
        /// Can exceed 1 after a batch that was larger than the limit.
        retry_after_secs: u32,
    },
    #[error("{subject} is limited to values of {max} bytes, and this one has {bytes}")]
    TooLarge { subject: String, max: u64, bytes: u64 },
    #[error(
        "the bucket {bucket} is limited to {max} bytes and has about {bytes}: delete objects, or raise its max_bytes"
    )]
    Full { bucket: BucketName, max: u64, bytes: u64 },
    #[error(
        "the bucket {bucket} doesn't exist, and the cluster has reached its limit of {max} buckets: use an existing one, or ask an operator to create it (`stator bucket set BUCKET ttl=none`) or to raise max_buckets"
    )]
    TooManyBuckets { bucket: BucketName, max: usize },
    #[error("{}", too_many_feeds(*max, *exists))]
    TooManyFeeds {
        max: usize,
        /// Whether the bucket of the refused feed exists.
        exists: bool,
    },
}

fn too_many_feeds(max: usize, exists: bool) -> String {
    let (qualifier, remedy) =
        if exists { ("", "") } else { (" that don't exist", "create the bucket first, or ") };
    format!(
        "{max} other buckets{qualifier} are being watched, which is the limit: {remedy}stop another \
         feed and try again in a minute"
    )
}

/// The command that grants the permission.
fn grant_command(name: &UserName, grant: &Grant) -> String {
    let command = format!("`stator user set {name} --grant {}`", shell_word(grant.to_string()));
    match &grant.scope {
        Scope::Keys { prefix, .. }
            if prefix.is_empty() && grant.permission != Permission::Admin =>
        {
            format!(
                "{command}, or on some keys only with {}",
                shell_word(format!("{grant}/PREFIX"))
            )
        }
        _ => command,
    }
}
