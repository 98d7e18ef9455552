//! Startup errors. Each must state its cause and a remedy.

use std::fs;
use std::path::Path;

use stator_node::{FoundingMode, Node, NodeConfig, StartError};

use crate::rig::{config, disk_config, put, start, start_ready, temp_dir, values};

async fn start_error(config: NodeConfig) -> StartError {
    Node::start(config).await.expect_err("the start is refused")
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("known").is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}

#[tokio::test]
async fn directory_in_use_is_refused() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let error = start_error(config("n2", dir.path())).await;
    assert!(matches!(error, StartError::InUse { .. }), "{error}");
    assert!(error.to_string().contains("--data"), "{error}");
    put(&node.handle(), "cart", b"milk").await.expect("the first node keeps serving");
    node.stop().await;
    start_ready(config("n1", dir.path())).await.stop().await;
}

#[tokio::test]
async fn listen_error_includes_address() {
    let (dir1, dir2) = (temp_dir(), temp_dir());
    let node = start_ready(config("n1", dir1.path())).await;
    let address = node.peer_address();
    let error = start_error(NodeConfig { peer_listen: address, ..config("n2", dir2.path()) }).await;
    assert!(matches!(error, StartError::Listen { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(&address.to_string()) && text.contains("--peer"), "{text}");
    node.stop().await;
}

#[tokio::test]
async fn store_of_another_node_is_refused() {
    let (dir1, dir2) = (temp_dir(), temp_dir());
    for dir in [&dir1, &dir2] {
        start_ready(disk_config("n", dir.path())).await.stop().await;
    }
    fs::remove_dir_all(dir2.path().join("store")).expect("removed");
    copy_tree(&dir1.path().join("store"), &dir2.path().join("store"));
    let error = start_error(disk_config("n", dir2.path())).await;
    assert!(matches!(error, StartError::OtherNodesStore { .. }), "{error}");
}

#[tokio::test]
async fn stale_store_without_another_replica_is_refused_and_left_in_place() {
    let dir = temp_dir();
    start_ready(disk_config("n1", dir.path())).await.stop().await;
    let (store, copy) = (dir.path().join("store"), dir.path().join("copy"));
    copy_tree(&store, &copy);
    start_ready(disk_config("n1", dir.path())).await.stop().await;
    fs::remove_dir_all(&store).expect("removed");
    fs::rename(&copy, &store).expect("renamed");
    let error = start_error(disk_config("n1", dir.path())).await;
    assert!(matches!(error, StartError::OnlyStoreLost { .. }), "{error}");
    assert!(store.is_dir() && !dir.path().join("store.aside-1-0").exists());
}

#[tokio::test]
async fn memory_engine_is_refused_if_disk_store_exists() {
    let dir = temp_dir();
    let node = start_ready(disk_config("n1", dir.path())).await;
    put(&node.handle(), "cart", b"milk").await.expect("acknowledged");
    node.stop().await;
    let error = start_error(config("n1", dir.path())).await;
    assert!(matches!(error, StartError::StoreOnDisk { .. }), "{error}");
    assert!(error.to_string().contains("--engine memory"), "{error}");
    let node = start_ready(disk_config("n1", dir.path())).await;
    assert_eq!(values(&node.handle(), "cart").await, [b"milk".to_vec()]);
    node.stop().await;
}

#[tokio::test]
async fn damaged_identity_error_includes_path() {
    let dir = temp_dir();
    start_ready(config("n1", dir.path())).await.stop().await;
    for name in ["cluster", "node"] {
        let file = dir.path().join("identity").join(name);
        let mut bytes = fs::read(&file).expect("readable");
        *bytes.last_mut().expect("not empty") ^= 1;
        fs::write(&file, &bytes).expect("written");
        let error = start_error(config("n1", dir.path())).await;
        assert!(
            matches!(&error, StartError::DamagedIdentity { path, .. } if *path == file),
            "{error}"
        );
        *bytes.last_mut().expect("not empty") ^= 1;
        fs::write(&file, &bytes).expect("written");
    }
    start_ready(config("n1", dir.path())).await.stop().await;
}

#[tokio::test]
async fn node_that_failed_to_join_does_not_found_cluster() {
    let dir = temp_dir();
    let unused_address =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let seed = unused_address.expect("a port that was free").to_string();
    let join = vec![seed.clone()];
    let join_config =
        NodeConfig { founding: FoundingMode::IfEmpty, join, ..config("n2", dir.path()) };
    start(join_config).await.stop().await;
    let seedless_config =
        NodeConfig { founding: FoundingMode::IfEmpty, ..config("n2", dir.path()) };
    let error = start_error(seedless_config).await;
    assert!(matches!(&error, StartError::NeverJoined { .. }), "{error}");
    assert!(error.to_string().contains(&seed), "{error}");
    let founder = NodeConfig { founding: FoundingMode::Init, ..config("n2", dir.path()) };
    start_ready(founder).await.stop().await;
    start_ready(config("n2", dir.path())).await.stop().await;
}

#[tokio::test]
async fn file_as_data_dir_is_refused() {
    let dir = temp_dir();
    let file = dir.path().join("file");
    fs::write(&file, b"not a directory").expect("written");
    for path in [file.clone(), file.join("below")] {
        let error = start_error(config("n1", &path)).await;
        assert!(matches!(error, StartError::Unwritable { .. }), "{error}");
        assert!(error.to_string().contains("choose a directory"), "{error}");
    }
}

#[tokio::test]
async fn empty_directory_requires_init_or_join() {
    let dir = temp_dir();
    let error =
        start_error(NodeConfig { founding: FoundingMode::Never, ..config("n1", dir.path()) }).await;
    assert!(matches!(error, StartError::NoCluster { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("--init") && text.contains("--join"), "{text}");
}

#[tokio::test]
async fn init_keeps_existing_cluster() {
    let dir = temp_dir();
    let init = || NodeConfig { founding: FoundingMode::Init, ..config("n1", dir.path()) };
    let node = start_ready(init()).await;
    let cluster = node.handle().view().ring.as_ref().expect("a ring").cluster;
    node.stop().await;
    let node = start_ready(init()).await;
    assert_eq!(node.handle().view().ring.as_ref().expect("a ring").cluster, cluster);
    node.stop().await;
}

#[tokio::test]
async fn invalid_settings_are_refused() {
    let dir = temp_dir();
    let base = || config("n1", dir.path());
    for config in [
        NodeConfig { shards: 0, ..base() },
        NodeConfig { max_requests: 0, ..base() },
        NodeConfig { replicas: 0, ..base() },
    ] {
        assert!(matches!(start_error(config).await, StartError::Config(_)));
    }
}
