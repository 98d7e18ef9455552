use super::*;

fn parse(bytes: &[u8]) -> Option<Preamble> {
    Preamble::parse(&BytesMut::from(bytes), false)
}

fn version(bytes: &[u8]) -> Option<Version> {
    parse(bytes).map(|preamble| preamble.version)
}

#[test]
fn detects_http_version() {
    assert_eq!(version(PREFACE), Some(Version::Http2));
    assert_eq!(version(&[PREFACE, b"more"].concat()), Some(Version::Http2));
    assert_eq!(version(b"GET / HTTP/1.1\r\n"), Some(Version::Http1));
    for end in 0..PREFACE.len() {
        assert_eq!(version(&PREFACE[..end]), None, "{end} bytes of the preface");
    }
    assert_eq!(version(b"GET / HTTP"), None);
    let truncated =
        Preamble::parse(&BytesMut::from(&b"GET / HT"[..]), true).expect("complete at EOF");
    assert_eq!((truncated.version, &truncated.buffered[..]), (Version::Http1, &b"GET / HT"[..]));
}

#[test]
fn short_line_is_unchanged() {
    let request = b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: h\r\n\r\nbody";
    let preamble = parse(request).expect("the line is complete");
    assert!(preamble.target.is_none());
    assert_eq!(&preamble.buffered[..], request);
}

#[test]
fn oversized_target_is_extracted() {
    let target = format!("/v1/kv/bucket/{}?w=2", "k".repeat(MAX_INLINE_TARGET));
    let request = format!("PUT {target} HTTP/1.1\r\nHost: h\r\n\r\nbody");
    let preamble = parse(request.as_bytes()).expect("the line is complete");
    assert_eq!(preamble.target.expect("it is too long").0, target);
    assert_eq!(preamble.buffered, "PUT /v1/kv/bucket/kk HTTP/1.1\r\nHost: h\r\n\r\nbody");
}

#[test]
fn non_path_target_is_left_to_parser() {
    let long = "k".repeat(MAX_INLINE_TARGET);
    for line in [
        format!("PUT http://h/{long} HTTP/1.1\r\n"),
        format!("PUT /{long}\x7f HTTP/1.1\r\n"),
        format!("PUT /{long} HTTP/1.1 twice\r\n"),
        format!("PUT /{long}\r\n"),
        format!("{long}\r\n"),
    ] {
        let preamble = parse(line.as_bytes()).expect("the line is complete");
        assert!(preamble.target.is_none(), "{:.20}…{}", line, &line[line.len() - 20..]);
        assert_eq!(preamble.buffered, line);
    }
}

#[tokio::test]
async fn request_line_length_is_limited() {
    let memory = Memory::new(4 * MAX_LINE_BYTES);
    let max_line = [&b"GET /"[..], &vec![b'k'; MAX_LINE_BYTES - 20], b" HTTP/1.1\r\n"].concat();
    let preamble = Preamble::read(&mut &max_line[..], &memory).await.expect("it fits");
    assert!(preamble.target.is_some());
    let oversized = vec![b'k'; 2 * MAX_LINE_BYTES];
    let result = Preamble::read(&mut &oversized[..], &memory).await;
    assert!(matches!(result, Err(PreambleError::TooLong)), "{result:?}");
}

#[tokio::test]
async fn only_long_lines_reserve_memory() {
    let memory = Memory::new(2 * MAX_LINE_BYTES);
    let long = [&b"GET /"[..], &vec![b'k'; MAX_LINE_BYTES - 20], b" HTTP/1.1\r\n"].concat();
    let first = Preamble::read(&mut &long[..], &memory).await.expect("there is room");
    let second = Preamble::read(&mut &long[..], &memory).await;
    assert!(matches!(second, Err(PreambleError::NoMemory)), "{second:?}");
    let short = Preamble::read(&mut &b"GET / HTTP/1.1\r\n"[..], &memory).await;
    assert!(short.is_ok());
    drop(first);
    assert!(Preamble::read(&mut &long[..], &memory).await.is_ok());
}
