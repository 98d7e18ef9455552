//! Tests for the cluster status and staged ring changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, ChangeStatus, MemberState, MemberStatus, PlanDigest,
};
use stator_core::membership::facts::Addresses;
use stator_core::ring::{Change, Move, Plan, RingVersion, StagedChange, Weight};
use stator_core::token::Partition;

use crate::client::Api;
use crate::fake::{Fake, ME, member, ring, status};

const NEW: NodeId = NodeId::new(0xb2);
const TWIN: NodeId = NodeId::new(0xd4);

fn node(id: NodeId, name: &str, state: MemberState) -> MemberStatus {
    MemberStatus {
        id,
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses {
            peer: "127.0.0.1:7410".to_owned(),
            http: "127.0.0.1:7411".to_owned(),
            resp: String::new(),
        },
        state,
        phi: 0.5,
        share: 1.0,
        ring: RingVersion(1),
        silent_for: Some(Duration::from_millis(12)),
        region: "default".to_owned(),
    }
}

fn nodes() -> Vec<MemberStatus> {
    vec![
        node(ME, "n1", MemberState::Up),
        node(TWIN, "n1", MemberState::Joining),
        node(NEW, "n2", MemberState::Joining),
    ]
}

fn plan() -> Plan {
    let mut next = ring();
    next.version = RingVersion(2);
    next.members.insert(NEW, member("n2"));
    next.table = vec![vec![ME, NEW]; 4];
    let join = StagedChange::Join {
        name: "n2".to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: None,
    };
    Plan {
        ring: next,
        changes: vec![Change { node: NEW, change: join }],
        moves: vec![Move { partition: Partition::new(3), to: NEW, from: Some(ME) }],
        warnings: vec!["all in one zone".to_owned()],
        dangers: Vec::new(),
        give_up: BTreeSet::new(),
    }
}

/// A fake node on which every admin request succeeds, unless `errors` returns an error for it.
fn admin_node(
    mut errors: impl FnMut(&AdminRequest) -> Option<AdminError> + Send + 'static,
) -> Arc<Fake> {
    Fake::with_admin_handler(move |request| {
        if let Some(error) = errors(request) {
            return Err(error);
        }
        match request {
            AdminRequest::Status => Ok(status(nodes())),
            AdminRequest::Stage { .. } => Ok(AdminResponse::Staged),
            AdminRequest::Plan => Ok(AdminResponse::Plan(plan())),
            AdminRequest::Commit { .. } | AdminRequest::CommitReviewed { .. } => {
                Ok(AdminResponse::Committed(Arc::new(plan().ring)))
            }
            AdminRequest::Discard => Ok(AdminResponse::Discarded),
            other => panic!("{other:?}"),
        }
    })
}

#[tokio::test]
async fn cluster_status_format_is_stable() {
    let response = Api::open(admin_node(|_| None)).await.get("/v1/cluster").await;
    let document = response.json();
    assert_eq!(response.status, 200);
    assert_eq!((&document["ring_version"], &document["transition"]), (&json!(1), &json!(null)));
    let expected = json!({
        "name": "n1", "id": "00000000000000a1", "address": "127.0.0.1:7410",
        "http": "127.0.0.1:7411", "resp": "", "zone": "z", "weight": 100, "state": "up",
        "phi": 0.5, "share": 1.0, "hints": 0, "ring_version": 1, "silent_ms": 12,
        "region": "default",
    });
    assert_eq!(document["members"][0], expected);
    assert_eq!(document["members"][2]["state"], "joining");
}

