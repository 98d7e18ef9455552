//! The messages as Rust, generated from the `.proto` files in `crates/wire/schema`.
//!
//! The code is checked in, so that a build needs no compiler for protobuf. After a change to the schema,
//! `UPDATE_PROTO=1 cargo test -p stator-wire schema` writes it anew.

#[rustfmt::skip]
pub(super) mod client;
#[rustfmt::skip]
pub(super) mod common;
#[rustfmt::skip]
pub(super) mod peer;
