//! The lifecycle of a single node: founding a cluster, serving, stopping and restarting.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::admission::{Class, Origin, UserId};
use stator_core::bucket::MutableProperties;
use stator_core::identity::ActorId;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::{BucketName, Key, ObjectKey, WriteId};
use stator_core::protocol::request::{Operation, Outcome, RequestError, StrongRequest};
use stator_core::quorum::QuorumSettings;
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_node::{NodeConfig, NodeHandle, Readiness};

use crate::rig::{
    TIMEOUT, config, disk_config, get, key, put, put_with, start, start_ready, temp_dir, values, w,
};

async fn actors(node: &NodeHandle, name: &str) -> BTreeSet<ActorId> {
    let reply = get(node, name).await.expect("the get is answered");
    reply.state.vector().entries().iter().map(|(actor, _)| *actor).collect()
}

#[tokio::test]
async fn single_node_keeps_acknowledged_writes_across_restart() {
    let dir = temp_dir();
    let node = start_ready(disk_config("n1", dir.path())).await;
    let handle = node.handle();
    let (me, cluster) = (handle.me(), handle.view().ring.as_ref().expect("a ring").cluster);
    for number in 0..50 {
        let reply = put(&handle, &format!("cart{number}"), b"milk").await.expect("acknowledged");
        assert_eq!((reply.replicas.total(), reply.replicas.durable), (1, 1));
    }
    let stats = handle.stats();
    assert_eq!((stats.puts, stats.minted), (50, 50));
    assert!(stats.store.syncs > 0);
    let before = actors(&handle, "cart0").await;
    node.stop().await;
    assert!(put(&handle, "late", b"bread").await.is_err(), "a stopped node refuses writes");

    let node = start_ready(disk_config("n1", dir.path())).await;
    let handle = node.handle();
    assert_eq!(handle.me(), me);
    assert_eq!(handle.view().ring.as_ref().expect("a ring").cluster, cluster);
    for number in 0..50 {
        assert_eq!(values(&handle, &format!("cart{number}")).await, [b"milk".to_vec()]);
    }
    let context = get(&handle, "cart0").await.expect("answered").context;
    put_with(&handle, "cart0", b"bread", context, w(1)).await.expect("the context is still valid");
    assert_eq!(values(&handle, "cart0").await, [b"bread".to_vec()]);
    let after = actors(&handle, "cart0").await;
    let new_actors: Vec<_> = after.difference(&before).collect();
    assert_eq!(new_actors.len(), 1, "a start mints under fresh ids: {before:?} {after:?}");
    node.stop().await;
}

#[tokio::test]
async fn in_flight_requests_finish_before_stop() {
    let dir = temp_dir();
    let node = start_ready(disk_config("n1", dir.path())).await;
    let handle = node.handle();
    let puts: Vec<_> = (0..200)
        .map(|number| {
            let handle = handle.clone();
            tokio::spawn(async move {
                (number, put(&handle, &format!("cart{number}"), b"milk").await.is_ok())
            })
        })
        .collect();
    tokio::task::yield_now().await;
    node.stop().await;
    assert!(matches!(handle.readiness(), Readiness::NotReady(_)));
    let mut acknowledged = Vec::new();
    for put in puts {
        let (number, ok) = put.await.expect("no panic");
        if ok {
            acknowledged.push(number);
        }
    }
    let node = start_ready(disk_config("n1", dir.path())).await;
    for number in acknowledged {
        assert_eq!(values(&node.handle(), &format!("cart{number}")).await, [b"milk".to_vec()]);
    }
    node.stop().await;
}

#[tokio::test]
async fn full_shard_refuses_with_overloaded() {
    let dir = temp_dir();
    let config = NodeConfig { max_requests: 1, shards: 1, ..disk_config("n1", dir.path()) };
    let node = start_ready(config).await;
    let handle = node.handle();
    let puts: Vec<_> = (0..50)
        .map(|number| {
            let handle = handle.clone();
            tokio::spawn(async move { put(&handle, &format!("cart{number}"), b"milk").await })
        })
        .collect();
    let mut refused = 0;
    for put in puts {
        match put.await.expect("no panic") {
            Ok(_) => {}
            Err(RequestError::Overloaded) => refused += 1,
            Err(other) => panic!("{other:?}"),
        }
    }
    assert!(refused > 0, "50 concurrent puts exceed a limit of 1");
    assert!(put(&handle, "later", b"milk").await.is_ok(), "the node keeps serving");
    node.stop().await;
}

#[tokio::test]
async fn write_to_hung_shard_is_indeterminate() {
    let dir = temp_dir();
    let node = start_ready(NodeConfig { shards: 1, ..config("n1", dir.path()) }).await;
    let handle = node.handle();
    let (started_tx, started_rx) = tokio::sync::oneshot::channel();
    let (resume_tx, resume_rx) = std::sync::mpsc::channel::<()>();
    handle.shard_runtime().expect("a shard").spawn(async move {
        started_tx.send(()).expect("the test waits");
        resume_rx.recv().expect_err("nothing is sent");
    });
    started_rx.await.expect("the shard runs the task");
    let write = Write {
        id: WriteId::default(),
        has_client_id: false,
        keeps_expiry: false,
        requested_at: WallTime::default(),
        may_be_applied: false,
        condition: Condition::None,
        fence: None,
        change: Change::Delete,
    };
    let bucket = BucketName::new("strong.locks".into()).expect("a name");
    let lock = ObjectKey::new(bucket, Key::new("lock".into()).expect("a name"));
    for operation in [
        Operation::Strong(Box::new(StrongRequest {
            key: lock,
            work: Work::Write(write),
            context: None,
        })),
        Operation::Delete {
            key: key("cart"),
            quorum: QuorumSettings::default(),
            is_bulk: false,
            reports_stall: false,
        },
    ] {
        let origin = Origin { user: UserId::default(), class: Class::Continuation };
        let reply = handle.request_from(origin, operation.clone(), Duration::from_millis(1)).await;
        let outcome = reply.expect_err("the shard hangs").outcome();
        assert_eq!(outcome, Outcome::Indeterminate, "{operation:?}");
    }
    drop(resume_tx);
}

#[tokio::test]
async fn node_without_ring_refuses_requests() {
    let dir = temp_dir();
    let seed = vec!["127.0.0.1:1".to_owned()];
    let config = NodeConfig { join: seed, ..config("n1", dir.path()) };
    let node = start(config).await;
    let handle = node.handle();
    let result = put(&handle, "cart", b"milk").await;
    assert_eq!(result, Err(RequestError::NotMember));
    assert!(matches!(handle.readiness(), Readiness::NotReady(reason) if reason.contains("join")));
    node.stop().await;
}

#[tokio::test]
async fn node_fails_when_identity_is_unwritable() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let handle = node.handle();
    // Rename the directory, since a concurrent write to it could make a removal fail.
    std::fs::rename(dir.path().join("identity"), dir.path().join("gone")).expect("renamed");
    let bucket = key("cart").bucket().clone();
    let request = AdminRequest::SetBucket {
        bucket,
        n: None,
        conflicts: None,
        mutable: MutableProperties::default(),
        changed: Vec::new(),
    };
    let _ = handle.admin(request, std::time::Duration::from_millis(100)).await;
    let reason = tokio::time::timeout(TIMEOUT, node.failed()).await.expect("the node fails");
    assert!(reason.contains("can't be written"), "{reason}");
    assert!(put(&handle, "cart", b"milk").await.is_err());
    assert!(matches!(handle.readiness(), Readiness::NotReady(reason) if reason.contains("failed")));
    node.stop().await;
}
