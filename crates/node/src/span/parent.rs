//! Parses the W3C Trace Context `traceparent` header, which links a request to the client's trace.

use super::{SpanId, SpanIds, TraceId};

/// A client's span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The client's span that is the parent of the request.
    pub name: SpanIds,
    /// Whether the client records its trace.
    pub sampled: bool,
}

impl TraceParent {
    /// Parses `version-trace-span-flags`, or returns `None` if the header is malformed. For future versions,
    /// only the first four fields are read, as the standard requires.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let mut fields = text.split('-');
        let version = parse_hex(fields.next()?, 2)?;
        let trace = TraceId::new(parse_hex(fields.next()?, 32)?)?;
        let span = SpanId::new(parse_hex(fields.next()?, 16)? as u64)?;
        let flags = parse_hex(fields.next()?, 2)?;
        let is_supported = version == 0 && fields.next().is_none() || (1..0xff).contains(&version);
        is_supported.then_some(Self { name: SpanIds { trace, span }, sampled: flags & 1 == 1 })
    }
}

/// Parses exactly this many lower-case hex digits.
fn parse_hex(text: &str, digits: usize) -> Option<u128> {
    let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    (text.len() == digits && is_hex).then(|| u128::from_str_radix(text, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_and_rejects_invalid_traceparent() {
        let text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let parent = TraceParent::parse(text.as_bytes()).expect(text);
        assert_eq!(parent.name.trace.get(), 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        assert_eq!(parent.name.span.get(), 0xb7ad_6b71_6920_3331);
        assert!(parent.sampled);
        let unsampled = text.replace("-01", "-02");
        assert!(!TraceParent::parse(unsampled.as_bytes()).expect("well formed").sampled);
        let future_version = format!("01{}-more", &text[2..]);
        assert_eq!(TraceParent::parse(future_version.as_bytes()), Some(parent));
        let no_span = text.replace("b7ad6b7169203331", "0000000000000000");
        let (forbidden, long) = (format!("ff{}", &text[2..]), format!("{text}-more"));
        let upper = text.to_uppercase();
        for bad in ["", "00", &text[..54], &no_span, &forbidden, &long, &upper, "é-é-é-é"] {
            assert_eq!(TraceParent::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
