//! Tracks the latest context of each key, for protocols whose puts carry a causal context.
//!
//! Invariant: only one connection at a time writes a key, and it passes the context of the previous put. The
//! measured puts therefore never create siblings, even on hot keys.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};
use stator_client::Context;

const STRIPES: usize = 64;

/// The latest context of each key, and which keys are being written.
#[derive(Debug)]
pub(crate) struct Ledger {
    key_count: u32,
    stripes: Vec<Mutex<HashMap<u32, KeyState>>>,
}

#[derive(Debug)]
enum KeyState {
    /// No put is in progress.
    Free(Context),
    /// A connection is putting the key.
    Claimed,
}

impl Ledger {
    /// Creates an empty ledger for `key_count` keys.
    pub(crate) fn new(key_count: u32) -> Self {
        Self { key_count, stripes: (0..STRIPES).map(|_| Mutex::default()).collect() }
    }

    /// Claims `key`, or the next free key if it is taken. The claim carries the context of the key's last
    /// put. A free key always exists, because keys outnumber claims. Keys beyond the ledger's range wrap
    /// around.
    pub(crate) fn claim(&self, key: u32) -> Claim<'_> {
        let key = key % self.key_count;
        let candidates = (key..self.key_count).chain(0..key);
        for key in candidates {
            let mut stripe = self.stripe(key);
            if matches!(stripe.get(&key), Some(KeyState::Claimed)) {
                continue;
            }
            let context = match stripe.insert(key, KeyState::Claimed) {
                Some(KeyState::Free(context)) => Some(context),
                _ => None,
            };
            return Claim { ledger: self, key, context };
        }
        unreachable!("a load has fewer connections than keys")
    }

    /// Stores the context that a read returned.
    pub(crate) fn set_context(&self, key: u32, context: Context) {
        self.stripe(key).insert(key, KeyState::Free(context));
    }

    fn stripe(&self, key: u32) -> MutexGuard<'_, HashMap<u32, KeyState>> {
        self.stripes[key as usize % STRIPES].lock()
    }
}

/// Exclusive permission to put a key, released on drop.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    ledger: &'a Ledger,
    pub(crate) key: u32,
    /// The context for the next put. The holder replaces it with the context that the put returns.
    pub(crate) context: Option<Context>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut stripe = self.ledger.stripe(self.key);
        match self.context.take() {
            Some(context) => stripe.insert(self.key, KeyState::Free(context)),
            None => stripe.remove(&self.key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(text: &str) -> Context {
        Context(text.to_owned())
    }

    #[test]
    fn claim_skips_claimed_keys() {
        let ledger = Ledger::new(4);
        let claims = [3, 3, 0].map(|key| ledger.claim(key));
        assert_eq!(claims.each_ref().map(|claim| claim.key), [3, 0, 1]);
        drop(claims);
        assert_eq!(ledger.claim(3).key, 3);
    }

    #[test]
    fn claim_returns_previous_context() {
        let ledger = Ledger::new(4);
        let mut claim = ledger.claim(2);
        assert_eq!(claim.context, None);
        claim.context = Some(context("first"));
        drop(claim);
        assert_eq!(ledger.claim(2).context, Some(context("first")));
        // Dropping a claim unchanged, as after a failed put, preserves the context.
        assert_eq!(ledger.claim(2).context, Some(context("first")));
        ledger.set_context(2, context("read"));
        assert_eq!(ledger.claim(2).context, Some(context("read")));
        assert_eq!(ledger.claim(1).context, None);
    }
}
