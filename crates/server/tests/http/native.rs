//! The API of native clients.

mod abandoned;
mod bounds;
mod calls;
mod client;
mod sessions;
mod strangers;

use std::sync::Arc;

use stator_core::protocol::request::Operation;

use crate::fake::Fake;

/// A node at which gets of keys that begin with `slow` wait.
fn slow_at_some() -> Arc<Fake> {
    let is_slow = |operation: &Operation| match operation {
        Operation::Get { key, .. } => key.key().as_bytes().starts_with(b"slow"),
        _ => false,
    };
    Fake::new().gated(is_slow)
}
