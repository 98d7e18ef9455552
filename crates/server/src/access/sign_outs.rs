//! Paces sign-outs. Every node saves each of them, so a user who signs out in a loop must not keep membership busy.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stator_core::access::UserName;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

/// The time between two sign-outs of one user at this node.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// When each user may sign out next.
#[derive(Debug, Default)]
pub(super) struct SignOutPace(Mutex<HashMap<UserName, Arc<AsyncMutex<Instant>>>>);

impl SignOutPace {
    /// Waits for a user's turn, which lasts until the guard is dropped.
    pub(super) async fn turn(&self, name: &UserName) -> OwnedMutexGuard<Instant> {
        let next = {
            let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            users.retain(|_, next| {
                Arc::strong_count(next) > 1 || next.try_lock().is_ok_and(|next| *next > now)
            });
            Arc::clone(users.entry(name.clone()).or_insert_with(|| Arc::new(now.into())))
        };
        let mut next = next.lock_owned().await;
        sleep_until(*next).await;
        *next = Instant::now() + INTERVAL;
        next
    }
}
