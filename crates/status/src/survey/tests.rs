use serde_json::{Value, from_value, json};
use stator_client::HealthState;

use super::*;

/// Judges three members with these states. Those that run give `report`.
fn health(states: [&str; 3], transition: &Value, report: &Value) -> Health {
    let member = |(number, state): (u8, &str)| json!({ "name": format!("n{number}"), "id": number.to_string(), "state": state, "share": 0.3 });
    let members: Vec<Value> = (1..).zip(states).map(member).collect();
    let losses = json!({ "nodes": 1, "zones": 0 });
    let endures = json!({ "data": losses, "quorum": losses });
    let cluster = json!({ "members": members, "transition": transition, "endures": endures });
    let response = |(number, state): (u8, &str)| {
        let mut report = report.clone();
        report["name"] = format!("n{number}").into();
        report["id"] = number.to_string().into();
        if state == "up" {
            Ok(from_value(report).expect("a report"))
        } else {
            Err("refused".to_owned())
        }
    };
    let cluster = from_value(cluster).expect("a cluster");
    ClusterReport::new(cluster, Vec::new(), (1..).zip(states).map(response)).health(None, None)
}

fn copies(in_sync: &[&str], wanted: u8) -> Value {
    json!({ "under_replicated": [{ "partition": 0, "in_sync": in_sync, "wanted": wanted }] })
}

#[test]
fn region_is_not_fully_replicated_once_it_lags_by_five_seconds() {
    let with_lag = |millis: u64| {
        health(["up"; 3], &Value::Null, &json!({ "region_lags_ms": { "us": millis } }))
    };
    assert_eq!(with_lag(4_900).state, HealthState::Healthy);
    let lagging = with_lag(12_300);
    assert_eq!(lagging.state, HealthState::Degraded);
    assert_eq!(lagging.what, "region us lacks writes that are up to 12s old");
}

#[test]
fn member_is_not_fully_replicated_once_it_lags_by_five_seconds() {
    let with_lag =
        |millis: u64| health(["up"; 3], &Value::Null, &json!({ "peer_lags_ms": { "3": millis } }));
    assert_eq!(with_lag(4_900).state, HealthState::Healthy);
    let lagging = with_lag(8_200);
    assert_eq!(lagging.state, HealthState::Degraded);
    assert_eq!(lagging.what, "n3 may lack writes that are up to 8s old");
}

#[test]
fn dead_owner_needs_a_commit() {
    let health = health(["up", "up", "removed"], &Value::Null, &copies(&["n1", "n2"], 3));
    assert_eq!(health.what, "n3 was declared dead, but still owns partitions");
    assert!(health.to_do.contains("`stator cluster remove --dead n3`"), "{health}");
    assert!(!health.to_do.contains("automatically"), "{health}");
}

#[test]
fn owners_that_are_being_added_are_no_lost_majority() {
    let health = health(["up"; 3], &json!({ "version": 3 }), &copies(&["n1", "n2", "n3"], 6));
    assert_eq!(health.endures.map(|endures| endures.quorum.partitions_short), Some(0));
}

#[test]
fn dead_members_are_no_reason_to_check_ntp() {
    let report = json!({ "refuses_expired_strong_keys": true, "silent_peers": ["2", "3"] });
    let health = health(["up", "down", "down"], &Value::Null, &report);
    assert!(health.to_do.ends_with("reconnect a majority of the members"), "{health}");
}
