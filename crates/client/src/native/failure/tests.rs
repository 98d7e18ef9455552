use super::*;

fn error(error: RequestError) -> CallError {
    CallError::Request(error)
}

fn problem(error: &CallError, effect: Effect) -> Problem {
    match client_error(error, effect) {
        ClientError::Problem(problem) => *problem,
        other => panic!("{other:?}"),
    }
}

#[test]
fn indeterminate_write_is_never_retried() {
    let indeterminate = error(RequestError::Indeterminate { needed: 2, acked: 1 });
    let actual = problem(&indeterminate, Effect::Write);
    assert_eq!((actual.status, actual.outcome), (504, Outcome::Indeterminate));
    assert_eq!(Retry::for_error(&indeterminate, Effect::Write), Retry::Never);
}

#[test]
fn transient_refusals_are_retried_anywhere() {
    for refusal in [
        RequestError::Overloaded,
        RequestError::NotMember,
        RequestError::DiskReserve,
        RequestError::Expired,
    ] {
        let refusal = error(refusal);
        assert_eq!(problem(&refusal, Effect::Write).outcome, Outcome::Refused);
        assert_eq!(Retry::for_error(&refusal, Effect::Write), Retry::Anywhere);
    }
}

#[test]
fn invalid_requests_are_never_retried() {
    let too_many = error(RequestError::TooManySiblings { siblings: 101, max: 100 });
    let too_large = CallError::TooLarge { part: OversizedPart::Object, text: "large".to_owned() };
    for (error, status) in [(too_many, 429), (too_large, 413)] {
        assert_eq!(Retry::for_error(&error, Effect::Write), Retry::Never);
        let actual = problem(&error, Effect::Write);
        assert_eq!((actual.status, actual.outcome), (status, Outcome::Refused));
    }
}

/// A delete without a context reads first. If that read fails, nothing was written.
#[test]
fn read_timeout_before_write_is_refused() {
    let timeout = error(RequestError::ReadTimeout { needed: 2, received: 1 });
    let actual = problem(&timeout, Effect::Write);
    assert_eq!((actual.status, actual.outcome), (503, Outcome::Refused));
    assert_eq!(problem(&timeout, Effect::Read).status, 504);
}

#[test]
fn stale_read_is_retried_anywhere() {
    assert_eq!(Retry::for_error(&CallError::Behind, Effect::Read), Retry::Anywhere);
    assert!(client_error(&CallError::Behind, Effect::Read).is_retryable());
}
