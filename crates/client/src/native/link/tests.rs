use bytes::Bytes;
use stator_core::object::{Metadata, Value};
use stator_core::protocol::request::Precedence;
use stator_core::quorum::QuorumSettings;
use stator_wire::secret::Secret;

use super::*;
use crate::fake::{Action, FakeNode, default_response, key};
use crate::native::topology::tests::object;

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ATTEMPTS: usize = 10;

fn get(name: &str) -> CallRequest {
    CallRequest::Get { key: object("b", name), quorum: QuorumSettings::default(), seen: None }
}

fn has_key(request: &CallRequest, name: &str) -> bool {
    matches!(request, CallRequest::Get { key, .. } if key.key().as_bytes() == name)
}

fn identity() -> Identity {
    Identity { key: key(), credentials: None }
}

async fn connect(fake: &FakeNode) -> Link {
    dial(&fake.address, Some(fake.node), &identity(), TIMEOUT).await.expect("dial succeeds").0
}

async fn call(link: &Link, request: CallRequest) -> Result<NodeResponse, LinkError> {
    link.call(request, Instant::now() + TIMEOUT, Duration::ZERO).await
}

#[tokio::test]
async fn concurrent_calls_get_their_own_responses() {
    let fake = FakeNode::new(1).await;
    fake.set_handler(|request| {
        if has_key(request, "never") {
            Action::Hang
        } else {
            Action::Respond(Ok(default_response(request)))
        }
    });
    let link = connect(&fake).await;
    let hung_call = tokio::spawn({
        let link = link.clone();
        async move { call(&link, get("never")).await }
    });
    let calls = (0..100).map(|number| {
        let link = link.clone();
        tokio::spawn(async move { call(&link, get(&number.to_string())).await })
    });
    for handle in calls.collect::<Vec<_>>() {
        assert!(handle.await.expect("no panic").expect("a response").outcome.is_ok());
    }
    assert!(!hung_call.is_finished(), "it must not get another call's response");
    hung_call.abort();
}

#[tokio::test]
async fn broken_link_distinguishes_sent_from_unsent() {
    let fake = FakeNode::new(1).await;
    fake.set_handler(|_| Action::Disconnect);
    let link = connect(&fake).await;
    let error = call(&link, get("k")).await.expect_err("the node hangs up");
    assert!(matches!(error, LinkError::Broken(_)), "{error:?}");
    while link.is_open() {
        tokio::task::yield_now().await;
    }
    let error = call(&link, get("k")).await.expect_err("the connection has ended");
    assert!(matches!(error, LinkError::NotSent(_)), "{error:?}");
    assert_eq!(fake.requests().len(), 1);
}

#[tokio::test]
async fn sent_call_times_out_and_expired_call_is_not_sent() {
    let fake = FakeNode::new(1).await;
    fake.set_handler(|_| Action::Hang);
    let link = connect(&fake).await;
    let mut error = LinkError::NotSent(String::new());
    // On a busy machine, the deadline may pass before the call is sent.
    for _ in 0..MAX_ATTEMPTS {
        let deadline = Instant::now() + Duration::from_millis(30);
        error = link.call(get("k"), deadline, Duration::ZERO).await.expect_err("no answer");
        if !matches!(error, LinkError::NotSent(_)) {
            break;
        }
    }
    assert_eq!(error, LinkError::TimedOut);
    while fake.requests().is_empty() {
        tokio::task::yield_now().await;
    }
    let result = link.call(get("k"), Instant::now(), Duration::from_secs(1)).await;
    assert!(matches!(result.expect_err("too late"), LinkError::NotSent(_)));
    assert_eq!(fake.requests().len(), 1);
}

/// Delays the response to simulate a slow upload.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_value_extends_deadline() {
    const DEADLINE: Duration = Duration::from_millis(200);
    let fake = FakeNode::new(1).await;
    fake.set_handler(|request| {
        let received_at = Instant::now();
        while received_at.elapsed() < 2 * DEADLINE {
            std::thread::yield_now();
        }
        Action::Respond(Ok(default_response(request)))
    });
    let link = connect(&fake).await;
    let value = Value { bytes: Bytes::from(vec![0; 2 << 20]), metadata: Metadata::default() };
    let request = PutRequest {
        key: object("b", "k"),
        context: None,
        value: NewValue::Value(value),
        quorum: QuorumSettings::default(),
        precedence: Precedence::Newest,
    };
    // Retry, since a stalled machine can miss any deadline.
    for _ in 0..MAX_ATTEMPTS {
        let put = CallRequest::Put { request: request.clone(), ttl: None };
        let response = link.call(put, Instant::now() + DEADLINE, Duration::ZERO).await;
        if response.is_ok_and(|response| response.outcome.is_ok()) {
            return;
        }
    }
    panic!("the deadline was not extended");
}

#[tokio::test]
async fn dial_fails_on_wrong_node_key_or_address() {
    let fake = FakeNode::new(1).await;
    let expected = Some(NodeId::new(2));
    let error =
        dial(&fake.address, expected, &identity(), TIMEOUT).await.expect_err("it is node 1");
    assert!(matches!(error, DialError::WrongNode { .. }), "{error}");
    let key = ClientKey::derive(&Secret::new(*b"other"));
    let other_key = Identity { key, credentials: None };
    let error = dial(&fake.address, None, &other_key, TIMEOUT).await.expect_err("wrong key");
    assert!(matches!(error, DialError::Refused(_)), "{error}");
    let error = dial("127.0.0.1:1", None, &identity(), TIMEOUT).await.expect_err("no listener");
    assert!(matches!(error, DialError::Unreachable(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn call_waits_while_download_makes_progress() {
    let (calls, mut outgoing) = mpsc::channel(1);
    let link = Link { calls, permits: Arc::new(Semaphore::new(1)), reads: Arc::default() };
    let download = async {
        let call = outgoing.recv().await.expect("a call");
        call.claimed.store(true, Ordering::SeqCst);
        for _ in 0..3 * TIMEOUT.as_secs() {
            link.reads.partial.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(!call.reply.is_closed());
        call
    };
    let (result, _call) = tokio::join!(call(&link, get("k")), download);
    assert_eq!(result.expect_err("it has stalled"), LinkError::TimedOut);
}
