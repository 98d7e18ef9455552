//! Rate-limits sign-outs. Every node persists each one, so a user who signs out in a loop could otherwise
//! keep membership busy.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::access::UserName;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

/// The minimum time between two sign-outs by one user on this node.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// When each user may sign out next.
#[derive(Debug, Default)]
pub(super) struct SignOutLimiter(Mutex<HashMap<UserName, Arc<AsyncMutex<Instant>>>>);

impl SignOutLimiter {
    /// Waits until the user may sign out. The returned guard blocks the user's other sign-outs.
    pub(super) async fn acquire(&self, name: &UserName) -> OwnedMutexGuard<Instant> {
        let next_allowed = {
            let mut users = self.0.lock();
            let now = Instant::now();
            users.retain(|_, next_allowed| {
                Arc::strong_count(next_allowed) > 1
                    || next_allowed.try_lock().is_ok_and(|next_allowed| *next_allowed > now)
            });
            Arc::clone(users.entry(name.clone()).or_insert_with(|| Arc::new(now.into())))
        };
        let mut next_allowed = next_allowed.lock_owned().await;
        sleep_until(*next_allowed).await;
        *next_allowed = Instant::now() + INTERVAL;
        next_allowed
    }
}
