//! Request ids, which let a client and an operator refer to the same request. They appear in responses,
//! problem documents and the node's log.
//!
//! Each API handles a request within [`RequestTag::scope`], so that logging code can get the tag without an
//! extra parameter. Tags are purely diagnostic and never affect behaviour.

use std::fmt;

/// The longest tag that a client may choose, in bytes.
const MAX_LEN: usize = 64;

tokio::task_local! {
    static CURRENT: RequestTag;
}

/// A request id of 1 to 64 letters, digits, dots, dashes and underscores, stored inline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RequestTag {
    bytes: [u8; MAX_LEN],
    len: u8,
    /// The client's span, if the request is part of a client's trace.
    #[cfg(feature = "otlp")]
    parent: Option<crate::TraceParent>,
}

impl RequestTag {
    /// Parses a client-supplied tag. Returns `None` if it is empty, too long, or has invalid characters.
    pub fn parse(input: &[u8]) -> Option<Self> {
        let is_allowed =
            |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        if input.is_empty() || input.len() > MAX_LEN || !input.iter().all(is_allowed) {
            return None;
        }
        let mut bytes = [0; MAX_LEN];
        bytes[..input.len()].copy_from_slice(input);
        Some(Self::new(bytes, input.len() as u8))
    }

    /// Formats a number as a tag of 16 hex digits.
    pub fn from_u64(number: u64) -> Self {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut bytes = [0; MAX_LEN];
        for (index, byte) in bytes[..16].iter_mut().enumerate() {
            *byte = DIGITS[(number >> (60 - 4 * index)) as usize & 15];
        }
        Self::new(bytes, 16)
    }

    const fn new(bytes: [u8; MAX_LEN], len: u8) -> Self {
        Self {
            bytes,
            len,
            #[cfg(feature = "otlp")]
            parent: None,
        }
    }

    /// Sets the client's span as the request's parent.
    #[cfg(feature = "otlp")]
    pub const fn with_parent(self, parent: Option<crate::TraceParent>) -> Self {
        Self { parent, ..self }
    }

    /// The client's parent span, if it sent one.
    #[cfg(feature = "otlp")]
    pub const fn parent(&self) -> Option<crate::TraceParent> {
        self.parent
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("a tag is made of ASCII characters")
    }

    /// Runs `work` with this tag as the current one.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// The tag of the request that the current task works on, if any.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|tag| *tag).ok()
    }
}

impl fmt::Debug for RequestTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestTag({})", self.as_str())
    }
}

impl fmt::Display for RequestTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_validates_length_and_characters() {
        for good in ["a", "0af7651916cd43dd8448eb211c80319c", "req-1_2.3", &"x".repeat(64)] {
            assert_eq!(RequestTag::parse(good.as_bytes()).expect(good).as_str(), good);
        }
        for bad in ["", "two words", "a\nb", "\"quoted\"", "é", &"x".repeat(65)] {
            assert_eq!(RequestTag::parse(bad.as_bytes()), None, "{bad:?}");
        }
    }

    #[test]
    fn formats_number_as_sixteen_hex_digits() {
        assert_eq!(RequestTag::from_u64(0x1f).as_str(), "000000000000001f");
        assert_eq!(RequestTag::from_u64(0xfedc_ba98_7654_3210).as_str(), "fedcba9876543210");
    }

    #[tokio::test]
    async fn each_scope_sees_its_own_tag() {
        assert_eq!(RequestTag::current(), None);
        let tag_in_scope =
            |number| RequestTag::from_u64(number).scope(async { RequestTag::current() });
        let tags = tokio::join!(tag_in_scope(1), tag_in_scope(2));
        assert_eq!(tags, (Some(RequestTag::from_u64(1)), Some(RequestTag::from_u64(2))));
    }
}
