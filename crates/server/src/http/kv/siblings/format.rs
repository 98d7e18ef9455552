//! Content negotiation for sibling responses.

use http::HeaderMap;

use crate::http::accept;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum SiblingFormat {
    Multipart,
    Json,
}

impl SiblingFormat {
    /// The format that the request prefers; multipart by default.
    pub(in super::super) fn preferred(headers: &HeaderMap) -> Self {
        let json = accept::preference(headers, "application", "json");
        let multipart = accept::preference(headers, "multipart", "mixed");
        if json.0 > 0 && json > multipart { Self::Json } else { Self::Multipart }
    }

    /// The format's name, which is mixed into entity tags so that they differ between formats.
    pub(in super::super) const fn name(self) -> &'static str {
        match self {
            Self::Multipart => "multipart",
            Self::Json => "json",
        }
    }
}

#[cfg(test)]
mod tests;
