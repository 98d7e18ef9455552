use super::*;

const TIMESTAMP: &str = "2030-01-31T12:00:00.250Z";

fn value(bytes: &[u8], content_type: &str) -> StoredValue {
    let content_type = Some(content_type.to_owned());
    StoredValue { value: Bytes::copy_from_slice(bytes), content_type, ..StoredValue::default() }
}

fn line(bucket: &[u8], key: &[u8], values: &[StoredValue]) -> String {
    let object =
        StoredObject { values: values.to_vec(), etag: Some("\"17\"".into()), context: None };
    let text = write(ObjectName { bucket, key }, &object, false, None);
    let text = String::from_utf8(text).expect("JSON is text");
    text.strip_suffix('\n').expect("a whole line").to_owned()
}

#[test]
fn object_round_trips_exactly() {
    let with_metadata = StoredValue {
        meta: BTreeMap::from([("user".to_owned(), "mia".to_owned())]),
        written_at: Some(TIMESTAMP.to_owned()),
        expiry: Expiry::At(humantime::parse_rfc3339(TIMESTAMP).expect("a time")),
        ..value(b"{\"a\":1}", "text/x")
    };
    let values = [
        value(b"b", TEXT),
        value(b"", DEFAULT_CONTENT_TYPE),
        value(b"{\"b\": 1.0, \"a\": [1,  2]}", JSON),
        value(b"{\"b\":1}", DEFAULT_CONTENT_TYPE),
        value(b"{\n\"a\": 1}", JSON),
        value(b" 1 ", JSON),
        value(b"{no json", JSON),
        value(b"null", JSON),
        value(b"\xFF\0", DEFAULT_CONTENT_TYPE),
        value(b"\xFF\0", "image/png"),
        with_metadata,
    ];
    for key in [&b"a//b"[..], b"/", b"..", b"100%", b"\xFF\n", b" ", "größe".as_bytes()] {
        let text = line(b"b%\0", key, &values);
        assert!(!text.contains(['\n', '\r']), "{text}");
        let parsed = Line { warnings: vec![], ..read(&text).expect(&text) };
        let bucket = Some(Bytes::from_static(b"b%\0"));
        let key = Bytes::copy_from_slice(key);
        assert_eq!(
            parsed,
            Line { bucket, key, values: values.to_vec(), ..Line::default() },
            "{text}"
        );
    }
    for value in &values {
        let text = line(b"b", b"k", std::slice::from_ref(value));
        assert_eq!(read(&text).expect(&text).values, std::slice::from_ref(value), "{text}");
    }
}

