use super::*;

fn parse(status: u16, body: &str, effect: Effect) -> Problem {
    let status = StatusCode::from_u16(status).expect("a status");
    Problem::from_response(status, &HeaderMap::new(), body.as_bytes(), effect)
}

#[test]
fn parses_problem_document() {
    let body = r#"{"type":"https://stator.invalid/problems/context-invalid","title":"T",
                   "status":400,"detail":"D","outcome":"refused"}"#;
    let problem = parse(400, body, Effect::Write);
    assert_eq!((problem.slug.as_str(), problem.title.as_str()), ("context-invalid", "T"));
    assert_eq!(problem.outcome, Outcome::Refused);
    assert_eq!(problem.to_string(), "D (400 context-invalid)");
    assert!(problem.advice().is_some_and(|advice| advice.contains("get the object")));
}

#[test]
fn missing_outcome_is_derived_from_status() {
    assert_eq!(parse(503, "upstream reset", Effect::Write).outcome, Outcome::Indeterminate);
    assert_eq!(parse(413, "", Effect::Write).outcome, Outcome::Refused);
    assert_eq!(parse(504, "", Effect::Write).outcome, Outcome::Indeterminate);
    assert_eq!(parse(500, "", Effect::Write).outcome, Outcome::Indeterminate);
    assert_eq!(parse(504, "", Effect::Read).outcome, Outcome::Refused);
}

/// Retries don't help: the same write is refused every time.
#[test]
fn too_many_siblings_is_not_retryable() {
    let body = r#"{"type":"https://stator.invalid/problems/too-many-siblings"}"#;
    let problem = parse(429, body, Effect::Write);
    assert!(problem.advice().is_some_and(|advice| advice.contains("merge its siblings")));
    let retryable = |problem| crate::ClientError::Problem(Box::new(problem)).is_retryable();
    assert!(!retryable(problem));
    assert!(retryable(parse(429, "slow down", Effect::Write)), "a proxy's rate limit is transient");
}

#[test]
fn unreachable_majority_gets_cluster_advice() {
    for outcome in ["indeterminate", "refused"] {
        let body = format!(
            r#"{{"type":"https://stator.invalid/problems/unreachable","outcome":"{outcome}"}}"#
        );
        let advice = parse(504, &body, Effect::Write).advice().expect("advice");
        assert!(advice.contains("stator cluster status"), "{advice}");
    }
}

#[test]
fn non_json_body_is_displayed_verbatim() {
    let problem = parse(502, "<html>bad gateway</html>", Effect::Read);
    assert_eq!(problem.to_string(), "<html>bad gateway</html> (502)");
    assert_eq!(parse(502, "", Effect::Read).to_string(), "Bad Gateway (502)");
}
