//! Authentication and authorisation, shared by all APIs.
//!
//! ```text
//! caller     a client's identity and permissions
//! guarded    one client's access to the node; checks every request
//! connections  the share of connections that a user may have
//! passwords  password hashing, with bounded concurrency and a cache
//! claims     signed tokens for console sessions and node-to-node requests
//! sign_outs  the rate limit for sign-outs
//! limits     admits or refuses a request as a whole
//! rate_limit request rate limits for users and buckets
//! sizes      size estimates for buckets with a size limit
//! audit      who changed what, and who was refused
//! ```
//!
//! Every data request reaches the node through `GuardedBackend`, which checks the client's current
//! permissions, so a removed user is refused even on open connections. The APIs also check a whole command's
//! permissions before its first request, so that a refusal can't depend on the stored data. A few HTTP routes
//! bypass `GuardedBackend` (`CommonState::unguarded`) to read the member list or bucket sizes, and check
//! permissions themselves.

mod audit;
mod caller;
mod claims;
mod connections;
mod guarded;
mod limits;
mod passwords;
mod rate_limit;
mod sign_outs;
mod sizes;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::TryRngCore;
use rand::rngs::OsRng;
use stator_core::access::{Access, UserName};
use stator_core::membership::admin::{AdminError, AdminRequest};
use stator_wire::secret::{ClientKey, Secret};

pub use self::audit::Audit;
pub(crate) use self::audit::BackupStep;
pub(crate) use self::caller::{Caller, Requirement, Resource};
use self::claims::Signer;
pub(crate) use self::claims::{Claims, PeerScope, SESSION_TTL, Session};
pub(crate) use self::connections::{ConnectionSlot, SPARE_CONNECTIONS};
pub(crate) use self::guarded::{GuardedBackend, WATCH_PERMISSIONS};
pub(crate) use self::limits::{Admission, RequestCounts, Submitted};
use self::passwords::Passwords;
pub(crate) use self::passwords::hash_password;
use self::rate_limit::RequestRateLimiter;
use self::sign_outs::SignOutLimiter;
use self::sizes::BucketSizeCache;
use crate::backend::Backend;
use crate::budget::Budget;

/// How long a sign-out waits for the membership service to record it.
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(10);

/// The authentication state and limits shared by a node's APIs.
#[derive(Clone, Debug)]
pub struct AccessControl(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The admin tokens of all accepted secrets. Empty if there is no secret.
    admin_tokens: Vec<String>,
    /// The HTTP tokens derived from the client keys.
    native_tokens: Vec<String>,
    signer: Signer,
    passwords: Passwords,
    sign_outs: SignOutLimiter,
    rate_limiter: RequestRateLimiter,
    sizes: BucketSizeCache,
    /// Counts the open connections of each user. The listeners enforce the limit.
    connections: Budget,
    audit: Option<Audit>,
    failed_sign_ins: AtomicU64,
    /// When this node sent its last successful [`AdminRequest::ConfirmNoUsers`].
    no_users_at: tokio::sync::Mutex<Option<Instant>>,
}

/// Whom a listener serves while the cluster has no users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WithoutUsers {
    /// Everybody. The listener is on loopback, requires client certificates, or was opened on purpose.
    #[default]
    Open,
    /// Only those who have the cluster secret, or a token or key that is derived from it.
    Closed,
}

/// The credentials that a client presents.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Credentials<'a> {
    Token(&'a [u8]),
    /// A user name, and either a password or one of the user's tokens.
    Password(&'a str, &'a [u8]),
}

/// The name, the password or the token is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidCredentials;

impl AccessControl {
    /// Creates the access control for a node that accepts `secrets`. The current secret must come first.
    pub fn new(secrets: &[Secret], audit: Option<Audit>) -> Self {
        let non_empty_secrets = || secrets.iter().filter(|secret| !secret.is_empty());
        Self(Arc::new(Inner {
            admin_tokens: non_empty_secrets().map(Secret::admin_token).collect(),
            native_tokens: non_empty_secrets()
                .map(|secret| ClientKey::derive(secret).token())
                .collect(),
            signer: Signer::new(secrets),
            passwords: Passwords::new(),
            sign_outs: SignOutLimiter::default(),
            rate_limiter: RequestRateLimiter::default(),
            sizes: BucketSizeCache::default(),
            connections: Budget::new(usize::MAX),
            audit,
            failed_sign_ins: AtomicU64::new(0),
            no_users_at: tokio::sync::Mutex::default(),
        }))
    }

    /// Whether the cluster has a secret, and thus an admin token that lets operators in even if no user can
    /// sign in.
    pub(crate) fn has_operator(&self) -> bool {
        !self.0.admin_tokens.is_empty()
    }

    /// The identity of a native connection before it signs in. Without a secret, anyone can connect, so it is
    /// anonymous.
    pub(crate) fn native_caller(&self) -> Caller {
        if self.0.native_tokens.is_empty() {
            return Caller::Anonymous;
        }
        Caller::User(UserName::native(), None)
    }

    pub(crate) fn audit(&self) -> Option<&Audit> {
        self.0.audit.as_ref()
    }

