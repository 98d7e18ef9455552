//! The stylesheet, script and icon, embedded in the binary and served with strong ETags.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::body::Body;
use axum::response::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::layout;

pub(super) struct Asset {
    name: &'static str,
    content_type: &'static str,
    content: &'static str,
}

const ASSETS: [Asset; 3] = [
    Asset {
        name: "style.css",
        content_type: "text/css; charset=utf-8",
        content: include_str!("style.css"),
    },
    Asset {
        name: "console.js",
        content_type: "text/javascript; charset=utf-8",
        content: include_str!("console.js"),
    },
    Asset { name: "icon.svg", content_type: "image/svg+xml", content: include_str!("icon.svg") },
];

pub(super) fn find(name: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|asset| asset.name == name)
}

impl Asset {
    /// A strong ETag derived from the content.
    fn etag(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.content.hash(&mut hasher);
        format!("\"{:016x}\"", hasher.finish())
    }

    pub(super) fn response(&self, request_headers: &HeaderMap) -> Response {
        let tag = self.etag();
        let is_cached = request_headers.get_all(IF_NONE_MATCH).iter().any(|header| {
            header
                .to_str()
                .is_ok_and(|list| list.split(',').any(|candidate| candidate.trim() == tag))
        });
        let mut response = Response::new(Body::from(if is_cached { "" } else { self.content }));
        if is_cached {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        }
        let headers = response.headers_mut();
        layout::add_security_headers(headers);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(ETAG, HeaderValue::from_str(&tag).expect("hex in quotes"));
        response
    }
}
