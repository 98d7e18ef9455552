//! The values that simulated clients store. Each repeats its call id every eight bytes and in its metadata,
//! so invented, truncated and mixed values are all detected.

use bytes::{BufMut, Bytes, BytesMut};
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::NewValue;

const LENGTH_KEY: &[u8] = b"length";

/// The sequence number of a client call within a run. A write embeds it in its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Builds the `len`-byte value that `call` writes.
pub fn payload(call: CallId, len: usize) -> NewValue {
    let mut bytes = BytesMut::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.put_u64(call.0);
    }
    bytes.truncate(len);
    Content::Value(Value {
        bytes: bytes.freeze(),
        metadata: Metadata {
            content_type: Bytes::from(format!("sim/{}", call.0)),
            user: vec![(Bytes::from_static(LENGTH_KEY), Bytes::from(len.to_string()))],
            expires_at: None,
        },
    })
    .into()
}

/// Validates a value and returns the call that wrote it.
pub fn verify_payload(value: &Value) -> Result<CallId, String> {
    let number = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse::<u64>().ok();
    let call = value
        .metadata
        .content_type
        .strip_prefix(b"sim/")
        .and_then(number)
        .ok_or_else(|| format!("its type {:?} names no write", value.metadata.content_type))?;
    let len = match &value.metadata.user[..] {
        [(name, len)] if name == LENGTH_KEY => number(len),
        _ => None,
    };
    if len != Some(value.bytes.len() as u64) {
        return Err(format!(
            "write #{call} has {} bytes and should have {len:?}",
            value.bytes.len()
        ));
    }
    let expected = call.to_be_bytes();
    if value.bytes.chunks(8).any(|chunk| chunk != &expected[..chunk.len()]) {
        return Err(format!("write #{call} has bytes of another write"));
    }
    Ok(CallId(call))
}

#[cfg(test)]
mod tests;
