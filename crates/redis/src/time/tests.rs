use super::*;

const NOW: WallTime = WallTime::from_millis(5_000);

#[test]
fn options_name_their_forms_in_any_case() {
    for (option, form) in [
        ("EX", Some(Form::SecondsFromNow)),
        ("px", Some(Form::MillisFromNow)),
        ("ExAt", Some(Form::SecondsAbsolute)),
        ("PXAT", Some(Form::MillisAbsolute)),
        ("E", None),
        ("NX", None),
    ] {
        assert_eq!(Form::of_option(option.as_bytes()), form, "{option}");
    }
}

#[test]
fn moments_that_overflow_or_lie_at_zero_are_refused() {
    let max = Bytes::from(i64::MAX.to_string());
    let invalid = || Failure::err("invalid expire time in 'set' command");
    for form in [Form::SecondsFromNow, Form::MillisFromNow, Form::SecondsAbsolute] {
        assert_eq!(positive(form, &max, "set", NOW), Err(invalid()), "{form:?}");
        assert_eq!(positive(form, &"0".into(), "set", NOW), Err(invalid()));
        assert_eq!(positive(form, &"-1".into(), "set", NOW), Err(invalid()));
        assert_eq!(positive(form, &"1.5".into(), "set", NOW), Err(Failure::NotAnInteger));
    }
    let last = positive(Form::MillisAbsolute, &max, "set", NOW);
    assert_eq!(last, Ok(WallTime::from_millis(i64::MAX as u64)));
}

#[test]
fn a_time_may_have_passed() {
    let at =
        |form, text: &'static str| any(form, &text.into(), "EXPIRE", NOW).map(WallTime::as_millis);
    assert_eq!(at(Form::SecondsFromNow, "0"), Ok(5_000));
    assert_eq!(at(Form::MillisFromNow, "-5"), Ok(4_995));
    assert_eq!(at(Form::SecondsAbsolute, "-1"), Ok(0));
    assert_eq!(at(Form::SecondsFromNow, "3600"), Ok(3_605_000));
    let invalid = Failure::err("invalid expire time in 'expire' command");
    assert_eq!(at(Form::SecondsFromNow, "-9223372036854775808"), Err(invalid));
}