    fn failed_sign_ins(&self) -> u64 {
        self.0.failed_sign_ins.load(Ordering::Relaxed)
    }

    /// Authenticates a client. A wrong password is rejected only after a delay.
    pub(crate) async fn sign_in(
        &self,
        access: &Access,
        credentials: Credentials<'_>,
        client_ip: Option<IpAddr>,
    ) -> Result<Caller, InvalidCredentials> {
        let caller = match credentials {
            Credentials::Token(token) => self.verify_token(access, token),
            Credentials::Password(name, password) => {
                self.verify_password(access, name, password, client_ip).await
            }
        };
        if let Some(caller) = caller {
            return Ok(caller);
        }
        self.0.failed_sign_ins.fetch_add(1, Ordering::Relaxed);
        if let Some(audit) = self.audit() {
            // Log only known user names. Any other may be a token or password typed into the wrong field.
            let name = match credentials {
                Credentials::Password(name, _) => name.parse().ok(),
                Credentials::Token(_) => None,
            };
            let name = name.filter(|name: &UserName| name.is_reserved() || access.has_user(name));
            audit.log_failed_sign_in(name.as_ref(), client_ip);
        }
        Err(InvalidCredentials)
    }

    fn verify_token(&self, access: &Access, token: &[u8]) -> Option<Caller> {
        let matches_any =
            |known: &[String]| known.iter().any(|known| constant_time_eq(token, known.as_bytes()));
        if matches_any(&self.0.admin_tokens) {
            return Some(Caller::Operator);
        }
        if matches_any(&self.0.native_tokens) {
            return Some(Caller::User(UserName::native(), None));
        }
        // Don't accept session cookies as tokens. Otherwise, a session could be renewed forever by using it
        // to sign in again.
        if let Some((Claims::Node(scope), _)) = self.0.signer.verify(access, token) {
            return Some(Caller::Node(scope));
        }
        let (name, id) = access.find_by_token(&token_digest(token))?;
        Some(Caller::User(name.clone(), Some(id)))
    }

    async fn verify_password(
        &self,
        access: &Access,
        name: &str,
        password: &[u8],
        client_ip: Option<IpAddr>,
    ) -> Option<Caller> {
        // Accept a token as the password, because some clients can send only a name and password, or only a
        // password for `default`.
        let matches_name = |caller: &Caller| ["", "default", caller.name()].contains(&name);
        if let Some(caller) = self.verify_token(access, password).filter(matches_name) {
            return Some(caller);
        }
        let name: Option<UserName> = name.parse().ok();
        let user = name.as_ref().and_then(|name| access.user(name));
        let id = self.0.passwords.check(name.as_ref(), user, password, client_ip).await?;
        Some(Caller::User(name?, Some(id)))
    }

    /// A token that lets this node read another's status, for two minutes.
    pub fn status_pass(&self, access: &Access) -> String {
        self.sign(access, &Claims::Node(PeerScope::Status))
    }

    /// Signs `claims`, producing a token that expires.
    pub(crate) fn sign(&self, access: &Access, claims: &Claims) -> String {
        self.0.signer.sign(access, claims)
    }

    /// Returns the session for a cookie, or `None` if its signature is invalid or the session has ended.
    pub(crate) fn session(&self, access: &Access, cookie: &[u8]) -> Option<Session> {
        let (claims, id) = self.0.signer.verify(access, cookie)?;
        let caller = match claims {
            Claims::Operator if self.has_operator() => Caller::Operator,
            Claims::User(name, secret) => Caller::User(name, Some(secret)),
            Claims::Operator | Claims::Node(_) => return None,
        };
        Some(Session { caller, id }).filter(|session| !session.has_ended(access))
    }

    /// Ends a session on all nodes. `node` must not check permissions, since every user may sign out.
    pub(crate) async fn sign_out(
        &self,
        node: &dyn Backend,
        session: &Session,
    ) -> Result<(), AdminError> {
        let name = session.user();
        let _permit = self.0.sign_outs.acquire(&name).await;
        let Some(facts) = node.view().access.sign_out_facts(&name, session.id) else {
            return Ok(());
        };
        node.admin(AdminRequest::MergeAccess(Box::new(facts)), SIGN_OUT_TIMEOUT).await.map(drop)
    }
}

impl Default for AccessControl {
    fn default() -> Self {
        Self::new(&[], None)
    }
}

pub(crate) fn random<const LENGTH: usize>() -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    OsRng.try_fill_bytes(&mut bytes).expect("the system has random numbers");
    bytes
}

/// The digest that is stored in place of a token.
pub(crate) fn token_digest(token: &[u8]) -> [u8; 32] {
    blake3::derive_key("stator 2026-12-23 token of a user", token)
}

/// Compares in constant time, to avoid leaking the secret through timing.
pub(crate) fn constant_time_eq(candidate: &[u8], secret: &[u8]) -> bool {
    let diff = candidate.iter().zip(secret).fold(0, |acc, (a, b)| acc | (a ^ b));
    candidate.len() == secret.len() && std::hint::black_box(diff) == 0
}

#[cfg(test)]
mod tests;
