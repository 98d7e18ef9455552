use stator_core::quorum::QuorumSettings;

use super::*;
use crate::fake::{Action, FakeNode, cluster, key, publish_ring};
use crate::native::topology::tests::object;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Shared client state, seeded with the first node's address.
fn inner(fakes: &[FakeNode]) -> Arc<Inner> {
    let budget = RetryBudget::new(Instant::now());
    Inner::new(key(), vec![fakes[0].address.clone()], &[], Coordinators::Replicas, budget)
}

async fn delete(inner: &Inner, timeout: Duration) -> Result<SourcedResponse, Failure> {
    let name = object("carts", "alice");
    let request = CallRequest::Delete { key: name.clone(), quorum: QuorumSettings::default() };
    let options = RequestOptions { timeout: Some(timeout), ..RequestOptions::default() };
    inner.execute(&name, request, Effect::Write, &options).await
}

/// The client must notice the recovery even though no request fails and the ring doesn't change.
#[tokio::test]
async fn suspected_node_is_used_after_recovery() {
    let fakes = cluster(3).await;
    let inner = inner(&fakes);
    let topology = inner.discovery.get_or_bootstrap(&inner.pool).await.expect("the seed responds");
    let stale = (*topology).clone().with_suspect(fakes[2].node);
    inner.discovery.update(stale, &inner.pool);
    let recovery = async {
        while fakes[2].requests().is_empty() {
            assert!(delete(&inner, Duration::from_secs(5)).await.is_ok(), "the others answer");
        }
    };
    tokio::time::timeout(TIMEOUT, recovery).await.expect("it is asked again");
}

/// A machine that vanishes doesn't close its connections.
#[tokio::test]
async fn silent_link_is_dropped_and_topology_refreshed() {
    let mut fakes = cluster(1).await;
    let inner = inner(&fakes);
    let (node, address) = (fakes[0].node, fakes[0].address.clone());
    assert!(delete(&inner, Duration::from_secs(5)).await.is_ok());
    let old_link = inner.pool.link(node, &address, TIMEOUT).await.expect("it is open");

    fakes[0].set_handler(|_| Action::Hang);
    fakes.push(FakeNode::new(2).await);
    publish_ring(&fakes, 2);
    let refresh = async {
        while inner.topology().version() < RingVersion(2) {
            drop(delete(&inner, Duration::from_millis(30)).await);
        }
    };
    tokio::time::timeout(TIMEOUT, refresh).await.expect("it learns of node 2");

    let new_link = inner.pool.link(node, &address, TIMEOUT).await.expect("the node is there");
    assert!(!new_link.same_connection(&old_link), "it has a new connection");
    // A late timeout on the old connection must not evict the new one.
    inner.pool.evict(node, &old_link);
    let current = inner.pool.link(node, &address, TIMEOUT).await.expect("the node is there");
    assert!(current.same_connection(&new_link));
}
