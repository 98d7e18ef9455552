//! Three-node clusters: joining, replication and the loss of a node.

use std::path::Path;

use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberState};
use stator_core::object::{Metadata, ObjectKey, Value};
use stator_core::protocol::request::{
    Operation, Outcome, RequestError, Response, StrongOutcome, StrongRequest,
};
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_node::{FoundingMode, Node, NodeConfig, NodeHandle, Readiness};
use tempfile::TempDir;

use crate::rig::{
    TIMEOUT, commit, config, disk_config, get, join_config, keyring, put, put_with, start,
    start_ready, temp_dir, values, w, wait_for_plan, wait_for_replicas, wait_until,
};

struct Cluster {
    nodes: Vec<Node>,
    dirs: Vec<TempDir>,
}

impl Cluster {
    fn handle(&self, index: usize) -> NodeHandle {
        self.nodes[index].handle()
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

/// Starts three nodes with different shard counts, so that messages must also be routed between the shards of
/// a node.
async fn start_cluster() -> Cluster {
    let dirs: Vec<TempDir> = (0..3).map(|_| temp_dir()).collect();
    let founder = NodeConfig { founding: FoundingMode::Init, ..disk_config("n1", dirs[0].path()) };
    let n1 = start_ready(NodeConfig { shards: 1, ..founder }).await;
    let join = |name, index: usize| join_config(name, dirs[index].path(), &n1);
    let n2 = start(NodeConfig { shards: 2, ..join("n2", 1) }).await;
    let n3 = start(NodeConfig { shards: 3, ..join("n3", 2) }).await;
    let nodes = vec![n1, n2, n3];
    commit(&nodes, 2).await;
    Cluster { nodes, dirs }
}

async fn wait_until_connected(cluster: &Cluster) {
    for node in &cluster.nodes {
        wait_for_replicas(&node.handle(), 3).await;
    }
}

#[tokio::test]
async fn writes_replicate_to_all_three_nodes() {
    let cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    for number in 0..30 {
        let (name, value) = (format!("cart{number}"), format!("milk{number}"));
        let reply = put_with(&cluster.handle(number % 3), &name, value.as_bytes(), None, w(3))
            .await
            .expect("acknowledged");
        assert_eq!((reply.replicas.primaries, reply.replicas.durable), (3, 3));
        for index in 0..3 {
            assert_eq!(values(&cluster.handle(index), &name).await, [value.clone().into_bytes()]);
        }
    }
    let context = get(&cluster.handle(0), "cart0").await.expect("answered").context;
    put_with(&cluster.handle(1), "cart0", b"bread", context.clone(), w(3))
        .await
        .expect("acknowledged");
    put_with(&cluster.handle(2), "cart0", b"eggs", context, w(3)).await.expect("acknowledged");
    assert_eq!(values(&cluster.handle(0), "cart0").await, [b"bread".to_vec(), b"eggs".to_vec()]);
    cluster.stop().await;
}

#[tokio::test]
async fn large_value_replicates_to_all_nodes() {
    let cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    let value: Vec<u8> = (0..8 * 1024 * 1024).map(|number: u32| (number % 251) as u8).collect();
    put_with(&cluster.handle(0), "film", &value, None, w(3)).await.expect("acknowledged");
    for index in 0..3 {
        assert!(values(&cluster.handle(index), "film").await == [value.clone()]);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn w2_succeeds_and_w3_fails_with_one_node_down() {
    let mut cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    let lost_node = cluster.nodes.pop().expect("three nodes");
    let (lost_id, lost_dir) =
        (lost_node.handle().me(), cluster.dirs.pop().expect("three directories"));
    lost_node.stop().await;
    for number in 0..10 {
        let name = format!("cart{number}");
        let handle = cluster.handle(number % 2);
        let reply = put_with(&handle, &name, b"milk", None, w(2)).await.expect("acknowledged");
        assert_eq!((reply.replicas.total(), reply.replicas.durable), (2, 2));
        let error = put_with(&handle, &name, b"eggs", None, w(3)).await.expect_err("only two live");
        match error.outcome() {
            Outcome::Refused => {
                assert!(matches!(error, RequestError::NotEnoughReplicas { .. }), "{error:?}");
                assert_eq!(values(&handle, &name).await, [b"milk".to_vec()]);
            }
            Outcome::Indeterminate => {}
        }
    }
    let handle = cluster.handle(0);
    wait_until("the loss is noticed", async || {
        let Ok(AdminResponse::Status(status)) = handle.admin(AdminRequest::Status, TIMEOUT).await
        else {
            return None;
        };
        let is_down = |member: &&stator_core::membership::admin::MemberStatus| {
            member.id == lost_id && member.state == MemberState::Down
        };
        status.members.iter().find(is_down).map(|_| ())
    })
    .await;
    drop(lost_dir);
    cluster.stop().await;
}

#[tokio::test]
async fn restarted_node_rejoins_without_seed() {
    let mut cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    let n3 = cluster.nodes.pop().expect("three nodes");
    let (id, address) = (n3.handle().me(), n3.peer_address());
    n3.stop().await;
    let restart_config = NodeConfig {
        founding: FoundingMode::Never,
        peer_listen: address,
        ..config("n3", cluster.dirs[2].path())
    };
    let n3 = start_ready(restart_config).await;
    assert_eq!(n3.handle().me(), id);
    cluster.nodes.push(n3);
    wait_until_connected(&cluster).await;
    cluster.stop().await;
}

#[tokio::test]
async fn node_with_wrong_secret_cannot_join() {
    let (dir1, dir2) = (temp_dir(), temp_dir());
    let n1 = start_ready(config("n1", dir1.path())).await;
    let wrong_secret_config =
        NodeConfig { keyring: keyring(b"guess"), ..join_config("n2", dir2.path(), &n1) };
    let n2 = start(wrong_secret_config).await;
    let dir3 = temp_dir();
    let n3 = start(join_config("n3", dir3.path(), &n1)).await;
    // n3 started after n2, so once n3 is staged, n2 has also had enough time to join.
    let handle = n1.handle();
    let plan = wait_for_plan(&handle, 1).await;
    let nodes: Vec<_> = plan.changes.iter().map(|change| change.node).collect();
    assert_eq!(nodes, [n3.handle().me()]);
    assert!(put(&handle, "cart", b"milk").await.is_ok());
    for node in [n1, n2, n3] {
        node.stop().await;
    }
}

fn copy_identity(data_dir: &Path) -> TempDir {
    let copy_dir = temp_dir();
    let (from, to) = (data_dir.join("identity"), copy_dir.path().join("identity"));
    std::fs::create_dir_all(&to).expect("made");
    for entry in std::fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        // A file that is being replaced has a temporary name, and may be gone.
        let result = std::fs::copy(entry.path(), to.join(entry.file_name()));
        assert!(result.is_ok() || entry.path().extension().is_some(), "{result:?}");
    }
    copy_dir
}

/// Peers refuse the copy's first start, but that start leaves it with a higher boot number than the original.
#[tokio::test]
async fn repeatedly_started_copy_does_not_stop_original() {
    let cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    let copy_dir = copy_identity(cluster.dirs[2].path());
    for _ in 0..2 {
        let copy = start(config("n3", copy_dir.path())).await;
        let reason = copy.failed().await;
        assert!(reason.contains("copy"), "{reason}");
        copy.stop().await;
    }
    for node in &cluster.nodes {
        assert_eq!(node.handle().readiness(), Readiness::Ready);
        put(&node.handle(), "cart", b"milk").await.expect("all nodes keep serving");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn duplicate_identity_is_detected() {
    let mut cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    let n3 = cluster.nodes.pop().expect("three nodes");
    let address = n3.peer_address();
    n3.stop().await;
    let copy_dir = copy_identity(cluster.dirs[2].path());
    let restart_config =
        NodeConfig { peer_listen: address, ..config("n3", cluster.dirs[2].path()) };
    let original = start(restart_config).await;
    let copy = start(config("n3", copy_dir.path())).await;
    let reason = tokio::select! {
        reason = original.failed() => reason,
        reason = copy.failed() => reason,
        () = tokio::time::sleep(std::time::Duration::from_mins(1)) => {
            panic!("neither of two processes on one identity has stopped")
        }
    };
    assert!(reason.contains("identity"), "{reason}");
    wait_until("the other nodes keep serving", async || {
        put(&cluster.handle(0), "cart", b"milk").await.ok()
    })
    .await;
    cluster.nodes.extend([original, copy]);
    cluster.stop().await;
}

/// The proposer omits the value from its response to a forwarding node, which must fill it in.
#[tokio::test]
async fn strong_put_returns_value_through_every_node() {
    let cluster = start_cluster().await;
    wait_until_connected(&cluster).await;
    for index in 0..3 {
        let value =
            Value { bytes: format!("holder {index}").into(), metadata: Metadata::default() };
        let write =
            Write::new(WallTime::from_millis(1), Condition::None, Change::Put(value.clone()));
        let key = ObjectKey::from_names("strong.locks", "job").expect("short names");
        let request = StrongRequest { key, work: Work::Write(write), context: None };
        let state = wait_until("the put is done", async || {
            let put = Operation::Strong(Box::new(request.clone()));
            let result = cluster.handle(index).request(put, TIMEOUT).await;
            let Ok(Response::Strong(response)) = result else { return None };
            let StrongOutcome::State(state) = response.outcome else { return None };
            Some(state)
        })
        .await;
        assert_eq!(state.value(), Some(&value), "through node {index}");
    }
    cluster.stop().await;
}
