use http::HeaderValue;
use http::header::ACCEPT;

use super::*;

fn preferred(accepts: &[&str]) -> SiblingFormat {
    let mut headers = HeaderMap::new();
    for accept in accepts {
        headers.append(ACCEPT, HeaderValue::from_str(accept).expect("a header's value"));
    }
    SiblingFormat::preferred(&headers)
}

#[test]
fn json_is_chosen_when_preferred() {
    for accept in [
        "application/json",
        "Application/JSON; charset=utf-8",
        "application/*",
        "application/json, text/plain, */*",
        "multipart/mixed;q=0.5, application/json;q=0.6",
        "multipart/*, application/json",
        "text/html, application/json;q=0.1",
    ] {
        assert_eq!(preferred(&[accept]), SiblingFormat::Json, "{accept}");
    }
    assert_eq!(preferred(&["text/html", "application/json"]), SiblingFormat::Json);
}

#[test]
fn multipart_is_default() {
    for accept in [
        "*/*",
        "multipart/mixed",
        "multipart/mixed, application/json",
        "application/json;q=0",
        "application/json;q=0, */*",
        "application/json;q=0.2, */*",
        "application/json;q=much",
        "application/json;q=NaN",
        "image/png",
        "json",
        "",
    ] {
        assert_eq!(preferred(&[accept]), SiblingFormat::Multipart, "{accept}");
    }
    assert_eq!(preferred(&[]), SiblingFormat::Multipart);
}
