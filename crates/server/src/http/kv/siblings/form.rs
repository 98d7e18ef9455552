//! The two forms of siblings, and which one a request prefers.

use http::HeaderMap;

use crate::http::accept;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Form {
    Multipart,
    Json,
}

impl Form {
    /// The form that the request prefers; multipart by default.
    pub(in super::super) fn preferred(headers: &HeaderMap) -> Self {
        let json = accept::wanted(headers, "application", "json");
        let multipart = accept::wanted(headers, "multipart", "mixed");
        if json.0 > 0 && json > multipart { Self::Json } else { Self::Multipart }
    }

    /// Distinguishes the entity tags of the two forms.
    pub(in super::super) const fn name(self) -> &'static str {
        match self {
            Self::Multipart => "multipart",
            Self::Json => "json",
        }
    }
}

#[cfg(test)]
mod tests;
