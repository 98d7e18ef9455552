use super::*;

const NOW: WallTime = WallTime::from_millis(5_000);

#[test]
fn time_options_ignore_case() {
    for (option, format) in [
        ("EX", Some(TimeFormat::SecondsFromNow)),
        ("px", Some(TimeFormat::MillisFromNow)),
        ("ExAt", Some(TimeFormat::SecondsAbsolute)),
        ("PXAT", Some(TimeFormat::MillisAbsolute)),
        ("E", None),
        ("NX", None),
    ] {
        assert_eq!(TimeFormat::from_option(option.as_bytes()), format, "{option}");
    }
}

#[test]
fn overflowing_or_non_positive_times_are_rejected() {
    let max = Bytes::from(i64::MAX.to_string());
    let invalid = || Failure::err("invalid expire time in 'set' command");
    for format in
        [TimeFormat::SecondsFromNow, TimeFormat::MillisFromNow, TimeFormat::SecondsAbsolute]
    {
        assert_eq!(parse_positive(format, &max, "set", NOW), Err(invalid()), "{format:?}");
        assert_eq!(parse_positive(format, &"0".into(), "set", NOW), Err(invalid()));
        assert_eq!(parse_positive(format, &"-1".into(), "set", NOW), Err(invalid()));
        assert_eq!(parse_positive(format, &"1.5".into(), "set", NOW), Err(Failure::NotAnInteger));
    }
    let latest = parse_positive(TimeFormat::MillisAbsolute, &max, "set", NOW);
    assert_eq!(latest, Ok(WallTime::from_millis(i64::MAX as u64)));
}

#[test]
fn past_times_are_accepted() {
    let parse_millis = |format, text: &'static str| {
        parse(format, &text.into(), "EXPIRE", NOW).map(WallTime::as_millis)
    };
    assert_eq!(parse_millis(TimeFormat::SecondsFromNow, "0"), Ok(5_000));
    assert_eq!(parse_millis(TimeFormat::MillisFromNow, "-5"), Ok(4_995));
    assert_eq!(parse_millis(TimeFormat::SecondsAbsolute, "-1"), Ok(0));
    assert_eq!(parse_millis(TimeFormat::SecondsFromNow, "3600"), Ok(3_605_000));
    let invalid = Failure::err("invalid expire time in 'expire' command");
    assert_eq!(parse_millis(TimeFormat::SecondsFromNow, "-9223372036854775808"), Err(invalid));
}
