use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::object::ObjectDigest;
use stator_core::protocol::request::ReplicaCounts;
use stator_core::version::Dot;

use super::*;

fn value(bytes: &'static [u8]) -> Content {
    let metadata = Metadata {
        content_type: Bytes::from_static(b"text/x"),
        user: vec![(Bytes::from_static(b"colour"), Bytes::from_static(b"red"))],
        expires_at: None,
    };
    Content::Value(Value { bytes: Bytes::from_static(bytes), metadata })
}

fn response(contents: impl IntoIterator<Item = Content>) -> ObjectResponse {
    let sibling = |(counter, content)| ResponseSibling {
        dot: Dot { actor: ActorId::new(10), counter },
        written_at: WallTime::from_millis(784_111_777_000),
        content,
    };
    ObjectResponse {
        siblings: (1..).zip(contents).map(sibling).collect(),
        context: Some(SealedContext::new(Bytes::from_static(b"\xff\xfecontext"))),
        digest: ObjectDigest::new([0xd1; 16]),
        replicas: ReplicaCounts::default(),
        deletions: 0,
    }
}

fn context() -> Context {
    Context("__5jb250ZXh0".to_owned())
}

#[test]
fn single_value_converts_as_over_http() {
    let Fetched::Object(object) = fetched(response([value(b"milk")])) else { panic!("one value") };
    assert_eq!(object.value, "milk");
    let head = Head {
        context: Some(context()),
        content_type: Some("text/x".to_owned()),
        etag: Some(format!("\"{}\"", "d1".repeat(16))),
        written_at: Some("Sun, 06 Nov 1994 08:49:37 GMT".to_owned()),
        meta: vec![("colour".to_owned(), "red".to_owned())],
        deletions: 0,
    };
    assert_eq!(object.head, head);
}

#[test]
fn legacy_duplicates_and_tombstones_collapse_to_object() {
    let Fetched::Object(object) =
        fetched(response([value(b"milk"), Content::Tombstone, value(b"milk")]))
    else {
        panic!("one value")
    };
    assert_eq!((object.value, object.head.deletions), (Bytes::from("milk"), 1));
}

#[test]
fn several_values_are_siblings() {
    let result = fetched(response([value(b"milk"), Content::Tombstone, value(b"tea")]));
    let Fetched::Siblings(Siblings { context: actual_context, siblings }) = result else {
        panic!("two")
    };
    assert_eq!(actual_context, Some(context()));
    assert_eq!(siblings[0].value, "milk");
    assert_eq!(siblings[0].etag.as_deref(), Some("\"000000000000000a-1\""));
    assert_eq!(siblings[0].written_at.as_deref(), Some("1994-11-06T08:49:37.000Z"));
    assert!(siblings[1].deleted && siblings[1].content_type.is_none());
}

#[test]
fn only_tombstones_is_not_found_with_context() {
    for tombstones in [1, 2] {
        let result = fetched(response(std::iter::repeat_n(Content::Tombstone, tombstones)));
        assert_eq!(result, Fetched::NotFound { context: Some(context()) });
    }
    let unwritten = ObjectResponse { context: None, ..response([]) };
    assert_eq!(fetched(unwritten), Fetched::NotFound { context: None });
}

#[test]
fn context_padding_is_optional() {
    for text in ["_w", "_w=="] {
        assert_eq!(
            decode_context(&Context(text.to_owned())).expect("base64url").to_bytes(),
            b"\xff"[..]
        );
    }
    for text in ["", "!", "a b"] {
        let error = decode_context(&Context(text.to_owned())).expect_err("no context");
        assert!(error.to_string().contains("context-invalid"), "{error}");
    }
}

#[test]
fn metadata_is_normalized_as_over_http() {
    let object = NewObject {
        meta: vec![
            ("Size".to_owned(), "large".to_owned()),
            ("colour".to_owned(), "red".to_owned()),
            ("COLOUR".to_owned(), "blue".to_owned()),
        ],
        ..NewObject::default()
    };
    let Ok(Content::Value(value)) = content(&object) else { panic!("it can be stored") };
    let user: Vec<_> =
        value.metadata.user.iter().map(|(name, text)| (&name[..], &text[..])).collect();
    assert_eq!(user, [(&b"colour"[..], &b"red, blue"[..]), (b"size", b"large")]);
    for (name, text) in [("no name", "x"), ("", "x"), ("name", "two\nlines")] {
        let meta = vec![(name.to_owned(), text.to_owned())];
        let result = content(&NewObject { meta, ..NewObject::default() });
        assert!(matches!(result, Err(ClientError::Invalid(_))), "{name:?}: {result:?}");
    }
}

#[test]
fn timeout_and_ttl_are_validated_as_over_http() {
    let options = |timeout| RequestOptions { timeout, ..RequestOptions::default() };
    assert_eq!(timeout(&options(None)).expect("the default"), SERVER_TIMEOUT);
    for invalid in [Duration::ZERO, Duration::from_millis(10_001)] {
        let error = timeout(&options(Some(invalid))).expect_err("out of bounds");
        assert!(error.to_string().contains("1 to 10000"), "{error}");
    }
    let ttl_millis = |ttl| ttl_of(Duration::from_millis(ttl));
    assert_eq!(ttl_millis(1999).expect("whole seconds"), Some(Duration::from_secs(2)));
    assert!(ttl_millis(999).is_err());
}

fn ttl_of(ttl: Duration) -> Result<Option<Duration>, ClientError> {
    super::ttl(&NewObject { ttl: Some(ttl), ..NewObject::default() })
}
