use super::*;
use crate::http::problem::Intent;

fn object(raw: &[u8]) -> ObjectKey {
    match parse_resource(raw, Key::MAX_LEN) {
        Ok(Resource::Object(key)) => key,
        other => panic!("{raw:?} names {other:?}"),
    }
}

#[test]
fn decodes_every_byte_exactly_once() {
    let raw = (0..=255).map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>().concat();
    let expected: Vec<u8> = (0..=255).collect();
    assert_eq!(decode(raw.as_bytes()).unwrap(), expected);
    assert_eq!(decode(raw.to_uppercase().as_bytes()).unwrap(), expected);
    assert_eq!(decode(b"%2525+%2B").unwrap(), &b"%25++"[..]);
}

#[test]
fn invalid_escapes_are_rejected() {
    for raw in ["%", "%4", "%zz", "%4g", "a%", "%%41", "%+1", "% 1"] {
        let problem = decode(raw.as_bytes()).expect_err(raw);
        let name = problem.document(Intent::Read).r#type;
        assert!(name.ends_with("path-malformed"), "{name}");
    }
}

#[test]
fn later_slashes_belong_to_key() {
    for (raw, bucket, key) in [
        ("b/k", "b", "k"),
        ("b//k", "b", "/k"),
        ("b/k/", "b", "k/"),
        ("b/a/../b/./c//", "b", "a/../b/./c//"),
        ("b%2Fc/k", "b/c", "k"),
        ("b/%2F", "b", "/"),
    ] {
        let parsed = object(raw.as_bytes());
        assert_eq!(parsed.bucket().as_bytes(), bucket.as_bytes(), "{raw}");
        assert_eq!(parsed.key().as_bytes(), key.as_bytes(), "{raw}");
    }
}

#[test]
fn parses_bare_bucket_and_rejects_empty_names() {
    assert!(
        matches!(parse_resource(b"b", 9), Ok(Resource::Bucket(bucket)) if bucket.as_bytes() == "b")
    );
    for (raw, slug) in [("", "bucket-empty"), ("/k", "bucket-empty"), ("b/", "key-empty")] {
        let problem = parse_resource(raw.as_bytes(), 9).expect_err(raw);
        let name = problem.document(Intent::Read).r#type;
        assert!(name.contains(slug), "{raw}: {name}");
    }
}

#[test]
fn key_limit_is_inclusive_and_counts_decoded_bytes() {
    assert!(parse_resource(b"b/%41%42%43", 3).is_ok());
    assert!(parse_resource(b"b/%41%42%43D", 3).is_err());
    let max_path = [b"b/".to_vec(), vec![b'k'; Key::MAX_LEN]].concat();
    assert!(parse_resource(&max_path, usize::MAX).is_ok());
    assert!(parse_resource(&[max_path, vec![b'k']].concat(), usize::MAX).is_err());
}

#[test]
fn long_target_is_read_from_extension() {
    let mut request = Request::builder().uri("/v1/kv/b/kk").body(()).expect("a request");
    let full_target = Bytes::from_static(b"/v1/kv/b/kkkk?w=1?2");
    request.extensions_mut().insert(LongTarget(full_target));
    let target = Target::from_request(&request);
    assert_eq!(target, Target { path: b"/v1/kv/b/kkkk", query: b"w=1?2" });
    assert_eq!(target.path_after("/v1/kv/"), b"b/kkkk");
}
