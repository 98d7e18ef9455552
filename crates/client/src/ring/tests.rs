use stator_core::protocol::request::RequestError;
use stator_wire::client::CallError;

use std::time::Duration;

use super::*;
use crate::fake::{self, Does, FakeNode, cluster, found, key, obliging, show};
use crate::outcome::Outcome;

/// A client that knows the address of the first fake node.
fn client(fakes: &[FakeNode]) -> RingClient {
    fake::client(&fakes[0].address, key())
}

const TRIES: usize = 10;
const NAME: ObjectName<'_> = ObjectName { bucket: b"carts", key: b"alice" };

fn soon() -> RequestOptions {
    RequestOptions { timeout: Some(Duration::from_secs(5)), ..RequestOptions::default() }
}

async fn put(client: &RingClient) -> Result<Written, ClientError> {
    client.put(NAME, NewObject::default(), None, &soon()).await
}

fn asked(fakes: &[FakeNode]) -> usize {
    fakes.iter().map(|fake| fake.asked().len()).sum()
}

fn refuses(error: RequestError) -> impl Fn(&CallRequest) -> Does + Send + Sync {
    move |_| Does::Answers(Err(CallError::Request(error.clone())))
}

/// Requests are made on tasks that move between threads.
#[test]
fn what_clients_wait_for_can_move_between_threads() {
    fn moves<T: Send>(_: &T) {}
    let client = RingClient::new(RingOptions::new("127.0.0.1:1".parse().expect("an endpoint")));
    let options = RequestOptions::default();
    moves(&client.get(NAME, &options));
    moves(&client.put(NAME, NewObject::default(), None, &options));
    moves(&client.delete(NAME, None, &options));
    moves(&client.session());
}

#[tokio::test]
async fn a_write_is_sent_once_and_to_one() {
    let fakes = cluster(3).await;
    let client = client(&fakes);
    let written = put(&client).await.expect("it is acknowledged");
    assert_eq!(written.replicas.acked, 2);
    assert_eq!(asked(&fakes), 1);
}

#[tokio::test]
async fn a_write_that_was_refused_goes_to_another_replica() {
    let fakes = cluster(3).await;
    for fake in &fakes[..2] {
        fake.plays(refuses(RequestError::Overloaded));
    }
    let client = client(&fakes);
    for _ in 0..10 {
        put(&client).await.expect("the third takes it");
    }
    assert_eq!(fakes[2].asked().len(), 10);
}

/// The node has read the write, and its outcome is unknown.
#[tokio::test]
async fn a_write_that_may_have_been_done_is_sent_to_nobody_else() {
    for does in [Does::HangsUp, Does::Sleeps] {
        let fakes = cluster(3).await;
        for fake in &fakes {
            let does = does.clone();
            fake.plays(move |_| does.clone());
        }
        let client = client(&fakes);
        let options = RequestOptions {
            timeout: Some(Duration::from_millis(100)),
            ..RequestOptions::default()
        };
        let mut outcome = Outcome::Refused;
        // A busy machine may come to it too late to send it.
        for _ in 0..TRIES {
            let doubt = client.put(NAME, NewObject::default(), None, &options).await;
            outcome = doubt.expect_err("nobody answered").outcome();
            if outcome != Outcome::Refused {
                break;
            }
        }
        assert_eq!(outcome, Outcome::Indeterminate, "{does:?}");
        while asked(&fakes) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(asked(&fakes), 1, "{does:?}");
    }
}

/// A node that stops says which calls it has not read. They count as not sent.
#[tokio::test]
async fn a_write_that_a_stopping_node_has_not_read_goes_to_another() {
    let fakes = cluster(3).await;
    fakes[0].plays(|_| Does::Closes);
    let client = client(&fakes);
    put(&client).await.expect("the second takes it");
    assert_eq!((fakes[0].asked().len(), asked(&fakes)), (1, 2));
}

#[tokio::test]
async fn the_nodes_own_doubt_is_told_and_not_tried_again() {
    let fakes = cluster(3).await;
    for fake in &fakes {
        fake.plays(refuses(RequestError::Indeterminate { needed: 2, acked: 1 }));
    }
    let error = put(&client(&fakes)).await.expect_err("in doubt");
    assert_eq!(error.outcome(), Outcome::Indeterminate);
    assert_eq!(asked(&fakes), 1);
}

