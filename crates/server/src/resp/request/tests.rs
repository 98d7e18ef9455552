use proptest::prelude::*;

use super::*;

const LIMITS: RequestLimits =
    RequestLimits { max_arguments: 5, max_argument_bytes: 10_000, max_request_bytes: 20_000 };

fn parse_all(bytes: &[u8]) -> Result<Vec<ParseOutcome>, ProtocolError> {
    parse_chunked(bytes, bytes.len().max(1))
}

/// Parses `bytes`, fed in chunks of `size`.
fn parse_chunked(bytes: &[u8], size: usize) -> Result<Vec<ParseOutcome>, ProtocolError> {
    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::new();
    let mut outcomes = Vec::new();
    for chunk in bytes.chunks(size) {
        buffer.extend_from_slice(chunk);
        while let Some(next) = parser.next(&mut buffer)? {
            outcomes.push(next);
        }
    }
    Ok(outcomes)
}

fn request(arguments: &[&[u8]]) -> ParseOutcome {
    let arguments = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
    ParseOutcome::Request(Request { arguments })
}

fn encode(arguments: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

#[test]
fn parses_mixed_arrays_and_inline_commands() {
    let bytes = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n\r\n*0\r\n*-1\r\n*1\r\n$0\r\n\r\nget k\n";
    let expected =
        [request(&[b"GET", b"k"]), request(&[b"PING"]), request(&[b""]), request(&[b"get", b"k"])];
    assert_eq!(parse_all(bytes), Ok(expected.to_vec()));
}

#[test]
fn protocol_errors_match_redis() {
    for (bytes, expected) in [
        (&b"*x\r\n"[..], "Protocol error: invalid multibulk length"),
        (b"*6\r\n", "Protocol error: invalid multibulk length"),
        (b"*1000000000\r\n", "Protocol error: invalid multibulk length"),
        (b"*99999999999999999999\r\n", "Protocol error: invalid multibulk length"),
        (b"*1\r\n*1\r\n", "Protocol error: expected '$', got '*'"),
        (b"*1\r\n\0", "Protocol error: expected '$', got '\\x00'"),
        (b"*1\r\n$-1\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$1073741824\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$+1\r\n", "Protocol error: invalid bulk length"),
        (
            b"*1\r\n$3\r\nfour\r\n",
            "Protocol error: a bulk string does not end where its length says",
        ),
        (b"SET k \"v\r\n", "Protocol error: unbalanced quotes in request"),
        (&b"x".repeat(MAX_INLINE_BYTES), "Protocol error: too big inline request"),
        (&b"*".repeat(MAX_HEAD_BYTES), "Protocol error: too big mbulk count string"),
        (
            &[&b"*1\r\n"[..], &b"$".repeat(MAX_HEAD_BYTES)].concat(),
            "Protocol error: too big bulk count string",
        ),
    ] {
        let error = parse_all(bytes).expect_err("malformed input");
        assert_eq!(error.to_string(), expected, "{}", bytes[..bytes.len().min(30)].escape_ascii());
    }
}

#[test]
fn nested_arrays_do_not_overflow_stack() {
    let nested = b"*1\r\n".repeat(100_000);
    assert_eq!(parse_all(&nested), Err(ProtocolError::ExpectedBulk(b'*')));
}

#[test]
fn oversized_requests_are_skipped() {
    let long = vec![b'v'; 10_001];
    let half = vec![b'v'; 9_999];
    let bytes = [
        encode(&[b"SET".to_vec(), b"k".to_vec(), long, b"EX".to_vec()]),
        encode(&[b"MSET".to_vec(), half.clone(), half.clone(), half]),
        encode(&[b"PING".to_vec()]),
    ]
    .concat();
    let expected = [
        ParseOutcome::TooLarge(LimitError::Argument { bytes: 10_001, max: 10_000 }),
        ParseOutcome::TooLarge(LimitError::Request { max: 20_000 }),
        request(&[b"PING"]),
    ];
    for size in [1, 7, 4096, bytes.len()] {
        assert_eq!(parse_chunked(&bytes, size), Ok(expected.to_vec()), "{size} at a time");
    }
}

#[test]
fn declared_length_allocates_nothing() {
    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::from(&b"*5\r\n$9999\r\nab"[..]);
    assert_eq!(parser.next(&mut buffer), Ok(None));
    assert!(parser.is_mid_request());
    assert_eq!((parser.buffered_bytes(), &buffer[..]), (0, &b"ab"[..]));
    assert_eq!(parser.expected_bytes(), 9999 + 2);
}

#[test]
fn integer_parsing_matches_redis() {
    for (text, expected) in [
        ("0", Some(0)),
        ("-1", Some(-1)),
        ("9223372036854775807", Some(i64::MAX)),
        ("-9223372036854775808", Some(i64::MIN)),
        ("9223372036854775808", None),
        ("+1", None),
        ("-0", None),
        ("01", None),
        (" 1", None),
        ("1 ", None),
        ("", None),
        ("-", None),
        ("1e3", None),
    ] {
        assert_eq!(parse_integer(text.as_bytes()), expected, "{text}");
    }
}

proptest! {
    #[test]
    fn parsing_is_independent_of_chunking(
        requests in prop::collection::vec(
            prop::collection::vec(prop::collection::vec(any::<u8>(), 0..5000), 1..4), 1..4),
        size in 1_usize..6000,
    ) {
        let bytes = requests.iter().map(|request| encode(request)).collect::<Vec<_>>().concat();
        let expected: Vec<ParseOutcome> = requests
            .iter()
            .map(|arguments| {
                let arguments = arguments.iter().map(|a| Bytes::copy_from_slice(a)).collect();
                ParseOutcome::Request(Request { arguments })
            })
            .collect();
        prop_assert_eq!(parse_chunked(&bytes, size), Ok(expected));
    }

    /// A fully buffered request takes the fast path; one fed byte by byte never does.
    #[test]
    fn fast_and_slow_paths_agree_on_corrupt_input(
        arguments in prop::collection::vec(prop::collection::vec(b'a'..=b'z', 0..12), 1..8),
        index in any::<prop::sample::Index>(),
        bad_byte in prop::sample::select(b"*$\r\n019-a".to_vec()),
    ) {
        let mut bytes = encode(&arguments);
        *index.get_mut(&mut bytes) = bad_byte;
        prop_assert_eq!(parse_all(&bytes), parse_chunked(&bytes, 1));
    }

    #[test]
    fn arbitrary_input_never_panics(bytes in prop::collection::vec(
        prop_oneof![any::<u8>(), Just(b'*'), Just(b'$'), Just(b'\r'), Just(b'\n'), Just(b'1')],
        0..200,
    ), size in 1_usize..50) {
        let unchunked = parse_all(&bytes);
        prop_assert_eq!(parse_chunked(&bytes, size).is_err(), unchunked.is_err());
    }
}
