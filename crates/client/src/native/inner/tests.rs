use stator_core::quorum::QuorumOptions;

use super::*;
use crate::fake::{Does, FakeNode, cluster, key, show};
use crate::native::topology::tests::object;

const WITHIN: Duration = Duration::from_secs(20);

/// What clients of this cluster share, which know the address of the first node.
fn inner(fakes: &[FakeNode]) -> Arc<Inner> {
    Inner::new(key(), vec![fakes[0].address.clone()], &[], Coordinators::Replicas)
}

async fn delete(inner: &Inner, timeout: Duration) -> Result<Done, Failed> {
    let name = object("carts", "alice");
    let ask = CallRequest::Delete { key: name.clone(), quorum: QuorumOptions::default() };
    let options = RequestOptions { timeout: Some(timeout), ..RequestOptions::default() };
    inner.carry_out(&name, ask, Effect::Write, &options).await
}

/// No request fails meanwhile, and the ring stays the same.
#[tokio::test]
async fn a_suspected_node_is_asked_again_once_it_has_returned() {
    let fakes = cluster(3).await;
    let inner = inner(&fakes);
    let learned = inner.learning.known(&inner.pool).await.expect("the first node tells it");
    let while_it_was_down = (*learned).clone().suspecting(fakes[2].node);
    inner.learning.draw(while_it_was_down, &inner.pool);
    let returned = async {
        while fakes[2].asked().is_empty() {
            assert!(delete(&inner, Duration::from_secs(5)).await.is_ok(), "the others answer");
        }
    };
    tokio::time::timeout(WITHIN, returned).await.expect("it is asked again");
}

/// A machine that is gone closes no connection.
#[tokio::test]
async fn a_node_that_says_nothing_is_left_and_the_ring_is_learned_again() {
    let mut fakes = cluster(1).await;
    let inner = inner(&fakes);
    let (node, address) = (fakes[0].node, fakes[0].address.clone());
    assert!(delete(&inner, Duration::from_secs(5)).await.is_ok());
    let silent = inner.pool.link(node, &address, WITHIN).await.expect("it is open");

    fakes[0].plays(|_| Does::Sleeps);
    fakes.push(FakeNode::new(2).await);
    show(&fakes, 2);
    let learned = async {
        while inner.topology().version() < RingVersion(2) {
            drop(delete(&inner, Duration::from_millis(30)).await);
        }
    };
    tokio::time::timeout(WITHIN, learned).await.expect("it learns of node 2");

    let next = inner.pool.link(node, &address, WITHIN).await.expect("the node is there");
    assert!(!next.is(&silent), "it has a new connection");
    // A call on the old connection may end later than this.
    inner.pool.give_up(node, &silent);
    let same = inner.pool.link(node, &address, WITHIN).await.expect("the node is there");
    assert!(same.is(&next));
}
