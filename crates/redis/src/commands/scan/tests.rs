use super::*;

fn parse(args: &str) -> Result<Options, Failure> {
    let args: Vec<Bytes> = std::iter::once("SCAN")
        .chain(args.split_whitespace())
        .map(|arg| Bytes::copy_from_slice(arg.as_bytes()))
        .collect();
    Options::parse(&args)
}

#[test]
fn range_start_precedes_all_keys_with_prefix() {
    let token = Token::new(0x0123_4567_89ab_cdef_8000_0000_0000_0001);
    assert_eq!(high_bits(token), 0x0123_4567_89ab_cdef);
    let (start, position) = range_start(high_bits(token));
    assert!(start < token);
    let first_key = ListPosition([&start.to_be_bytes()[..], b"k"].concat().into());
    assert!(position < first_key, "not even the first key is left out");
}

#[test]
fn option_parsing_matches_redis() {
    let options = parse("18446744073709551615 match a* COUNT 99999999 TYPE STRING");
    let expected = Options {
        cursor: Cursor::decode(u64::MAX),
        pattern: Some("a*".into()),
        count: MAX_COUNT,
        raw_cursor: u64::MAX,
        kind: Some("STRING".into()),
        with_values: true,
    };
    assert_eq!(options, Ok(expected));
    for (args, expected) in [
        ("x", "invalid cursor"),
        ("-1", "invalid cursor"),
        ("18446744073709551616", "invalid cursor"),
        ("0 COUNT 0", "syntax error"),
        ("0 COUNT x", "value is not an integer or out of range"),
        ("0 MATCH", "syntax error"),
        ("0 LIMIT 5", "syntax error"),
    ] {
        assert_eq!(
            parse(args).map_err(|failure| failure.to_string()),
            Err(expected.to_owned()),
            "{args}"
        );
    }
}
