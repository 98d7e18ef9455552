//! Three nodes: joining, replicating, losing one.

use std::path::Path;

use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberState};
use stator_core::object::{Metadata, ObjectKey, Value};
use stator_core::protocol::request::{
    Operation, Outcome, RequestError, Response, StrongOutcome, StrongRequest,
};
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_node::{Founding, Node, NodeConfig, NodeHandle, Readiness};
use tempfile::TempDir;

use crate::rig::{
    TIMEOUT, commit, config, directory, get, joining, keyring, on_disk, planned, put, put_with,
    serving, start, until, until_writes_reach, values, w,
};

struct Three {
    nodes: Vec<Node>,
    dirs: Vec<TempDir>,
}

impl Three {
    fn handle(&self, index: usize) -> NodeHandle {
        self.nodes[index].handle()
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

/// Three nodes with different numbers of shards, so that messages take a hop within a node.
async fn three() -> Three {
    let dirs: Vec<TempDir> = (0..3).map(|_| directory()).collect();
    let founder = NodeConfig { found: Founding::Init, ..on_disk("n1", dirs[0].path()) };
    let n1 = serving(NodeConfig { shards: 1, ..founder }).await;
    let join = |name, index: usize| joining(name, dirs[index].path(), &n1);
    let n2 = start(NodeConfig { shards: 2, ..join("n2", 1) }).await;
    let n3 = start(NodeConfig { shards: 3, ..join("n3", 2) }).await;
    let nodes = vec![n1, n2, n3];
    commit(&nodes, 2).await;
    Three { nodes, dirs }
}

async fn until_all_connected(three: &Three) {
    for node in &three.nodes {
        until_writes_reach(&node.handle(), 3).await;
    }
}

#[tokio::test]
async fn three_nodes_form_and_what_one_takes_all_have() {
    let three = three().await;
    until_all_connected(&three).await;
    for number in 0..30 {
        let (name, value) = (format!("cart{number}"), format!("milk{number}"));
        let reply = put_with(&three.handle(number % 3), &name, value.as_bytes(), None, w(3))
            .await
            .expect("acknowledged");
        assert_eq!((reply.replicas.primaries, reply.replicas.durable), (3, 3));
        for index in 0..3 {
            assert_eq!(values(&three.handle(index), &name).await, [value.clone().into_bytes()]);
        }
    }
    let context = get(&three.handle(0), "cart0").await.expect("answered").context;
    put_with(&three.handle(1), "cart0", b"bread", context.clone(), w(3))
        .await
        .expect("acknowledged");
    put_with(&three.handle(2), "cart0", b"eggs", context, w(3)).await.expect("acknowledged");
    assert_eq!(values(&three.handle(0), "cart0").await, [b"bread".to_vec(), b"eggs".to_vec()]);
    three.stop().await;
}

#[tokio::test]
async fn a_large_value_goes_to_all_and_comes_back() {
    let three = three().await;
    until_all_connected(&three).await;
    let value: Vec<u8> = (0..8 * 1024 * 1024).map(|number: u32| (number % 251) as u8).collect();
    put_with(&three.handle(0), "film", &value, None, w(3)).await.expect("acknowledged");
    for index in 0..3 {
        assert!(values(&three.handle(index), "film").await == [value.clone()]);
    }
    three.stop().await;
}

#[tokio::test]
async fn without_one_of_three_w2_is_acknowledged_and_w3_is_not() {
    let mut three = three().await;
    until_all_connected(&three).await;
    let lost = three.nodes.pop().expect("three nodes");
    let (lost_id, lost_dir) = (lost.handle().me(), three.dirs.pop().expect("three directories"));
    lost.stop().await;
    for number in 0..10 {
        let name = format!("cart{number}");
        let handle = three.handle(number % 2);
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
    let handle = three.handle(0);
    until("the loss is noticed", async || {
        let Ok(AdminResponse::Status(status)) = handle.admin(AdminRequest::Status, TIMEOUT).await
        else {
            return None;
        };
        let down = |it: &&stator_core::membership::admin::MemberStatus| {
            it.id == lost_id && it.state == MemberState::Down
        };
        status.members.iter().find(down).map(|_| ())
    })
    .await;
    drop(lost_dir);
    three.stop().await;
}

#[tokio::test]
async fn a_node_that_comes_back_needs_no_seed_and_keeps_its_place() {
    let mut three = three().await;
    until_all_connected(&three).await;
    let n3 = three.nodes.pop().expect("three nodes");
    let (id, address) = (n3.handle().me(), n3.peer_address());
    n3.stop().await;
    let back = NodeConfig {
        found: Founding::No,
        peer_listen: address,
        ..config("n3", three.dirs[2].path())
    };
    let n3 = serving(back).await;
    assert_eq!(n3.handle().me(), id);
    three.nodes.push(n3);
    until_all_connected(&three).await;
    three.stop().await;
}

#[tokio::test]
async fn a_node_with_another_secret_does_not_get_in_and_the_cluster_goes_on() {
    let (dir1, dir2) = (directory(), directory());
    let n1 = serving(config("n1", dir1.path())).await;
    let stranger = NodeConfig { keyring: keyring(b"guess"), ..joining("n2", dir2.path(), &n1) };
    let n2 = start(stranger).await;
    let dir3 = directory();
    let n3 = start(joining("n3", dir3.path(), &n1)).await;
    // The node with the right secret is staged, so that the other had its time as well.
    let handle = n1.handle();
    let plan = planned(&handle, 1).await;
    let nodes: Vec<_> = plan.changes.iter().map(|change| change.node).collect();
    assert_eq!(nodes, [n3.handle().me()]);
    assert!(put(&handle, "cart", b"milk").await.is_ok());
    for node in [n1, n2, n3] {
        node.stop().await;
    }
}

fn copy_of_identity(data: &Path) -> TempDir {
    let copied = directory();
    let (from, to) = (data.join("identity"), copied.path().join("identity"));
    std::fs::create_dir_all(&to).expect("made");
    for entry in std::fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        // A file that is being replaced has a temporary name, and may be gone.
        let copied = std::fs::copy(entry.path(), to.join(entry.file_name()));
        assert!(copied.is_ok() || entry.path().extension().is_some(), "{copied:?}");
    }
    copied
}

/// After its first start, which peers refuse, a copy has counted more starts than the node itself.
#[tokio::test]
async fn a_copy_that_is_started_again_and_again_does_not_stop_the_node() {
    let three = three().await;
    until_all_connected(&three).await;
    let copied = copy_of_identity(three.dirs[2].path());
    for _ in 0..2 {
        let copy = start(config("n3", copied.path())).await;
        let reason = copy.failed().await;
        assert!(reason.contains("copy"), "{reason}");
        copy.stop().await;
    }
    for node in &three.nodes {
        assert_eq!(node.handle().readiness(), Readiness::Ready);
        put(&node.handle(), "cart", b"milk").await.expect("all go on");
    }
    three.stop().await;
}

#[tokio::test]
async fn a_copy_of_a_running_node_is_found_out() {
    let mut three = three().await;
    until_all_connected(&three).await;
    let n3 = three.nodes.pop().expect("three nodes");
    let address = n3.peer_address();
    n3.stop().await;
    let copied = copy_of_identity(three.dirs[2].path());
    let again = NodeConfig { peer_listen: address, ..config("n3", three.dirs[2].path()) };
    let original = start(again).await;
    let copy = start(config("n3", copied.path())).await;
    let reason = tokio::select! {
        reason = original.failed() => reason,
        reason = copy.failed() => reason,
        () = tokio::time::sleep(std::time::Duration::from_mins(1)) => {
            panic!("neither of two processes on one identity has stopped")
        }
    };
    assert!(reason.contains("identity"), "{reason}");
    until("the others go on", async || put(&three.handle(0), "cart", b"milk").await.ok()).await;
    three.nodes.extend([original, copy]);
    three.stop().await;
}

/// The proposer sends no value back to a node that has forwarded it.
#[tokio::test]
async fn a_strong_put_returns_its_value_through_every_node() {
    let three = three().await;
    until_all_connected(&three).await;
    for index in 0..3 {
        let value =
            Value { bytes: format!("holder {index}").into(), metadata: Metadata::default() };
        let write =
            Write::new(WallTime::from_millis(1), Condition::None, Change::Put(value.clone()));
        let key = ObjectKey::from_names("strong.locks", "job").expect("short names");
        let request = StrongRequest { key, work: Work::Write(write), context: None };
        let state = until("the put is done", async || {
            let put = Operation::Strong(Box::new(request.clone()));
            let done = three.handle(index).request(put, TIMEOUT).await;
            let Ok(Response::Strong(done)) = done else { return None };
            let StrongOutcome::State(state) = done.outcome else { return None };
            Some(state)
        })
        .await;
        assert_eq!(state.value(), Some(&value), "through node {index}");
    }
    three.stop().await;
}
