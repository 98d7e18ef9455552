use std::fs;
use std::sync::Arc;

use stator_core::feature::DataFormat;
use stator_core::membership::effect::SaveId;
use stator_core::membership::register::Ballot;
use stator_core::ring::RingVersion;

use super::*;
use crate::failure::Failure;
use crate::me::tests::ring;

const NEW_ID: NodeId = NodeId::new(0xabc);
const NONCE: BootNonce = BootNonce(9);

fn start(directory: &Path) -> Result<Identity, StartError> {
    Identity::start_boot(directory, NEW_ID, NONCE)
}

#[test]
fn restart_increments_boot_and_keeps_id() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let first = start(dir.path()).expect("new");
    assert!(!first.had_store());
    assert_eq!((first.node, first.boot), (NEW_ID, BootNumber(1)));
    let mut second =
        Identity::start_boot(dir.path(), NodeId::new(0xdef), NONCE).expect("there already");
    assert_eq!(
        (second.node, second.boot, second.store_boot),
        (NEW_ID, BootNumber(2), BootNumber(0))
    );
    second.record_store_boot().expect("written");
    assert_eq!(start(dir.path()).expect("third").store_boot, BootNumber(2));
}

#[test]
fn saves_survive_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    start(dir.path()).expect("new");
    let (saved_tx, saved_rx) = std::sync::mpsc::channel();
    let (saver, thread) = spawn_saver(dir.path().to_owned(), Failure::new(), move |id| {
        saved_tx.send(id).expect("open");
    })
    .expect("a thread");
    let votes = Votes {
        sequence: 3,
        base: RingVersion(4),
        promised: Ballot { round: 5, node: 6 },
        accepted: None,
    };
    let cluster = ClusterId::new(7);
    saver.save(
        SaveId(1),
        Save::Cluster { cluster, format: DataFormat::CURRENT, facts: Box::default() },
    );
    saver.save(SaveId(2), Save::Votes(votes.clone()));
    drop(saver);
    thread.join().expect("ended");
    assert_eq!(saved_rx.iter().collect::<Vec<_>>(), [SaveId(1), SaveId(2)]);
    let reloaded = start(dir.path()).expect("there already");
    assert_eq!(reloaded.cluster, Some((cluster, Facts::default())));
    assert_eq!(reloaded.votes, Some(votes));
}

#[test]
fn failed_save_fails_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let failure = Failure::new();
    let missing_dir = dir.path().join("gone");
    let (saver, thread) =
        spawn_saver(missing_dir, failure.clone(), |_| panic!("nothing was saved"))
            .expect("a thread");
    saver.save(SaveId(1), Save::Votes(Votes::default()));
    thread.join().expect("ended without a panic");
    assert!(failure.has_failed());
}

#[test]
fn saver_panic_fails_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (directory, failure) = (dir.path().to_owned(), Failure::new());
    let (saver, thread) =
        spawn_saver(directory, failure.clone(), |_| panic!("on purpose")).expect("a thread");
    saver.save(SaveId(1), Save::Votes(Votes::default()));
    thread.join().expect_err("it panicked");
    assert!(failure.has_failed());
}

#[test]
fn error_names_damaged_file() {
    for kind in [FileKind::Node, FileKind::Cluster, FileKind::Votes] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        start(dir.path()).expect("new");
        let path = dir.path().join(kind.name());
        fs::write(&path, b"not what was written").expect("written");
        let error = start(dir.path()).expect_err("damaged");
        assert!(
            matches!(&error, StartError::DamagedIdentity { path: reported, .. } if *reported == path)
        );
        assert!(error.to_string().contains("join again as a new node"), "{error}");
    }
}

#[test]
fn missing_node_file_counts_as_damage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    start(dir.path()).expect("new");
    write_save(dir.path(), &Save::Votes(Votes::default())).expect("written");
    fs::remove_file(dir.path().join(FileKind::Node.name())).expect("removed");
    assert!(matches!(start(dir.path()), Err(StartError::DamagedIdentity { .. })));
}

#[test]
fn data_dir_lock_is_exclusive() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data_dir = DataDir::lock(dir.path()).expect("free");
    let error = DataDir::lock(dir.path()).expect_err("in use");
    assert!(matches!(error, StartError::InUse { .. }), "{error}");
    drop(data_dir);
    DataDir::lock(dir.path()).expect("free again");
}

#[test]
fn default_name_is_stable() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut identity = start(dir.path()).expect("new");
    assert_eq!(identity.default_name(true), "n1", "it founds a cluster");
    let name = identity.default_name(false);
    assert!(name.starts_with("n-"), "{name}");
    assert_eq!(start(dir.path()).expect("again").default_name(false), name);

    let mut ring = ring(identity.node);
    ring.members.get_mut(&identity.node).expect("a member").name = "web-3".to_owned();
    let facts = Facts { ring: Some(Arc::new(ring)), ..Facts::default() };
    identity.cluster = Some((ClusterId::new(7), facts));
    assert_eq!(identity.default_name(true), "web-3");
}
