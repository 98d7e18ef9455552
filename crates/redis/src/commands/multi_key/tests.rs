use super::*;

fn refused() -> Failure {
    Failure::refused("too few")
}

fn indeterminate() -> Failure {
    Failure::Indeterminate("too late".to_owned())
}

#[test]
fn success_returns_changed_count() {
    assert_eq!(count_changed(vec![Ok(true), Ok(false), Ok(true)]), Ok(2));
    assert_eq!(count_changed(vec![]), Ok(0));
}

#[test]
fn failure_without_writes_is_passed_through() {
    assert_eq!(count_changed(vec![Err(refused()), Err(refused())]), Err(refused()));
    assert_eq!(count_changed(vec![Ok(false), Err(refused())]), Err(refused()));
    assert_eq!(count_changed(vec![Err(indeterminate())]), Err(indeterminate()));
}

#[test]
fn partial_write_is_indeterminate() {
    for outcomes in [
        vec![Ok(true), Err(refused())],
        vec![Err(refused()), Err(indeterminate())],
        vec![Ok(true), Err(indeterminate()), Err(refused())],
    ] {
        let failure = count_changed(outcomes.clone()).expect_err("some keys failed");
        assert!(failure.is_indeterminate(), "{outcomes:?}: {failure:?}");
    }
}
