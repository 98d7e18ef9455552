//! A limit on something that outlives requests, such as subscriptions, with a share for each user.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use stator_core::admission::UserId;

/// Each user must leave `max / OTHER_USERS_DIVISOR` to the others.
pub(crate) const OTHER_USERS_DIVISOR: usize = 8;

/// Clones share the budget.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Mutex<Usage>>);

#[derive(Debug)]
struct Usage {
    max: usize,
    total: usize,
    by_user: HashMap<UserId, usize>,
}

/// A part of a budget, which is returned when it is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    budget: Budget,
    user: UserId,
    amount: usize,
}

impl Budget {
    pub(crate) fn new(max: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage { max, total: 0, by_user: HashMap::new() })))
    }

    /// Returns `None` if the budget or the user's share is too small.
    pub(crate) fn lease(&self, user: UserId, amount: usize) -> Option<Lease> {
        let mut lease = Lease { budget: self.clone(), user, amount: 0 };
        lease.resize(amount).then_some(lease)
    }

    pub(crate) fn used_by(&self, user: UserId) -> usize {
        self.0.lock().by_user.get(&user).copied().unwrap_or(0)
    }
}

impl Lease {
    /// Returns `false`, and changes nothing, if the lease can't grow to `amount`.
    pub(crate) fn resize(&mut self, amount: usize) -> bool {
        let usage = &mut *self.budget.0.lock();
        let old = usage.by_user.get(&self.user).copied().unwrap_or(0);
        let (total, new) = (usage.total - self.amount + amount, old - self.amount + amount);
        let has_users = self.user != UserId::default();
        let share = usage.max - if has_users { usage.max / OTHER_USERS_DIVISOR } else { 0 };
        if total > usage.max || new > share {
            return false;
        }
        match new {
            0 => usage.by_user.remove(&self.user),
            _ => usage.by_user.insert(self.user, new),
        };
        (usage.total, self.amount) = (total, amount);
        true
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_leaves_an_eighth_to_others() {
        let (budget, ann, bob) = (Budget::new(80), UserId(1), UserId(2));
        let mut lease = budget.lease(ann, 70).expect("within the share");
        assert!(!lease.resize(71) && budget.lease(ann, 1).is_none());
        assert!(budget.lease(bob, 11).is_none() && budget.lease(bob, 10).is_some());
        drop(lease);
        assert!(budget.lease(UserId::default(), 80).is_some(), "without users, there is no share");
    }
}
