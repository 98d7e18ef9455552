//! Listing cursors: a base64url store key for token order, or `k.` plus a base64url key for key order.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use stator_core::object::Key;
use stator_core::protocol::request::ListPosition;
use stator_core::token::Token;

use crate::http::problem::{Problem, kind};

const KEY_ORDER_PREFIX: &str = "k.";

pub(in crate::http) fn encode(position: &ListPosition) -> String {
    URL_SAFE_NO_PAD.encode(&position.0)
}

/// Decodes a token-order cursor into its leading token and its position.
pub(in crate::http) fn decode(text: &str) -> Result<(Token, ListPosition), Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid())?;
    let token = bytes.first_chunk::<16>().ok_or_else(invalid)?;
    Ok((Token::new(u128::from_be_bytes(*token)), ListPosition(bytes.into())))
}

pub(in crate::http) fn is_key_order(text: &str) -> bool {
    text.starts_with(KEY_ORDER_PREFIX)
}

pub(in crate::http) fn encode_key(key: &Key) -> String {
    format!("{KEY_ORDER_PREFIX}{}", URL_SAFE_NO_PAD.encode(key.as_bytes()))
}

pub(in crate::http) fn decode_key(text: &str) -> Result<Key, Problem> {
    let bytes =
        text.strip_prefix(KEY_ORDER_PREFIX).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    bytes.and_then(|bytes| Key::new(bytes.into()).ok()).ok_or_else(invalid)
}

fn invalid() -> Problem {
    let detail = "after= is not a valid cursor: send one from a line of a listing in the same order, unchanged";
    Problem::new(kind::CURSOR_INVALID, detail)
}
