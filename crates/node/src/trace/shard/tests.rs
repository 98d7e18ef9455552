use parking_lot::Mutex;
use stator_core::encoded::EncodedState;
use stator_core::object::ObjectState;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::AckMode;
use stator_core::protocol::request::{ClientRequest, Operation};
use stator_core::protocol::snapshot::MoreRows;
use stator_core::quorum::QuorumSettings;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;

use super::*;
use crate::me::tests::{key, me};
use crate::span::{SpanSink, Traces};

const ME: NodeId = NodeId::new(1);
const PEER: NodeId = NodeId::new(2);

#[derive(Clone, Default)]
struct RecordingSink(Arc<Mutex<Vec<Span>>>);

impl SpanSink for RecordingSink {
    fn on_end(&self, span: Span) {
        self.0.lock().push(span);
    }
}

impl RecordingSink {
    fn take(&self) -> Vec<Span> {
        std::mem::take(&mut self.0.lock())
    }
}

fn tracer(ratio: f64) -> (ShardTracer, RecordingSink) {
    let spans = RecordingSink::default();
    let me = Me { traces: Traces::new(spans.clone(), ratio), ..me(ME, b"") };
    (ShardTracer::new(&Arc::new(me)), spans)
}

fn is_empty(tracer: &ShardTracer) -> bool {
    tracer.replica_spans.is_empty()
        && tracer.coordinator_spans.is_empty()
        && tracer.origins.is_empty()
        && tracer.syncs.is_empty()
}

fn replicate(request: RequestId, purpose: Purpose) -> Input {
    let message = ShardMessage::Replicate {
        request,
        epoch: Epoch::settled(RingVersion(1)),
        round: CollectRound::default(),
        purpose,
        key: key("milk"),
        state: EncodedState::from_state(&ObjectState::default()),
        more_rows: MoreRows::NONE,
        acks: AckMode::ReceivedAndDurable,
    };
    Input::Peer { from: PEER, message }
}

fn ack(request: RequestId, stage: AckStage) -> ShardMessage {
    ShardMessage::Replicated {
        mark: Mark::default(),
        request,
        round: CollectRound::default(),
        hint_owner: None,
        stage: Ok(stage),
        service_time: None,
    }
}

fn get(client: u64) -> Input {
    let operation = Operation::Get {
        key: key("milk"),
        quorum: QuorumSettings::default(),
        with_context: true,
        members: None,
    };
    let deadline = Deadline::after(Instant::default(), Duration::from_secs(1));
    Input::Client(ClientRequest { id: ClientRequestId(client), operation, deadline })
}

#[test]
fn replica_span_ends_with_durable_ack() {
    let (mut tracer, spans) = tracer(1.0);
    let request = RequestId::new(0, 7);
    tracer.on_input(&replicate(request, Purpose::Write));
    tracer.on_write(Ticket(3));
    tracer.on_send(PEER, &ack(request, AckStage::Received));
    tracer.on_input(&Input::Synced(Ticket(2), Mark::default()));
    assert_eq!(spans.take(), []);

    tracer.on_input(&Input::Synced(Ticket(3), Mark::default()));
    tracer.on_send(PEER, &ack(request, AckStage::Durable));
    let [sync_span, replica_span] = &spans.take()[..] else { panic!("two spans") };
    assert_eq!((sync_span.title, replica_span.title), ("sync", "replicate"));
    assert_eq!(sync_span.parent, Some(replica_span.name));
    assert_eq!(replica_span.parent, Some(SpanIds::coordinator(PEER, request)));
    assert!(is_empty(&tracer));
}

#[test]
fn keeps_no_state_for_unsampled_or_background_work() {
    let request = RequestId::new(0, 7);
    let (mut unsampled_tracer, spans) = tracer(0.0);
    unsampled_tracer.on_input(&get(1));
    unsampled_tracer.on_set_timer(Timer::Deadline(request));
    unsampled_tracer.on_input(&replicate(request, Purpose::Write));
    unsampled_tracer.on_write(Ticket(1));
    assert!(is_empty(&unsampled_tracer));
    assert_eq!(unsampled_tracer.on_reply(ClientRequestId(1), &Err(RequestError::Expired)), None);

    let (mut full_tracer, full_spans) = tracer(1.0);
    full_tracer.on_input(&replicate(request, Purpose::Repair));
    full_tracer.on_write(Ticket(1));
    full_tracer.on_set_timer(Timer::Deadline(RequestId::new(0, 8)));
    assert!(is_empty(&full_tracer));
    assert_eq!((spans.take(), full_spans.take()), (vec![], vec![]));
}

#[test]
fn unfinished_spans_expire() {
    let (mut tracer, _) = tracer(1.0);
    tracer.on_input(&get(1));
    tracer.on_set_timer(Timer::Deadline(RequestId::new(0, 8)));
    tracer.on_input(&replicate(RequestId::new(0, 7), Purpose::Hint { owner: ME }));
    let now = tracer.me.clock.instant();
    tracer.expire(now.after(Deadline::MAX_TIMEOUT));
    assert_eq!(
        (tracer.replica_spans.len(), tracer.coordinator_spans.len(), tracer.origins.len()),
        (1, 1, 1)
    );
    tracer.expire(now.after(3 * Deadline::MAX_TIMEOUT));
    assert!(is_empty(&tracer));
}

#[test]
fn failed_request_span_records_error() {
    let (mut tracer, spans) = tracer(1.0);
    let request = RequestId::new(1, 9);
    tracer.on_input(&get(4));
    tracer.on_set_timer(Timer::Deadline(request));
    let error = RequestError::ReadTimeout { needed: 2, received: 1 };
    let root = tracer.on_reply(ClientRequestId(4), &Err(error.clone()));
    assert_eq!(root, Some(SpanIds::root(ME, request)));
    let [span] = &spans.take()[..] else { panic!("one span") };
    assert_eq!((span.title, span.parent), ("coordinate get", root));
    assert_eq!(span.failure, Some(error.to_string()));
    assert!(is_empty(&tracer));
}
