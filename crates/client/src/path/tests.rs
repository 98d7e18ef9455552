use percent_encoding::percent_decode_str;

use super::*;

#[test]
fn all_bytes_round_trip() {
    let key: Vec<u8> = (0..=255).collect();
    let path = object_path(b"carts", &key);
    let encoded = path.strip_prefix("/v1/kv/carts/").expect("the bucket prefix");
    assert!(encoded.bytes().all(|byte| byte.is_ascii_graphic()));
    assert_eq!(percent_decode_str(encoded).collect::<Vec<u8>>(), key);
    assert!(path.parse::<http::uri::PathAndQuery>().is_ok());
}

#[test]
fn dots_and_slashes_do_not_form_segments() {
    assert_eq!(object_path(b"b", b"../a//b"), "/v1/kv/b/..%2Fa%2F%2Fb");
    assert_eq!(object_path(b"a/b", b"100%"), "/v1/kv/a%2Fb/100%25");
    assert_eq!(object_path(b"b", b".."), "/v1/kv/b?key=%2E%2E");
    assert_eq!(direct_path(b"b", b".."), "/v1/kv/b/..");
}

#[test]
fn query_omits_unset_parameters() {
    let query = Query::default().with("r", None).with("w", Some("2".into()));
    assert_eq!(query.with("after", Some("a+b=".into())).append_to("/p"), "/p?w=2&after=a%2Bb%3D");
    assert_eq!(Query::default().with("r", None).append_to("/p"), "/p");
}
