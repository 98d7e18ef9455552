//! The text encoding of contexts: base64url. Padding is omitted on output and optional on input.

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, URL_SAFE_NO_PAD};
use stator_core::object::context::SealedContext;

const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub fn encode(context: &SealedContext) -> String {
    URL_SAFE_NO_PAD.encode(context.to_bytes())
}

/// Decodes a context. Returns `None` if `text` is not base64url.
pub fn decode(text: &[u8]) -> Option<SealedContext> {
    LENIENT_BASE64.decode(text).ok().map(|bytes| SealedContext::new(bytes.into()))
}