#[tokio::test]
async fn what_can_not_be_is_asked_of_one_only() {
    let fakes = cluster(3).await;
    for fake in &fakes {
        fake.plays(refuses(RequestError::TooManySiblings { siblings: 101, max: 100 }));
    }
    let error = put(&client(&fakes)).await.expect_err("too many");
    assert_eq!(error.outcome(), Outcome::Refused);
    assert_eq!(asked(&fakes), 1);
}

#[tokio::test]
async fn a_read_goes_on_to_whoever_answers() {
    for does in [Does::HangsUp, Does::Sleeps] {
        let fakes = cluster(3).await;
        for fake in &fakes[..2] {
            let does = does.clone();
            fake.plays(move |_| does.clone());
        }
        let client = client(&fakes);
        // A hedge covers one node that sleeps. With two of them, the third might be asked too late.
        fakes[1].plays(|ask| Does::Answers(Ok(obliging(ask))));
        for _ in 0..5 {
            let Ok(Fetched::Object(object)) = client.get(NAME, &soon()).await else {
                panic!("{does:?}: it is read from the others")
            };
            assert_eq!(object.value, "found");
        }
    }
}

#[tokio::test]
async fn a_write_goes_to_whoever_answered_the_read() {
    let fakes = cluster(3).await;
    // The first node in the ring's order, to which a write would go otherwise, answers no read.
    fakes[0].plays(|ask| match ask {
        CallRequest::Get { .. } => Does::Sleeps,
        _ => Does::Answers(Ok(obliging(ask))),
    });
    let client = client(&fakes);
    client.get(NAME, &soon()).await.expect("it is read");
    put(&client).await.expect("it is written");
    assert_eq!(fakes[1].asked().len(), 2);
}

#[tokio::test]
async fn an_answer_that_names_a_newer_ring_has_it_learned() {
    let mut fakes = cluster(1).await;
    let client = client(&fakes);
    put(&client).await.expect("it is written");
    fakes.push(FakeNode::new(2).await);
    show(&fakes, 2);
    // The client tries the second node as soon as it knows of it, to measure its speed.
    let learned = async {
        while fakes[1].asked().is_empty() {
            put(&client).await.expect("it is written");
        }
    };
    tokio::time::timeout(Duration::from_secs(20), learned).await.expect("it learns of node 2");
}

#[tokio::test]
async fn a_key_that_is_refused_is_an_error() {
    let fakes = cluster(1).await;
    let other = ClientKey::derive(&stator_wire::secret::Secret::new(*b"other"));
    let error = put(&fake::client(&fakes[0].address, other)).await.expect_err("a stranger");
    assert!(matches!(error, ClientError::KeyRefused { .. }), "{error}");
}

#[tokio::test]
async fn where_nobody_is_nothing_was_sent() {
    let client = fake::client("127.0.0.1:1", key());
    let error = put(&client).await.expect_err("nobody is there");
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    assert_eq!(error.outcome(), Outcome::Refused);
}

#[tokio::test]
async fn a_session_sends_what_it_has_seen() {
    let fakes = cluster(1).await;
    let mut session = client(&fakes).session();
    session.get(NAME, &soon()).await.expect("it is read");
    session.put(NAME, NewObject::default(), &soon()).await.expect("it is written");
    session.get(NAME, &soon()).await.expect("it is read");
    let asked = fakes[0].asked();
    let CallRequest::Get { seen: None, .. } = &asked[0] else { panic!("{asked:?}") };
    let CallRequest::Put { request: put, .. } = &asked[1] else { panic!("{asked:?}") };
    assert_eq!(put.context, found().context, "the put covers what was read");
    let CallRequest::Get { seen: Some(seen), .. } = &asked[2] else { panic!("{asked:?}") };
    assert_eq!(&seen.to_bytes()[..], b"written", "the get has all that was written");
}

/// A replica that lacks what the session has seen is passed over for one that has it.
#[tokio::test]
async fn a_session_is_never_answered_with_less() {
    let fakes = cluster(3).await;
    for fake in &fakes[..2] {
        fake.plays(|_| Does::Answers(Err(CallError::Behind)));
    }
    let mut session = client(&fakes).session();
    for _ in 0..5 {
        session.get(NAME, &soon()).await.expect("the third has it");
    }
    fakes[2].plays(|_| Does::Answers(Err(CallError::Behind)));
    let behind = session.get(NAME, &soon()).await.expect_err("none has it");
    assert!(behind.to_string().contains("behind"), "{behind}");
}
