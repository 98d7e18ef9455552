use stator_core::identity::ActorId;
use stator_core::object::{Content, Metadata};
use stator_core::time::Stamp;
use stator_core::version::Dot;

use super::*;

fn sibling(bytes: &[u8]) -> Sibling {
    let value = Value { bytes: Bytes::copy_from_slice(bytes), metadata: Metadata::default() };
    let dot = Dot { actor: ActorId::new(1), counter: 1 };
    Sibling::new(dot, Stamp::default(), Content::Value(value))
}

#[test]
fn boundary_avoids_collisions_with_values() {
    let digest = ObjectDigest::new([7; 16]);
    let plain = sibling(b"innocent");
    let first = boundary(&[&plain], &digest);
    let second = boundary(&[&plain, &sibling(first.as_bytes())], &digest);
    let both = [sibling(second.as_bytes()), sibling(format!("x{first}y").as_bytes())];
    let third = boundary(&both.each_ref(), &digest);
    assert!(first != second && third != first && third != second);
}

#[test]
fn boundary_is_valid_mime() {
    let boundary = boundary(&[], &ObjectDigest::new([255; 16]));
    assert!(boundary.len() <= 70, "RFC 2046 allows 70 characters");
    assert!(boundary.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'));
}

#[test]
fn header_names_use_title_case() {
    for (name, expected) in [("etag", "ETag"), ("content-type", "Content-Type"), ("x", "X")] {
        let name = HeaderName::from_static(name);
        assert_eq!(title_case(&name), expected);
    }
}
