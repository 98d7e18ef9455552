use super::*;
use crate::backend::DEFAULT_TIMEOUT;
use crate::http::problem::Intent;

fn slug(result: Result<impl std::fmt::Debug, Problem>) -> String {
    let document = result.expect_err("it must be refused").document(Intent::Read);
    let name = document.r#type;
    name.rsplit('/').next().unwrap_or_default().to_owned()
}

fn parse(raw: &str) -> Result<QueryParams, Problem> {
    QueryParams::parse(raw.as_bytes(), OBJECT_PARAMS)
}

#[test]
fn parses_quorum_options_and_timeout() {
    let params =
        parse("r=2&pr=one&w=quorum&pw=0&dw=all&node_confirms=%33&quorum=strict&timeout=50");
    let params = params.expect("all of it is known");
    let expected = QuorumSettings {
        r: Some(Level::Count(2)),
        pr: Some(Level::One),
        w: Some(Level::Quorum),
        pw: Some(Level::Count(0)),
        dw: Some(Level::All),
        node_confirms: Some(Level::Count(3)),
        mode: Some(QuorumMode::Strict),
        region_confirms: None,
    };
    assert_eq!(params.quorum().expect("it is well formed"), expected);
    assert_eq!(params.timeout(DEFAULT_TIMEOUT).expect("a number"), Duration::from_millis(50));
}

#[test]
fn empty_query_uses_defaults() {
    for raw in ["", "&&"] {
        let params = parse(raw).expect("an empty query is valid");
        assert_eq!(params.quorum().expect("nothing"), QuorumSettings::default());
        assert_eq!(params.timeout(DEFAULT_TIMEOUT).expect("nothing"), DEFAULT_TIMEOUT);
    }
}

#[test]
fn unknown_param_error_lists_known_params() {
    let problem = parse("W=3").expect_err("names are case-sensitive").document(Intent::Read);
    let detail = problem.detail;
    assert!(detail.contains("\"W\"") && detail.contains("node_confirms"), "{detail}");
    assert_eq!(slug(parse("w=2&x")), "query-unknown");
    assert_eq!(slug(QueryParams::parse(b"a=1", &[])), "query-unknown");
}

#[test]
fn duplicate_and_malformed_params_are_rejected() {
    assert_eq!(slug(parse("w=1&w=1")), "query-invalid");
    assert_eq!(slug(parse("w=%f")), "query-invalid");
    assert_eq!(slug(parse("w=%ff")), "query-invalid");
    for raw in ["w=", "w", "w=two", "w=-1", "w=+1", "w=1.5", "r=1 ", "quorum=both", "quorum="] {
        assert_eq!(slug(parse(raw).and_then(|params| params.quorum())), "query-invalid", "{raw}");
    }
    for raw in ["timeout=0", "timeout=10001", "timeout=x", "timeout=", "timeout=-1"] {
        let timeout = parse(raw).and_then(|params| params.timeout(DEFAULT_TIMEOUT));
        assert_eq!(slug(timeout), "query-invalid", "{raw}");
    }
    let max_timeout = parse("timeout=10000").and_then(|params| params.timeout(DEFAULT_TIMEOUT));
    assert_eq!(max_timeout.expect("the bound is inclusive"), Duration::from_secs(10));
}

#[test]
fn huge_replica_count_is_impossible_quorum() {
    for raw in ["w=256", "r=99999999999999999999999"] {
        let slug = slug(parse(raw).and_then(|params| params.quorum()));
        assert_eq!(slug, "impossible-quorum", "{raw}");
    }
}
