//! Who a client is, and what it may do. All APIs share this.
//!
//! ```text
//! caller     who a client is, and whether it has a right
//! guarded    the node as one client may use it: every request is checked here
//! passwords  hashes of passwords, a few at a time, and those that were right before
//! pass       what this cluster has signed: sessions of the console, and requests of one node to another
//! sign_outs  how often a user may sign out
//! limits     admits or refuses a request as a whole
//! pace       how many requests a second users and buckets have sent
//! sizes      how large the buckets are whose size is limited
//! audit      who changed what, and who was refused
//! ```
//!
//! Every request for data reaches the node through `Guarded`, which checks the client's current rights. So a user that
//! was removed is refused on open connections, too. The APIs also check the rights of a whole command before its first
//! request, so that a refusal can't depend on what is stored. A few HTTP routes read the list of members or the sizes of
//! buckets past `Guarded` (`Common::unguarded`), and check rights themselves.

mod audit;
mod caller;
mod guarded;
mod limits;
mod pace;
mod pass;
mod passwords;
mod sign_outs;
mod sizes;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::TryRngCore;
use rand::rngs::OsRng;
use stator_core::access::{Access, UserName};
use stator_core::membership::admin::{AdminError, AdminRequest};
use stator_wire::secret::{ClientKey, Secret};

pub use self::audit::Audit;
pub(crate) use self::audit::BackupStep;
pub(crate) use self::caller::{Caller, Needs, On};
pub(crate) use self::guarded::{Guarded, WATCH};
pub(crate) use self::limits::{Admission, Counts};
use self::pace::Pace;
use self::pass::Signer;
pub(crate) use self::pass::{Pass, SESSION, Session, Shown};
use self::passwords::Passwords;
pub(crate) use self::passwords::hashed;
use self::sign_outs::SignOutPace;
use self::sizes::Sizes;
use crate::backend::Backend;

/// How long a sign-out waits for membership.
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(10);

/// What the APIs of a node share to tell users apart.
#[derive(Clone, Debug)]
pub struct AccessControl(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The admin tokens of all accepted secrets. None without a secret.
    operators: Vec<String>,
    /// What clients with the client key send over HTTP.
    native: Vec<String>,
    signer: Signer,
    passwords: Passwords,
    sign_outs: SignOutPace,
    pace: Pace,
    sizes: Sizes,
    audit: Option<Audit>,
    failed_sign_ins: AtomicU64,
}

/// How a client says who it is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Credentials<'a> {
    Token(&'a [u8]),
    /// A user's name with a password, or with one of its tokens.
    Password(&'a str, &'a [u8]),
}

/// The name, the password or the token is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wrong;

impl AccessControl {
    /// The access control of a node that accepts these secrets of its cluster, the current one first.
    pub fn new(secrets: &[Secret], audit: Option<Audit>) -> Self {
        let real = || secrets.iter().filter(|secret| !secret.is_empty());
        Self(Arc::new(Inner {
            operators: real().map(Secret::admin_token).collect(),
            native: real().map(|secret| ClientKey::derive(secret).token()).collect(),
            signer: Signer::new(secrets),
            passwords: Passwords::new(),
            sign_outs: SignOutPace::default(),
            pace: Pace::default(),
            sizes: Sizes::default(),
            audit,
            failed_sign_ins: AtomicU64::new(0),
        }))
    }

    /// Whether the cluster has a secret, whose admin token lets operators in that no user can.
    pub(crate) fn has_operator(&self) -> bool {
        !self.0.operators.is_empty()
    }

    /// Who a client with a native connection is before it signs in. Without a secret anybody can connect.
    pub(crate) fn of_native_connection(&self) -> Caller {
        if self.0.native.is_empty() {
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

    /// Finds out who a client at this address is. Wrong passwords take a while.
    pub(crate) async fn sign_in(
        &self,
        access: &Access,
        given: Credentials<'_>,
        from: Option<IpAddr>,
    ) -> Result<Caller, Wrong> {
        let found = match given {
            Credentials::Token(token) => self.of_token(access, token),
            Credentials::Password(name, password) => {
                self.of_password(access, name, password, from).await
            }
        };
        if let Some(caller) = found {
            return Ok(caller);
        }
        self.0.failed_sign_ins.fetch_add(1, Ordering::Relaxed);
        if let Some(audit) = self.audit() {
            // Any other name may be a token or a password in the wrong field.
            let name = match given {
                Credentials::Password(name, _) => name.parse().ok(),
                Credentials::Token(_) => None,
            };
            let name = name.filter(|name: &UserName| name.is_reserved() || access.has_user(name));
            audit.sign_in_failed(name.as_ref(), from);
        }
        Err(Wrong)
    }

    fn of_token(&self, access: &Access, token: &[u8]) -> Option<Caller> {
        let is_one_of = |known: &[String]| known.iter().any(|known| same(token, known.as_bytes()));
        if is_one_of(&self.0.operators) {
            return Some(Caller::Operator);
        }
        if is_one_of(&self.0.native) {
            return Some(Caller::User(UserName::native(), None));
        }
        // A session is no token, or it could begin another one and never end.
        if let Some((Pass::Node(shown), _)) = self.0.signer.read(access, token) {
            return Some(Caller::Node(shown));
        }
        let (name, id) = access.find_by_token(&token_digest(token))?;
        Some(Caller::User(name.clone(), Some(id)))
    }

    async fn of_password(
        &self,
        access: &Access,
        name: &str,
        password: &[u8],
        from: Option<IpAddr>,
    ) -> Option<Caller> {
        // Some programs can only send a name and a password, or a password for `default`.
        let is_meant = |found: &Caller| ["", "default", found.name()].contains(&name);
        if let Some(found) = self.of_token(access, password).filter(is_meant) {
            return Some(found);
        }
        let name: Option<UserName> = name.parse().ok();
        let user = name.as_ref().and_then(|name| access.user(name));
        let id = self.0.passwords.check((name.as_ref(), user), password, from).await?;
        Some(Caller::User(name?, Some(id)))
    }

    /// A text that proves for a while what it says.
    pub(crate) fn sign(&self, access: &Access, pass: &Pass) -> String {
        self.0.signer.sign(access, pass)
    }

    /// The session that a cookie proves; none if this cluster has not signed it, or if it is over.
    pub(crate) fn session(&self, access: &Access, cookie: &[u8]) -> Option<Session> {
        let (pass, id) = self.0.signer.read(access, cookie)?;
        let caller = match pass {
            Pass::Operator if self.has_operator() => Caller::Operator,
            Pass::User(name, secret) => Caller::User(name, Some(secret)),
            Pass::Operator | Pass::Node(_) => return None,
        };
        Some(Session { caller, id }).filter(|session| !session.is_over(access))
    }

    /// Ends a session on all nodes. `node` must not check rights: every user may do this.
    pub(crate) async fn sign_out(
        &self,
        node: &dyn Backend,
        session: &Session,
    ) -> Result<(), AdminError> {
        let name = session.user();
        let _turn = self.0.sign_outs.turn(&name).await;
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

/// What is stored of a token.
pub(crate) fn token_digest(token: &[u8]) -> [u8; 32] {
    blake3::derive_key("stator 2026-12-23 token of a user", token)
}

/// Compares in constant time, so that the duration reveals nothing of a secret.
pub(crate) fn same(given: &[u8], secret: &[u8]) -> bool {
    let differing = given.iter().zip(secret).fold(0, |seen, (a, b)| seen | (a ^ b));
    given.len() == secret.len() && std::hint::black_box(differing) == 0
}

#[cfg(test)]
mod tests;
