//! Why a client may not do what it asks for.

use super::{Grant, Right, Scope, UserName};
use crate::object::BucketName;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The client has not signed in, and others have no such right.
    #[error("this requires a user with the right {0}: sign in with a password or a token")]
    NotSignedIn(Grant),
    #[error("only users may do this: sign in with a password or a token")]
    NoUser,
    /// The password or token with which the client has signed in no longer counts.
    #[error("the user {0} was removed, or its password or token was revoked: sign in again")]
    SignedOut(UserName),
    #[error(
        "the user {name} lacks the right {grant}, which an administrator grants with {}",
        command(name, grant)
    )]
    NoRight { name: UserName, grant: Grant },
    #[error(
        "{whose} is limited to {most} requests a second at each node: try again in {seconds} s"
    )]
    TooFast {
        /// A user or a bucket.
        whose: String,
        most: u32,
        /// More than one after a batch that was larger than the limit.
        seconds: u32,
    },
    #[error("{whose} is limited to values of {most} bytes, and this one has {bytes}")]
    TooLarge { whose: String, most: u64, bytes: u64 },
    #[error(
        "the bucket {bucket} is limited to {most} bytes and has about {bytes}: delete objects, or raise its max_bytes"
    )]
    Full { bucket: BucketName, most: u64, bytes: u64 },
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
    let (which, way_out) =
        if exists { ("", "") } else { (" that don't exist", "create the bucket first, or ") };
    format!(
        "{max} other buckets{which} are being watched, which is the limit: {way_out}stop another \
         feed and try again in a minute"
    )
}

/// How to grant a right.
fn command(name: &UserName, grant: &Grant) -> String {
    // A shell takes the star for files.
    let quote = if grant.to_string().contains('*') { "'" } else { "" };
    let command = format!("`stator user set {name} --grant {quote}{grant}{quote}`");
    match &grant.scope {
        Scope::Keys { prefix, .. } if prefix.is_empty() && grant.right != Right::Admin => {
            format!("{command}, or on some keys only with {grant}/PREFIX")
        }
        _ => command,
    }
}
