//! Rust message types generated from the `.proto` files in `crates/wire/schema`.
//!
//! The code is checked in, so that builds don't need a protobuf compiler. After changing the schema,
//! regenerate it with `UPDATE_PROTO=1 .ci/schemas`.

#[rustfmt::skip]
pub(super) mod client;
#[rustfmt::skip]
pub(super) mod common;
#[rustfmt::skip]
pub(super) mod peer;
