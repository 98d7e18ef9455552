use std::path::Path;

use stator_core::identity::BootNonce;
use stator_core::membership::facts::Facts;
use stator_store::MemoryStore;

use super::*;

const ME: NodeId = NodeId::new(1);

struct Fixture {
    root: tempfile::TempDir,
    store: MemoryStore,
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a temporary directory");
        Self { root, store: MemoryStore::new() }
    }

    /// Starts a node on the directory, up to claiming the store.
    fn start(&self) -> Result<(Identity, ClaimOutcome), StartError> {
        self.start_as(ME, None)
    }

    fn start_as(
        &self,
        new_id: NodeId,
        cluster: Option<ClusterId>,
    ) -> Result<(Identity, ClaimOutcome), StartError> {
        let data_dir = DataDir::lock(self.root.path())?;
        let mut identity = Identity::start_boot(&data_dir.identity(), new_id, BootNonce(1))?;
        identity.cluster = cluster.map(|id| (id, Facts::default()));
        let outcome = claim(&data_dir, &mut identity, &self.store)?;
        Ok((identity, outcome))
    }

    fn set_owner(&self, owner: OwnerRecord) {
        self.store.write(&[owner.to_batch()]).expect("written");
    }

    fn identity_dir(&self) -> impl AsRef<Path> {
        self.root.path().join("identity")
    }
}

#[test]
fn claimed_store_is_recognized_after_restart() {
    let fixture = Fixture::new();
    assert_eq!(fixture.start().expect("new").1, ClaimOutcome::New);
    let (identity, outcome) = fixture.start().expect("again");
    assert_eq!((outcome, identity.boot), (ClaimOutcome::Existing, BootNumber(2)));
    let owner = OwnerRecord::read(&fixture.store).expect("readable");
    assert_eq!(owner, Some(OwnerRecord { node: ME, cluster: None, boot: BootNumber(2) }));
}

#[test]
fn detects_lost_store() {
    let mut fixture = Fixture::new();
    fixture.start().expect("new");
    fixture.store = MemoryStore::new();
    assert_eq!(fixture.start().expect("empty is allowed").1, ClaimOutcome::Lost);
}

#[test]
fn refuses_store_of_other_node() {
    let fixture = Fixture::new();
    fixture.set_owner(OwnerRecord { node: NodeId::new(2), cluster: None, boot: BootNumber(1) });
    let error = fixture.start().expect_err("not ours");
    assert!(matches!(error, StartError::OtherNodesStore { .. }), "{error}");
    let owner = OwnerRecord::read(&fixture.store).expect("readable").expect("untouched");
    assert_eq!(owner.node, NodeId::new(2));
}

#[test]
fn refuses_store_of_other_cluster() {
    let fixture = Fixture::new();
    let (theirs, ours) = (ClusterId::new(7), ClusterId::new(8));
    fixture.start_as(ME, Some(theirs)).expect("new");
    let error = fixture.start_as(ME, Some(ours)).expect_err("of another cluster");
    assert!(matches!(error, StartError::OtherClustersStore { .. }), "{error}");
    fixture.start_as(ME, Some(theirs)).expect("of its own");
}

#[test]
fn refuses_stale_store() {
    let fixture = Fixture::new();
    fixture.start().expect("first");
    fixture.start().expect("second");
    fixture.set_owner(OwnerRecord { node: ME, cluster: None, boot: BootNumber(1) });
    let error = fixture.start().expect_err("older");
    assert!(matches!(error, StartError::OlderStore { .. }), "{error}");
}

#[test]
fn refuses_stale_identity() {
    let fixture = Fixture::new();
    fixture.start().expect("first");
    let file = fixture.identity_dir().as_ref().join("node");
    let copy = std::fs::read(&file).expect("readable");
    fixture.start().expect("second");
    std::fs::write(&file, copy).expect("written");
    let error = fixture.start().expect_err("rolled back");
    assert!(matches!(error, StartError::OlderIdentity { .. }), "{error}");
}

#[test]
fn tolerates_boot_that_failed_before_claim() {
    let fixture = Fixture::new();
    fixture.start().expect("first");
    // This boot is counted but fails before opening the store, as with a busy port, a full disk or a crash.
    Identity::start_boot(fixture.identity_dir().as_ref(), ME, BootNonce(1)).expect("counted");
    let (identity, outcome) = fixture.start().expect("third");
    assert_eq!((outcome, identity.boot), (ClaimOutcome::Existing, BootNumber(3)));
}
