use stator_core::protocol::request::RequestError;
use stator_wire::client::CallError;

use std::time::Duration;

use super::*;
use crate::fake::{
    self, Action, FakeNode, cluster, default_response, key, publish_ring, sample_object,
};
use crate::outcome::Outcome;

/// A client that knows the address of the first fake node.
fn client(fakes: &[FakeNode]) -> RingClient {
    fake::client(&fakes[0].address, key())
}

const MAX_ATTEMPTS: usize = 10;
const NAME: ObjectName<'_> = ObjectName { bucket: b"carts", key: b"alice" };

fn request_options() -> RequestOptions {
    RequestOptions { timeout: Some(Duration::from_secs(5)), ..RequestOptions::default() }
}

async fn put(client: &RingClient) -> Result<Written, ClientError> {
    client.put(NAME, NewObject::default(), None, &request_options()).await
}

fn request_count(fakes: &[FakeNode]) -> usize {
    fakes.iter().map(|fake| fake.requests().len()).sum()
}

fn fail_with(error: RequestError) -> impl Fn(&CallRequest) -> Action + Send + Sync {
    move |_| Action::Respond(Err(CallError::Request(error.clone())))
}

/// Callers must be able to spawn requests on a multi-threaded runtime.
#[test]
fn futures_are_send() {
    fn assert_send<T: Send>(_: &T) {}
    let client = RingClient::new(RingOptions::new("127.0.0.1:1".parse().expect("an endpoint")));
    let options = RequestOptions::default();
    assert_send(&client.get(NAME, &options));
    assert_send(&client.put(NAME, NewObject::default(), None, &options));
    assert_send(&client.delete(NAME, None, &options));
    assert_send(&client.session());
}

#[tokio::test]
async fn write_is_sent_exactly_once() {
    let fakes = cluster(3).await;
    let client = client(&fakes);
    let written = put(&client).await.expect("it is acknowledged");
    assert_eq!(written.replicas.acked, 2);
    assert_eq!(request_count(&fakes), 1);
}

#[tokio::test]
async fn refused_write_is_retried_on_another_replica() {
    let fakes = cluster(3).await;
    for fake in &fakes[..2] {
        fake.set_handler(fail_with(RequestError::Overloaded));
    }
    let client = client(&fakes);
    for _ in 0..10 {
        put(&client).await.expect("the third node accepts it");
    }
    assert_eq!(fakes[2].requests().len(), 10);
}

/// The node received the write, so it may have been applied.
#[tokio::test]
async fn unanswered_write_is_not_retried() {
    for action in [Action::Disconnect, Action::Hang] {
        let fakes = cluster(3).await;
        for fake in &fakes {
            let action = action.clone();
            fake.set_handler(move |_| action.clone());
        }
        let client = client(&fakes);
        let options = RequestOptions {
            timeout: Some(Duration::from_millis(100)),
            ..RequestOptions::default()
        };
        let mut outcome = Outcome::Refused;
        // On a busy machine, the deadline may pass before the call is sent.
        for _ in 0..MAX_ATTEMPTS {
            let result = client.put(NAME, NewObject::default(), None, &options).await;
            outcome = result.expect_err("no response").outcome();
            if outcome != Outcome::Refused {
                break;
            }
        }
        assert_eq!(outcome, Outcome::Indeterminate, "{action:?}");
        while request_count(&fakes) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(request_count(&fakes), 1, "{action:?}");
    }
}

/// A stopping node reports which calls it hasn't read, so the client can treat them as unsent.
#[tokio::test]
async fn write_unread_by_stopping_node_is_retried() {
    let fakes = cluster(3).await;
    fakes[0].set_handler(|_| Action::Close);
    let client = client(&fakes);
    put(&client).await.expect("the second node accepts it");
    assert_eq!((fakes[0].requests().len(), request_count(&fakes)), (1, 2));
}

#[tokio::test]
async fn indeterminate_response_is_not_retried() {
    let fakes = cluster(3).await;
    for fake in &fakes {
        fake.set_handler(fail_with(RequestError::Indeterminate { needed: 2, acked: 1 }));
    }
    let error = put(&client(&fakes)).await.expect_err("in doubt");
    assert_eq!(error.outcome(), Outcome::Indeterminate);
    assert_eq!(request_count(&fakes), 1);
}

#[tokio::test]
async fn permanent_error_is_not_retried() {
    let fakes = cluster(3).await;
    for fake in &fakes {
        fake.set_handler(fail_with(RequestError::TooManySiblings { siblings: 101, max: 100 }));
    }
    let error = put(&client(&fakes)).await.expect_err("too many");
    assert_eq!(error.outcome(), Outcome::Refused);
    assert_eq!(request_count(&fakes), 1);
}

