use bytes::Bytes;
use stator_core::object::{Metadata, Value};
use stator_core::protocol::request::Precedence;
use stator_core::quorum::QuorumOptions;
use stator_wire::secret::Secret;

use super::*;
use crate::fake::{Does, FakeNode, key, obliging};
use crate::native::topology::tests::object;

const WITHIN: Duration = Duration::from_secs(20);
const TRIES: usize = 10;

fn get(name: &str) -> CallRequest {
    CallRequest::Get { key: object("b", name), quorum: QuorumOptions::default(), seen: None }
}

fn is_named(ask: &CallRequest, name: &str) -> bool {
    matches!(ask, CallRequest::Get { key, .. } if key.key().as_bytes() == name)
}

fn own() -> Identity {
    Identity { key: key(), credentials: None }
}

async fn linked(fake: &FakeNode) -> Link {
    dial(&fake.address, Some(fake.node), &own(), WITHIN).await.expect("it is let in").0
}

async fn call(link: &Link, ask: CallRequest) -> Result<NodeResponse, NoAnswer> {
    link.call(ask, Instant::now() + WITHIN, Duration::ZERO).await
}

#[tokio::test]
async fn many_calls_share_a_connection_and_each_gets_its_own_answer() {
    let fake = FakeNode::new(1).await;
    fake.plays(|ask| {
        if is_named(ask, "never") { Does::Sleeps } else { Does::Answers(Ok(obliging(ask))) }
    });
    let link = linked(&fake).await;
    let late = tokio::spawn({
        let link = link.clone();
        async move { call(&link, get("never")).await }
    });
    let calls = (0..100).map(|number| {
        let link = link.clone();
        tokio::spawn(async move { call(&link, get(&number.to_string())).await })
    });
    for answered in calls.collect::<Vec<_>>() {
        assert!(answered.await.expect("no panic").expect("an answer").outcome.is_ok());
    }
    assert!(!late.is_finished(), "the answers of others were not taken for its own");
    late.abort();
}

#[tokio::test]
async fn a_connection_that_breaks_tells_sent_from_unsent() {
    let fake = FakeNode::new(1).await;
    fake.plays(|_| Does::HangsUp);
    let link = linked(&fake).await;
    let broken = call(&link, get("k")).await.expect_err("the node hangs up");
    assert!(matches!(broken, NoAnswer::Broken(_)), "{broken:?}");
    while link.is_open() {
        tokio::task::yield_now().await;
    }
    let unsent = call(&link, get("k")).await.expect_err("the connection has ended");
    assert!(matches!(unsent, NoAnswer::NotSent(_)), "{unsent:?}");
    assert_eq!(fake.asked().len(), 1);
}

#[tokio::test]
async fn what_is_not_answered_in_time_was_sent_and_what_is_past_its_time_is_not_sent() {
    let fake = FakeNode::new(1).await;
    fake.plays(|_| Does::Sleeps);
    let link = linked(&fake).await;
    let mut late = NoAnswer::NotSent(String::new());
    // A busy machine may come to it too late to send it.
    for _ in 0..TRIES {
        let until = Instant::now() + Duration::from_millis(30);
        late = link.call(get("k"), until, Duration::ZERO).await.expect_err("no answer");
        if !matches!(late, NoAnswer::NotSent(_)) {
            break;
        }
    }
    assert_eq!(late, NoAnswer::TimedOut);
    while fake.asked().is_empty() {
        tokio::task::yield_now().await;
    }
    let past = link.call(get("k"), Instant::now(), Duration::from_secs(1)).await;
    assert!(matches!(past.expect_err("too late"), NoAnswer::NotSent(_)));
    assert_eq!(fake.asked().len(), 1);
}

/// The answer comes late, as over a link that needs so long for the value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_may_take_longer_than_the_deadline() {
    const DEADLINE: Duration = Duration::from_millis(200);
    let fake = FakeNode::new(1).await;
    fake.plays(|ask| {
        let came = Instant::now();
        while came.elapsed() < 2 * DEADLINE {
            std::thread::yield_now();
        }
        Does::Answers(Ok(obliging(ask)))
    });
    let link = linked(&fake).await;
    let value = Value { bytes: Bytes::from(vec![0; 2 << 20]), metadata: Metadata::default() };
    let asked = PutRequest {
        key: object("b", "k"),
        context: None,
        value: NewValue::Value(value),
        quorum: QuorumOptions::default(),
        precedence: Precedence::Newest,
    };
    // A machine that stands still may pass any deadline.
    for _ in 0..TRIES {
        let put = CallRequest::Put { request: asked.clone(), ttl: None };
        let answer = link.call(put, Instant::now() + DEADLINE, Duration::ZERO).await;
        if answer.is_ok_and(|answer| answer.outcome.is_ok()) {
            return;
        }
    }
    panic!("it was not waited for");
}

#[tokio::test]
async fn no_connection_is_made_to_whom_it_was_not_meant_for_or_who_refuses_the_key() {
    let fake = FakeNode::new(1).await;
    let meant = Some(NodeId::new(2));
    let another = dial(&fake.address, meant, &own(), WITHIN).await.expect_err("it is node 1");
    assert!(matches!(another, DialError::Another { .. }), "{another}");
    let key = ClientKey::derive(&Secret::new(*b"other"));
    let other_key = Identity { key, credentials: None };
    let refused = dial(&fake.address, None, &other_key, WITHIN).await.expect_err("a stranger");
    assert!(matches!(refused, DialError::Refused(_)), "{refused}");
    let nobody = dial("127.0.0.1:1", None, &own(), WITHIN).await.expect_err("nobody is there");
    assert!(matches!(nobody, DialError::Unreachable(_)), "{nobody}");
}
