//! CSRF protection: checks that a form was submitted from a console page. Browsers send the origin, and pages
//! can't forge it. Without this check, any site open in a user's browser could write here.

use http::HeaderMap;

use crate::http::guard;
use crate::http::problem::{Problem, kind};

/// Refuses forms that don't come from exactly this host and port, or from the proxy in front of it.
pub(super) fn check(headers: &HeaderMap) -> Result<(), Problem> {
    if guard::is_same_origin(headers, None) == Some(true) {
        return Ok(());
    }
    let detail = "the form was not sent from a page of this console, so nothing was done: open the \
                  console and send it from there; programs should use /v1";
    Err(Problem::new(kind::FOREIGN_ORIGIN, detail))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::{HOST, ORIGIN};

    use super::*;

    #[test]
    fn forms_require_same_origin() {
        let is_allowed = |origin: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("127.0.0.1:7411"));
            if let Some(origin) = origin {
                headers.insert(ORIGIN, HeaderValue::from_str(origin).expect("a header"));
            }
            check(&headers).is_ok()
        };
        assert!(is_allowed(Some("http://127.0.0.1:7411")));
        for foreign in ["http://127.0.0.1:7421", "http://evil.example", "null", "http://127.0.0.1"]
        {
            assert!(!is_allowed(Some(foreign)), "{foreign}");
        }
        assert!(!is_allowed(None), "browsers always send the origin");
    }
}