#[tokio::test]
async fn read_fails_over_to_responsive_node() {
    for action in [Action::Disconnect, Action::Hang] {
        let fakes = cluster(3).await;
        for fake in &fakes[..2] {
            let action = action.clone();
            fake.set_handler(move |_| action.clone());
        }
        let client = client(&fakes);
        // With two hung nodes, the third would have only half of the timeout.
        fakes[1].set_handler(|request| Action::Respond(Ok(default_response(request))));
        for _ in 0..5 {
            let Ok(Fetched::Object(object)) = client.get(NAME, &request_options()).await else {
                panic!("{action:?}: it is read from the others")
            };
            assert_eq!(object.value, "found");
        }
    }
}

#[tokio::test]
async fn write_goes_to_last_reader() {
    let fakes = cluster(3).await;
    // The first node in ring order would normally get the write, so make it ignore reads.
    fakes[0].set_handler(|request| match request {
        CallRequest::Get { .. } => Action::Hang,
        _ => Action::Respond(Ok(default_response(request))),
    });
    let client = client(&fakes);
    client.get(NAME, &request_options()).await.expect("it is read");
    put(&client).await.expect("it is written");
    assert_eq!(fakes[1].requests().len(), 2);
}

#[tokio::test]
async fn newer_ring_version_triggers_refresh() {
    let mut fakes = cluster(1).await;
    let client = client(&fakes);
    put(&client).await.expect("it is written");
    fakes.push(FakeNode::new(2).await);
    publish_ring(&fakes, 2);
    // The client tries the second node as soon as it knows of it, to measure its speed.
    let refresh = async {
        while fakes[1].requests().is_empty() {
            put(&client).await.expect("it is written");
        }
    };
    tokio::time::timeout(Duration::from_secs(20), refresh).await.expect("it learns of node 2");
}

#[tokio::test]
async fn refused_client_key_is_error() {
    let fakes = cluster(1).await;
    let other = ClientKey::derive(&stator_wire::secret::Secret::new(*b"other"));
    let error = put(&fake::client(&fakes[0].address, other)).await.expect_err("wrong key");
    assert!(matches!(error, ClientError::KeyRefused { .. }), "{error}");
}

#[tokio::test]
async fn unreachable_cluster_counts_as_refused() {
    let client = fake::client("127.0.0.1:1", key());
    let error = put(&client).await.expect_err("no listener");
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    assert_eq!(error.outcome(), Outcome::Refused);
}

#[tokio::test]
async fn session_sends_latest_context() {
    let fakes = cluster(1).await;
    let mut session = client(&fakes).session();
    session.get(NAME, &request_options()).await.expect("it is read");
    session.put(NAME, NewObject::default(), &request_options()).await.expect("it is written");
    session.get(NAME, &request_options()).await.expect("it is read");
    let requests = fakes[0].requests();
    let CallRequest::Get { seen: None, .. } = &requests[0] else { panic!("{requests:?}") };
    let CallRequest::Put { request: put, .. } = &requests[1] else { panic!("{requests:?}") };
    assert_eq!(put.context, sample_object().context, "the put covers what was read");
    let CallRequest::Get { seen: Some(seen), .. } = &requests[2] else { panic!("{requests:?}") };
    assert_eq!(&seen.to_bytes()[..], b"written", "the get has all that was written");
}

/// A replica that is behind the session is skipped in favour of one that has caught up.
#[tokio::test]
async fn session_never_reads_stale_state() {
    let fakes = cluster(3).await;
    for fake in &fakes[..2] {
        fake.set_handler(|_| Action::Respond(Err(CallError::Behind)));
    }
    let mut session = client(&fakes).session();
    for _ in 0..5 {
        session.get(NAME, &request_options()).await.expect("the third has it");
    }
    fakes[2].set_handler(|_| Action::Respond(Err(CallError::Behind)));
    let error = session.get(NAME, &request_options()).await.expect_err("none has it");
    assert!(error.to_string().contains("behind"), "{error}");
}

#[tokio::test]
async fn session_over_http_uses_strict_quorums() {
    let (client, server) = crate::fake::serve_http(vec![String::new(); 4], Duration::ZERO).await;
    let mut session = client.session();
    session.put(NAME, NewObject::default(), &request_options()).await.expect("it is written");
    session.get(NAME, &request_options()).await.expect("it is read");
    session.delete(NAME, &request_options()).await.expect("it is deleted");
    let strong = ObjectName { bucket: b"strong.b", ..NAME };
    session.get(strong, &request_options()).await.expect("it is read");
    let requests = server.await.expect("no panic");
    let is_strict: Vec<_> = requests.iter().map(|line| line.contains("quorum=strict")).collect();
    assert_eq!(is_strict, [true, true, true, false]);
}
