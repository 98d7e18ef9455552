//! The native protocol.

mod abandoned;
mod bad_input;
mod bounds;
mod calls;
mod client;
mod sessions;

use std::sync::Arc;

use stator_core::protocol::request::Operation;

use crate::fake::Fake;

/// A node that blocks gets of keys that start with `slow`.
fn fake_with_slow_keys() -> Arc<Fake> {
    let is_slow = |operation: &Operation| match operation {
        Operation::Get { key, .. } => key.key().as_bytes().starts_with(b"slow"),
        _ => false,
    };
    Fake::new().gated(is_slow)
}
