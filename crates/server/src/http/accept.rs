//! Content negotiation with the `Accept` header (RFC 9110, 12.5.1).

use http::HeaderMap;
use http::header::ACCEPT;

/// The preference for a media type: its quality in thousandths, then the specificity of the matching range.
pub(super) type Preference = (u16, u8);

/// Returns the client's preference for a media type, based on the most specific matching range.
pub(super) fn preference(headers: &HeaderMap, kind: &str, subkind: &str) -> Preference {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let matches = values.flat_map(|value| value.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let (range_type, range_subtype) = parts.next()?.split_once('/')?;
        let specificity = match (range_type, range_subtype) {
            ("*", "*") => 1,
            (_, "*") if range_type.eq_ignore_ascii_case(kind) => 2,
            _ if range_type.eq_ignore_ascii_case(kind)
                && range_subtype.eq_ignore_ascii_case(subkind) =>
            {
                3
            }
            _ => return None,
        };
        Some((specificity, quality(parts)))
    });
    matches.max().map_or((0, 0), |(specificity, quality)| (quality, specificity))
}

fn quality<'a>(mut parameters: impl Iterator<Item = &'a str>) -> u16 {
    let value = parameters.find_map(|text| text.strip_prefix("q=").or(text.strip_prefix("Q=")));
    let quality = value.map_or(Ok(1.0), str::parse::<f32>);
    (quality.unwrap_or(0.0).clamp(0.0, 1.0) * 1000.0) as u16
}
