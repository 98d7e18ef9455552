//! Password verification. Hashing is deliberately expensive, so that a stolen hash is of little use.
//!
//! Hashes are computed on blocking threads, a few at a time, so that shards never stall. A correct password
//! is cached under a digest keyed with a per-process secret, so checking it again is free. A wrong password
//! is rejected after a delay, which also blocks the next attempt for the same user and address. Guessing thus
//! costs the attacker's time, not the node's. A password that is known to be wrong is no guess, so it blocks
//! nobody, or clients with an outdated one would lock out those with the new one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use parking_lot::Mutex;
use stator_core::access::{PasswordHash, Secret, SecretId, User, UserName};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::constant_time_eq;

/// The cost of a hash: memory in KiB, and the number of passes over it.
const COST: (u32, u32) = (19 * 1024, 2);
const MAX_CONCURRENT_HASHES: usize = 2;
/// The time it takes to reject a wrong password, whether or not the user exists.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// The cache is cleared when it reaches this many entries.
const CACHE_CAPACITY: usize = 10_000;

pub(super) struct Passwords {
    key: [u8; 32],
    hash_permits: Arc<Semaphore>,
    /// Cached results, by the keyed digest of user name and password.
    cache: Arc<Mutex<HashMap<[u8; 32], CacheEntry>>>,
    /// Attempts in progress, by address and user.
    attempts: Mutex<HashMap<(Option<IpAddr>, String), AttemptLock>>,
}

/// Serialises the password attempts for one address and user.
type AttemptLock = Arc<AsyncMutex<()>>;

#[derive(Clone, PartialEq, Eq)]
enum CacheEntry {
    Valid(SecretId),
    InvalidFor(Vec<SecretId>),
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passwords(…)")
    }
}

/// Hashes a password for storage.
pub(crate) fn hash_password(password: &[u8], salt: [u8; 16]) -> PasswordHash {
    let (memory_kib, passes) = COST;
    let mut stored = PasswordHash { salt, memory_kib, passes, hash: [0; 32] };
    stored.hash = hash_like(&stored, password).expect("the cost is within Argon2's bounds");
    stored
}

/// Hashes `password` with the salt and cost parameters of `template`.
fn hash_like(template: &PasswordHash, password: &[u8]) -> Option<[u8; 32]> {
    let params = Params::new(template.memory_kib, template.passes, 1, Some(32)).ok()?;
    let mut hash = [0; 32];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(password, &template.salt, &mut hash)
        .ok()?;
    Some(hash)
}

/// Finds the stored hash that matches `password`. Consecutive hashes with the same salt and cost share one
/// computation.
fn find_match(passwords: &[(SecretId, PasswordHash)], password: &[u8]) -> Option<SecretId> {
    let mut last: Option<(&PasswordHash, [u8; 32])> = None;
    passwords.iter().find_map(|(id, stored)| {
        let has_same_params = |template: &PasswordHash| {
            (template.salt, template.memory_kib, template.passes)
                == (stored.salt, stored.memory_kib, stored.passes)
        };
        let hash = match last {
            Some((template, hash)) if has_same_params(template) => hash,
            _ => hash_like(stored, password)?,
        };
        last = Some((stored, hash));
        constant_time_eq(&hash, &stored.hash).then_some(*id)
    })
}

impl Passwords {
    pub(super) fn new() -> Self {
        Self {
            key: crate::access::random(),
            hash_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)),
            cache: Arc::default(),
            attempts: Mutex::default(),
        }
    }

    /// Returns the id of the user's matching password. If there is none, or no such user, returns `None`
    /// after a delay.
    pub(super) async fn check(
        &self,
        name: Option<&UserName>,
        user: Option<&User>,
        password: &[u8],
        client_ip: Option<IpAddr>,
    ) -> Option<SecretId> {
        let name = name.map_or("", UserName::as_str);
        let hashes: Vec<(SecretId, PasswordHash)> = user
            .into_iter()
            .flat_map(|user| &user.secrets)
            .filter_map(|(id, secret)| match secret {
                Some(Secret::Password(hash)) => Some((*id, hash.clone())),
                _ => None,
            })
            .collect();
        let ids: Vec<SecretId> = hashes.iter().map(|(id, _)| *id).collect();
        let digest = self.digest(name, password);
        let cached =
            || self.cache.lock().get(&digest).filter(|entry| entry.applies_to(&ids)).cloned();
        let mut entry = cached();
        if entry.is_none() {
            let turn = self.attempt_lock(client_ip, name).lock_owned().await;
            entry = cached();
            if entry.is_none() {
                return self.verify(turn, digest, hashes, password).await;
            }
        }
        if let Some(CacheEntry::Valid(id)) = entry {
            return Some(id);
        }
        sleep(FAILURE_DELAY).await;
        None
    }

    /// Hashes a new password. Once begun, the attempt keeps its `turn` even if the client leaves, so that
    /// disconnecting doesn't speed up guessing.
    async fn verify(
        &self,
        turn: OwnedMutexGuard<()>,
        digest: [u8; 32],
        hashes: Vec<(SecretId, PasswordHash)>,
        password: &[u8],
    ) -> Option<SecretId> {
        let (password, cache, started_at) =
            (password.to_vec(), Arc::clone(&self.cache), Instant::now());
        let ids = hashes.iter().map(|(id, _)| *id).collect();
        let permit = match hashes[..] {
            [] => None,
            // `acquire` fails only if the semaphore is closed, and this one never is.
            _ => Arc::clone(&self.hash_permits).acquire_owned().await.ok(),
        };
        let attempt = tokio::spawn(async move {
            let secret_id = match permit {
                Some(_permit) => {
                    spawn_blocking(move || find_match(&hashes, &password)).await.ok()?
                }
                None => None,
            };
            {
                let mut cache = cache.lock();
                if cache.len() >= CACHE_CAPACITY {
                    cache.clear();
                }
                cache.insert(
                    digest,
                    secret_id.map_or(CacheEntry::InvalidFor(ids), CacheEntry::Valid),
                );
            }
            if secret_id.is_none() {
                sleep_until(started_at + FAILURE_DELAY).await;
            }
            drop(turn);
            secret_id
        });
        attempt.await.ok().flatten()
    }

    fn digest(&self, name: &str, password: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(name.as_bytes()).update(b"\0").update(password);
        hasher.finalize().into()
    }

    fn attempt_lock(&self, client_ip: Option<IpAddr>, name: &str) -> AttemptLock {
        let mut attempts = self.attempts.lock();
        if attempts.len() == attempts.capacity() {
            attempts.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        Arc::clone(attempts.entry((client_ip, name.to_owned())).or_default())
    }
}

impl CacheEntry {
    /// Whether this entry still applies to a user with these passwords.
    fn applies_to(&self, ids: &[SecretId]) -> bool {
        match self {
            Self::Valid(id) => ids.contains(id),
            Self::InvalidFor(checked_ids) => checked_ids == ids,
        }
    }
}
