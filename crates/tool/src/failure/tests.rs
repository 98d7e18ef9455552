use super::*;

fn broken(outcome: Outcome) -> ClientError {
    ClientError::Broken { endpoint: "http://n1:1".into(), cause: "reset".into(), outcome }
}

#[test]
fn indeterminate_write_has_own_exit_status() {
    let failure = Failure::from(broken(Outcome::Indeterminate));
    assert_eq!(failure.exit, Exit::Indeterminate);
    assert!(failure.cause.contains("may appear later"));
    assert!(failure.advice.is_some());
}

#[test]
fn broken_read_is_failure() {
    assert_eq!(Failure::from(broken(Outcome::Refused)).exit, Exit::Failed);
}

#[test]
fn header_names_are_replaced_by_flags() {
    let problem = stator_client::Problem {
        status: 400,
        slug: "context-invalid".to_owned(),
        title: String::new(),
        detail: "Stator-Context is not base64url".to_owned(),
        outcome: Outcome::Refused,
        retry_after: None,
    };
    let failure = Failure::from(ClientError::Problem(Box::new(problem)));
    assert!(failure.cause.starts_with("--context is not base64url"), "{failure}");
}
