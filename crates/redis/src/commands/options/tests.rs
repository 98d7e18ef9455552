use super::*;

fn parse(args: &str, allowed: &[&'static str]) -> Result<Options, Failure> {
    let args: Vec<Bytes> =
        args.split_whitespace().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
    Options::parse(&args, allowed)
}

#[test]
fn options_parse_in_any_case_and_order() {
    let options =
        parse("dw 1 W quorum Quorum STRICT timeout 50 TTL 60", PUT_OPTIONS).expect("valid options");
    let quorum = QuorumSettings {
        w: Some(Level::Quorum),
        dw: Some(Level::Count(1)),
        mode: Some(QuorumMode::Strict),
        ..QuorumSettings::default()
    };
    assert_eq!(options.quorum, quorum);
    assert_eq!(options.timeout, Some(Duration::from_millis(50)));
    assert_eq!(options.ttl, Some(Duration::from_mins(1)));
    assert_eq!(parse("", GET_OPTIONS).map(|options| options.timeout), Ok(None));
}

#[test]
fn invalid_options_are_rejected() {
    for (args, allowed, expected) in [
        ("WW 3", PUT_OPTIONS, "WW is not an option"),
        ("W 3", GET_OPTIONS, "W is not an option"),
        ("TTL 3", DELETE_OPTIONS, "TTL is not an option"),
        ("R", GET_OPTIONS, "R requires a value"),
        ("R 1 r 2", GET_OPTIONS, "R is given twice"),
        ("R x", GET_OPTIONS, "R x: write a number of replicas"),
        ("R +1", GET_OPTIONS, "R +1: write a number of replicas"),
        ("R 256", GET_OPTIONS, "R 256: write a number of replicas"),
        ("QUORUM some", GET_OPTIONS, "QUORUM some: write sloppy or strict"),
        ("TIMEOUT 0", GET_OPTIONS, "TIMEOUT 0: write a whole number from 1 to 10000"),
        ("TIMEOUT 10001", GET_OPTIONS, "TIMEOUT 10001: write a whole number from 1 to 10000"),
        ("TTL 0", PUT_OPTIONS, "TTL 0: write a whole number"),
    ] {
        let failure = parse(args, allowed).expect_err("invalid options");
        assert!(failure.to_string().starts_with(expected), "{args}: {failure:?}");
    }
}