#[tokio::test]
async fn commit_waits_for_the_version_of_a_joining_node() {
    let mut refusals = 0..1;
    let fake = admin_node(move |request| {
        let is_refused =
            matches!(request, AdminRequest::Commit { .. }) && refusals.next().is_some();
        is_refused.then(|| AdminError::VersionUnknown { names: vec!["n2".to_owned()] })
    });
    let response = Api::open(fake).await.post("/v1/cluster/commit", r#"{"version":2}"#).await;
    assert_eq!(response.status, 202, "{}", response.text());
}

#[tokio::test]
async fn plan_lists_changes_and_moves() {
    let response = Api::open(admin_node(|_| None)).await.get("/v1/cluster/plan").await;
    let expected = json!({
        "version": 2,
        "digest": PlanDigest::from_plan(&plan()).to_string(),
        "changes": [{
            "kind": "join", "node": "n2", "id": "00000000000000b2", "zone": "z", "weight": 100,
        }],
        "moves": [{ "partition": 3, "from": "n1", "to": "n2" }],
        "members": [
            { "name": "n1", "id": "00000000000000a1", "share_before": 1.0, "share_after": 0.5 },
            { "name": "n2", "id": "00000000000000b2", "share_before": 0.0, "share_after": 0.5 },
        ],
        "partitions": 4, "bytes": 0, "seconds": 2,
        "warnings": ["all in one zone"],
    });
    assert_eq!((response.status, response.json()), (200, expected));
}

#[tokio::test]
async fn changes_are_staged_for_nodes_by_name_or_id() {
    let stage = |body: serde_json::Value| async move {
        let fake = admin_node(|_| None);
        let api = Api::open(fake.clone()).await;
        let response = api.post("/v1/cluster/stage", &body.to_string()).await;
        assert_eq!(response.status, 200, "{body}: {}", response.text());
        let requests = fake.admin_requests().into_iter();
        let staged = requests.filter_map(|request| match request {
            AdminRequest::Stage { node, change } => Some((node, change)),
            _ => None,
        });
        staged.collect::<Vec<_>>()
    };
    let by_name = stage(json!({ "kind": "leave", "node": "n1" })).await;
    assert_eq!(by_name, [(ME, StagedChange::Leave)]);
    let by_id = stage(json!({ "kind": "remove-dead", "node": "00000000000000a1" })).await;
    assert_eq!(by_id, [(ME, StagedChange::RemoveDead)]);
    let same_name = stage(json!({ "kind": "replace", "node": "n1", "with": "n1" })).await;
    assert_eq!(same_name, [(ME, StagedChange::ReplaceBy(TWIN))]);
    let weight = Weight::new(250).expect("a weight");
    let multiple = stage(json!({ "changes": [
        { "kind": "weight", "node": "n1", "weight": 250 },
        { "kind": "zone", "node": "n1", "zone": "east" },
        { "kind": "join", "node": "n2", "weight": 250 },
    ] }));
    let join =
        StagedChange::Join { name: "n2".to_owned(), zone: "z".to_owned(), weight, region: None };
    let expected = [
        (ME, StagedChange::Weight(weight)),
        (ME, StagedChange::Zone("east".to_owned())),
        (NEW, join),
    ];
    assert_eq!(multiple.await, expected);
}

#[tokio::test]
async fn invalid_change_stages_nothing() {
    let fake = admin_node(|_| None);
    let api = Api::open(fake.clone()).await;
    for (body, slug) in [
        ("{}", "change-invalid"),
        (r#"{"kind":"explode","node":"n1"}"#, "change-invalid"),
        (r#"{"kind":"leave"}"#, "change-invalid"),
        (r#"{"kind":"leave","node":7}"#, "change-invalid"),
        (r#"{"kind":"leave","node":"n9"}"#, "node-unknown"),
        (r#"{"kind":"leave","node":"n1","weight":3}"#, "change-invalid"),
        (r#"{"kind":"weight","node":"n1","weight":0}"#, "change-invalid"),
        (r#"{"kind":"weight","node":"n1","weight":10001}"#, "change-invalid"),
        (r#"{"kind":"weight","node":"n1"}"#, "change-invalid"),
        (r#"{"kind":"zone","node":"n1","zone":""}"#, "change-invalid"),
        (r#"{"kind":"replace","node":"n1"}"#, "change-invalid"),
        (r#"{"changes":[]}"#, "change-invalid"),
        (r#"{"changes":[7]}"#, "change-invalid"),
        (r#"{"changes":[{"kind":"leave","node":"n1"},{"kind":"leave"}]}"#, "change-invalid"),
        (r#"{"changes":[{"kind":"leave","node":"n1"}],"kind":"leave"}"#, "change-invalid"),
        ("leave n1", "body-malformed"),
    ] {
        let response = api.post("/v1/cluster/stage", body).await;
        assert_eq!((response.status, response.slug().as_str()), (400, slug), "{body}");
        assert_eq!(response.outcome().as_deref(), Some("refused"));
    }
    assert!(fake.admin_requests().is_empty());
}

#[tokio::test]
async fn commit_requires_version() {
    let fake = admin_node(|_| None);
    let api = Api::open(fake.clone()).await;
    let response = api.post("/v1/cluster/commit", r#"{"version":2}"#).await;
    assert_eq!((response.status, &response.json()["ring_version"]), (202, &json!(2)));
    let commit = |give_up| AdminRequest::Commit { version: RingVersion(2), give_up };
    assert_eq!(fake.admin_requests(), [commit(BTreeSet::new())]);
    api.post("/v1/cluster/commit", r#"{"version":2,"give_up":["n3"]}"#).await;
    assert_eq!(fake.admin_requests().last(), Some(&commit(BTreeSet::from(["n3".to_owned()]))));
    for body in [
        "",
        "{}",
        r#"{"version":"2"}"#,
        r#"{"version":2,"force":true}"#,
        r#"{"version":2,"give_up":"n3"}"#,
        r#"{"version":2,"digest":7}"#,
        r#"{"version":2,"digest":"n3"}"#,
    ] {
        let response = api.post("/v1/cluster/commit", body).await;
        assert_eq!((response.status, response.slug().as_str()), (400, "body-malformed"), "{body}");
    }
    assert_eq!(api.post("/v1/cluster/discard", "").await.status, 204);
    assert_eq!(fake.admin_requests().len(), 3);
}

#[tokio::test]
async fn commit_accepts_plan_digest() {
    let fake = admin_node(|_| None);
    let api = Api::open(fake.clone()).await;
    let plan_json = api.get("/v1/cluster/plan").await.json();
    let body = json!({ "version": plan_json["version"], "digest": plan_json["digest"] });
    assert_eq!(api.post("/v1/cluster/commit", &body.to_string()).await.status, 202);
    let (version, digest) = (RingVersion(2), PlanDigest::from_plan(&plan()));
    let reviewed = AdminRequest::CommitReviewed { version, digest, give_up: BTreeSet::new() };
    assert_eq!(fake.admin_requests().last(), Some(&reviewed));
}

#[tokio::test]
async fn stale_version_returns_current_plan() {
    let fake = admin_node(|request| match request {
        AdminRequest::Commit { version, .. } => {
            Some(AdminError::StaleVersion { requested: *version, current: Box::new(plan()) })
        }
        _ => None,
    });
    let response = Api::open(fake).await.post("/v1/cluster/commit", r#"{"version":7}"#).await;
    assert_eq!((response.status, response.slug().as_str()), (409, "stale-version"));
    assert_eq!(response.json()["version"], 2);
    assert_eq!(response.json()["changes"][0]["node"], "n2");
    assert_eq!(response.outcome().as_deref(), Some("refused"));
}

#[tokio::test]
async fn admin_errors_map_to_statuses() {
    let names = vec!["n3".to_owned()];
    let in_progress =
        AdminError::ChangeInProgress { version: RingVersion(2), partitions_left: 5, names };
    for (error, status, slug, outcome) in [
        (AdminError::NotMember, 503, "not-member", "refused"),
        (AdminError::NothingStaged, 409, "nothing-staged", "refused"),
        (AdminError::Superseded { chosen: RingVersion(2) }, 409, "stale-version", "refused"),
        (in_progress, 409, "change-under-way", "refused"),
        (
            AdminError::Unreachable { names: vec!["n3".to_owned()] },
            504,
            "unreachable",
            "indeterminate",
        ),
        (AdminError::InvalidChange("no".to_owned()), 400, "change-invalid", "refused"),
        (AdminError::Unsupported("replace"), 501, "not-built", "refused"),
        (AdminError::InvalidBucket("no".to_owned()), 400, "bucket-invalid", "refused"),
        (AdminError::Busy, 409, "commit-under-way", "refused"),
    ] {
        let message = error.to_string();
        let fake = admin_node(move |_| Some(error.clone()));
        let response = Api::open(fake).await.post("/v1/cluster/commit", r#"{"version":2}"#).await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug));
        assert_eq!((response.outcome().as_deref(), response.detail()), (Some(outcome), message));
    }
}

#[tokio::test]
async fn status_reports_transition_and_pending_nodes() {
    let fake = Fake::with_admin_handler(|_| {
        let AdminResponse::Status(mut cluster) = status(nodes()) else { panic!("a status") };
        cluster.change = Some(ChangeStatus {
            version: RingVersion(2),
            partitions: 8,
            partitions_left: 5,
            replicas_left: 3,
            waits_for: vec![NEW, NodeId::new(0xe5)],
        });
        Ok(AdminResponse::Status(cluster))
    });
    let response = Api::open(fake).await.get("/v1/cluster").await;
    let expected = json!({
        "version": 2, "partitions": 8, "partitions_left": 5, "bytes_left": 0,
        "waits_for": ["n2", "00000000000000e5"],
    });
    assert_eq!(response.json()["transition"], expected);
}

#[tokio::test]
async fn commit_reports_nodes_declared_dead() {
    let declared = AdminResponse::DeclaredDead { names: vec!["n3".to_owned()] };
    let fake = Fake::with_admin_handler(move |_| Ok(declared.clone()));
    let response = Api::open(fake).await.post("/v1/cluster/commit", r#"{"version":3}"#).await;
    assert_eq!(response.status, 202);
    assert_eq!(response.json(), json!({ "declared_dead": ["n3"] }));
}

#[tokio::test]
async fn departed_node_asks_members_for_users_before_each_request() {
    let mut responses = [Ok(AdminResponse::NoUsers), Err(AdminError::NotMember)].into_iter();
    let fake = Fake::with_admin_handler(move |request| match request {
        AdminRequest::ConfirmNoUsers => responses.next().expect("there are two requests"),
        _ => Err(AdminError::Busy),
    });
    let mut ring = ring();
    ring.removed.insert(NEW);
    fake.set_view(|view| (view.me, view.ring) = (NEW, Some(Arc::new(ring))));
    let api = Api::open(fake.clone()).await;
    assert_eq!(api.get("/v1/kv/b/k").await.status, 404);
    assert_eq!(api.get("/v1/kv/b/k").await.status, 503);
    assert_eq!(fake.operations().len(), 1);
}