#[test]
fn line_omits_defaults() {
    assert_eq!(line(b"b", b"k", &[value(b"x", TEXT)]), r#"{"bucket":"b","key":"k","text":"x"}"#);
    assert_eq!(
        line(b"strong.b", b"k", &[value(b"[1]", JSON)]),
        r#"{"bucket":"strong.b","key":"k","version":17,"json":[1]}"#
    );
    let permanent = StoredValue { expiry: Expiry::Never, ..value(b"x", TEXT) };
    let object = StoredObject { values: vec![permanent], ..StoredObject::default() };
    let text = write(ObjectName { bucket: b"b", key: b"k" }, &object, true, None);
    assert!(String::from_utf8_lossy(&text).contains(r#""expires_at":"never""#));
}

#[test]
fn only_key_and_value_are_required() {
    let parsed = read(r#" {"key": "a", "text": "b"} "#).expect("a line");
    assert_eq!(
        parsed,
        Line { bucket: None, key: "a".into(), values: vec![value(b"b", TEXT)], ..Line::default() }
    );
}

#[test]
fn invalid_lines_report_reason() {
    for (line, reason) in [
        ("key,text", "it is not a JSON object"),
        ("{\"key\":\"a\",", "write each object on one line"),
        ("[{\"key\":\"a\"}]", "it is not a JSON object"),
        (r#"{"key":"a","text":"b",}"#, "trailing comma at column"),
        (r#"{"text":"b"}"#, "it has no key"),
        (r#"{"key":"a"}"#, "it has no value"),
        (r#"{"key":"a","content_type":"text/x"}"#, "it has no value"),
        (r#"{"key":"a","txt":"b"}"#, "did you mean text?"),
        (r#"{"key":"a","text":"b","value":"Yg=="}"#, "more than one of text, json and value"),
        (r#"{"key":"a","text":5}"#, "text is invalid"),
        (r#"{"key":"a","value":{"n":1}}"#, "as \"json\""),
        (r#"{"key":true,"text":"b"}"#, "a string or a number"),
        (r#"{"id":1,"name":"Mia"}"#, "--key-field NAME"),
        (r#"{"key":"a","name":"Mia"}"#, "--key-field key"),
        (r#"{"key":"a","text":"b","ttl":1.5}"#, "ttl 1.5 is invalid"),
        (r#"{"key":"a","value":"b"}"#, "not padded standard base64"),
        (r#"{"key":"50%","text":"b"}"#, "%25"),
        (r#"{"key":"a","siblings":[]}"#, "siblings is empty"),
        (r#"{"key":"a","siblings":[{"text":"b"}],"text":"c"}"#, "text is in the wrong place"),
        (r#"{"key":"a","text":"b","ttl":0}"#, "ttl 0 is invalid"),
        (r#"{"key":"a","text":"b","expires_at":"tomorrow"}"#, "\"tomorrow\" is neither a time"),
        (r#"{"key":"a","text":"b","expires_at":"never","ttl":5}"#, "both ttl and expires_at"),
    ] {
        let error = read(line).expect_err(line);
        assert!(error.contains(reason), "{line}: {error}");
    }
}

#[test]
fn numeric_keys_and_float_ttls_are_accepted() {
    for (key, expected) in [
        ("1", "1"),
        ("12.0", "12"),
        ("-1.50", "-1.50"),
        ("98765432109876543210987", "98765432109876543210987"),
    ] {
        let line = read(&format!(r#"{{"key":{key},"text":"b","ttl":3600.0}}"#)).expect(key);
        assert_eq!(line.key, expected);
        assert_eq!(line.values[0].expiry, Expiry::After(std::time::Duration::from_hours(1)));
    }
}

#[test]
fn likely_mistakes_get_warnings() {
    for (line, advice) in [
        (r#"{"key":"sky","value":"blue"}"#, Some("write \"text\"")),
        (r#"{"key":"a","siblings":[{"value":"2024"}]}"#, Some("write \"text\"")),
        (r#"{"key":"a%20b","text":"x"}"#, Some("%25")),
        (r#"{"key":"a","json":"{\"n\":1}"}"#, Some("the document itself")),
        (r#"{"key":"a","text":"x","ttl":1893456000}"#, Some("\"expires_at\"")),
        (r#"{"key":"a","value":"/wA="}"#, None),
        (r#"{"key":"a","value":"YWJjZGVm"}"#, None),
        (r#"{"key":"a","value":"blue","content_type":"application/octet-stream"}"#, None),
        (r#"{"key":"a","value":"blue","content_type":"image/png"}"#, None),
        (r#"{"key":"a%25","value":"blue","written_at":"2026-01-01T00:00:00Z"}"#, None),
    ] {
        let warnings = read(line).expect(line).warnings;
        assert_eq!(warnings.len(), usize::from(advice.is_some()), "{line}: {warnings:?}");
        assert!(advice.is_none_or(|advice| warnings[0].advice.contains(advice)), "{warnings:?}");
    }
}

#[test]
fn too_many_members_are_refused() {
    let meta: Vec<_> = (0..40_000).map(|number| format!(r#""m{number}":"""#)).collect();
    let line = format!(r#"{{"key":"a","text":"b","meta":{{{}}}}}"#, meta.join(","));
    assert!(read(&line).expect_err("too much").contains("16 KiB"));
    let line = format!(r#"{{{}"key":"a","text":"b"}}"#, r#""key":1,"#.repeat(1_000_000));
    assert!(read(&line).expect_err("too many").contains("more than 1000000 members"));
}

#[test]
fn expiry_is_clamped_to_year_9999() {
    let far_future = std::time::UNIX_EPOCH + std::time::Duration::from_secs(999_999_999_999);
    let text =
        line(b"b", b"k", &[StoredValue { expiry: Expiry::At(far_future), ..value(b"x", TEXT) }]);
    assert!(text.contains(r#""expires_at":"9999-12-31T23:59:59.000Z""#), "{text}");
}
