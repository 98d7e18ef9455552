//! A fake node for tests. It performs the real handshake, then handles calls as scripted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use stator_core::bucket::BucketProperties;
use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::context::SealedContext;
use stator_core::object::{Content, Metadata, ObjectDigest, Value};
use stator_core::protocol::request::{PutResponse, ReplicaCounts};
use stator_core::ring::{Member, RegionId, Ring, RingCache, RingVersion, Weight};
use stator_core::token::PartitionCount;
use stator_core::version::Dot;
use stator_wire::cipher::Cipher;
use stator_wire::client::{
    CLIENT_PROTOCOLS, CallError, CallRequest, CallResponse, ClientCall, NodeAddresses,
    NodeResponse, ObjectResponse, ResponseSibling, RingSnapshot, Welcome,
};
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::handshake::{Incoming, accept_any, take_message};
use stator_wire::proto;
use stator_wire::secret::{ClientKey, Keyring, Secret};
use stator_wire::transport::Transport;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::ring::{RingClient, RingOptions};

const SECRET: [u8; 3] = *b"abc";

/// How a fake node handles a call.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Respond(Result<CallResponse, CallError>),
    /// Closes the connection.
    Disconnect,
    /// Reports the call as unread, and closes the connection.
    Close,
    /// Never responds.
    Hang,
}

type Handler = Arc<dyn Fn(&CallRequest) -> Action + Send + Sync>;

/// A handle to a running fake node.
pub(crate) struct FakeNode {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    script: Arc<Script>,
}

struct Script {
    /// The requests received so far, excluding those for the ring or a bucket.
    requests: Mutex<Vec<CallRequest>>,
    topology: Mutex<RingSnapshot>,
    handler: Mutex<Handler>,
}

pub(crate) fn key() -> ClientKey {
    ClientKey::derive(&Secret::new(SECRET))
}

/// A client with one native seed address. Its HTTP endpoint is dead, so only the native protocol can succeed.
pub(crate) fn client(seed: &str, key: ClientKey) -> RingClient {
    let options = RingOptions::new("127.0.0.1:1".parse().expect("an endpoint"));
    RingClient::new(RingOptions { seeds: vec![seed.to_owned()], key: Some(key), ..options })
}

impl FakeNode {
    /// Starts a fake node that acknowledges every put and returns [`sample_object`] for every get.
    pub(crate) async fn new(number: u64) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound").to_string();
        let topology = RingSnapshot {
            ring: None,
            nodes: BTreeMap::new(),
            suspected: std::collections::BTreeSet::new(),
            replicas: BTreeMap::new(),
        };
        let handler: Handler = Arc::new(|request| Action::Respond(Ok(default_response(request))));
        let script = Arc::new(Script {
            requests: Mutex::default(),
            topology: Mutex::new(topology),
            handler: Mutex::new(handler),
        });
        let fake = Self { node: NodeId::new(number), address, script: Arc::clone(&script) };
        let node = fake.node;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, node, Arc::clone(&script)));
            }
        });
        fake
    }

    /// Replaces the handler for subsequent calls.
    pub(crate) fn set_handler(
        &self,
        handler: impl Fn(&CallRequest) -> Action + Send + Sync + 'static,
    ) {
        *self.script.handler.lock() = Arc::new(handler);
    }

    /// The requests received so far.
    pub(crate) fn requests(&self) -> Vec<CallRequest> {
        self.script.requests.lock().clone()
    }
}

/// Starts a cluster of fake nodes. Every key's preference list consists of all of them, in the returned
/// order.
pub(crate) async fn cluster(count: u64) -> Vec<FakeNode> {
    let mut fakes = Vec::new();
    for number in 1..=count {
        fakes.push(FakeNode::new(number).await);
    }
    publish_ring(&fakes, 1);
    fakes
}

/// Builds a ring whose only partition is owned by `owners`.
pub(crate) fn ring(version: u64, members: &[NodeId], owners: Vec<NodeId>) -> Ring {
    let member = |node: NodeId| Member {
        name: format!("n{}", node.get()),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(1).expect("a power of two");
    let base = Ring::bootstrap(ClusterId::new(7), partitions, 3, owners[0], member(owners[0]));
    Ring {
        cache: RingCache::default(),
        version: RingVersion(version),
        members: members.iter().map(|&node| (node, member(node))).collect(),
        table: vec![owners],
        ..base
    }
}

/// Makes every fake report a ring with the given version and all the fakes as members.
pub(crate) fn publish_ring(fakes: &[FakeNode], version: u64) {
    let nodes: Vec<NodeId> = fakes.iter().map(|fake| fake.node).collect();
    let ring = ring(version, &nodes, nodes.clone());
    let addresses = |fake: &FakeNode| {
        let native = fake.address.clone();
        (fake.node, NodeAddresses { native, http: String::new() })
    };
    for fake in fakes {
        let mut topology = fake.script.topology.lock();
        topology.ring = Some(ring.clone());
        topology.nodes = fakes.iter().map(addresses).collect();
    }
}

pub(crate) fn sample_object() -> ObjectResponse {
    let value = Value { bytes: Bytes::from_static(b"found"), metadata: Metadata::default() };
    let sibling = ResponseSibling {
        dot: Dot { actor: stator_core::identity::ActorId::new(1), counter: 1 },
        written_at: stator_core::time::WallTime::from_millis(0),
        content: Content::Value(value),
    };
    ObjectResponse {
        siblings: vec![sibling],
        context: Some(SealedContext::new(Bytes::from_static(b"read"))),
        digest: ObjectDigest::new([0; 16]),
        replicas: ReplicaCounts::default(),
        deletions: 0,
    }
}

pub(crate) fn default_response(request: &CallRequest) -> CallResponse {
    match request {
        CallRequest::Get { .. } => CallResponse::Get(sample_object()),
        _ => CallResponse::Written(PutResponse {
            context: SealedContext::new(Bytes::from_static(b"written")),
            replicas: ReplicaCounts {
                primaries: 2,
                durable: 2,
                configured: 3,
                existing: 3,
                fallbacks: 0,
                regions: 0,
            },
            versions: None,
            row: None,
            receipt: None,
        }),
    }
}

async fn serve(mut stream: TcpStream, node: NodeId, script: Arc<Script>) -> Option<()> {
    let Script { requests, topology, handler } = &*script;
    let mut raw = BytesMut::new();
    let mut transport = handshake(&mut stream, &mut raw, node).await?;
    let mut frames = FrameReader::new();
    loop {
        transport.opener.feed(&mut raw, frames.input()).ok()?;
        while let Some(frame) = frames.next_frame().ok()? {
            let ClientCall { id, request, .. } = proto::decode_call(frame).ok()?;
            let action = if request == CallRequest::Ring {
                Action::Respond(Ok(CallResponse::Ring(Box::new(topology.lock().clone()))))
            } else if let CallRequest::Bucket(bucket) = &request {
                Action::Respond(Ok(CallResponse::Bucket(BucketProperties::defaults(bucket, 3))))
            } else {
                requests.lock().push(request.clone());
                let handler = Arc::clone(&handler.lock());
                handler(&request)
            };
            let outcome = match action {
                Action::Respond(outcome) => outcome,
                Action::Disconnect => return None,
                Action::Close => {
                    let text = "it stops".to_owned();
                    let outcome = Err(CallError::Closing { text, last_read_id: id - 1 });
                    let response = NodeResponse { id: 0, ring: RingVersion(0), outcome };
                    respond(&mut stream, &mut transport, &response).await;
                    return None;
                }
                Action::Hang => continue,
            };
            let ring = topology.lock().ring.as_ref().map_or(RingVersion(0), |ring| ring.version);
            respond(&mut stream, &mut transport, &NodeResponse { id, ring, outcome }).await;
        }
        let read = tokio::time::timeout(Duration::from_secs(30), stream.read_buf(&mut raw)).await;
        if read.ok()?.ok()? == 0 {
            return None;
        }
    }
}

async fn respond(stream: &mut TcpStream, transport: &mut Transport, response: &NodeResponse) {
    let (mut plain, mut sealed) = (BytesMut::new(), BytesMut::new());
    append_frame(&mut plain, |out| proto::encode_response(response, out)).expect("it is short");
    transport.sealer.seal(&plain, &mut sealed).expect("nonces remain");
    // The client may have closed the connection.
    let _ = stream.write_all(&sealed).await;
}

async fn handshake(stream: &mut TcpStream, raw: &mut BytesMut, node: NodeId) -> Option<Transport> {
    let first = loop {
        if let Some(message) = take_message(raw).ok()? {
            break message;
        }
        if stream.read_buf(raw).await.ok()? == 0 {
            return None;
        }
    };
    let Incoming::Client(responder) =
        accept_any(&Keyring::new(&Secret::new(SECRET), &[]), &first).ok()?
    else {
        return None;
    };
    let welcome = Welcome {
        protocols: CLIENT_PROTOCOLS,
        node,
        name: format!("n{}", node.get()),
        cluster: None,
        ring: RingVersion(1),
        cipher: Cipher::fastest(),
    };
    let reply = responder.reply(&welcome).ok()?;
    stream.write_all(&reply.message).await.ok()?;
    Some(reply.outcome.ok()?.0)
}

/// Starts an HTTP node that responds to object requests with `bodies`, each after `delay`. Its task returns the request lines.
pub(crate) async fn serve_http(
    bodies: Vec<String>,
    delay: Duration,
) -> (RingClient, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    let server = tokio::spawn(async move {
        let mut requests = Vec::new();
        while let Some(body) = bodies.get(requests.len()) {
            let ((mut socket, _), mut request) =
                (listener.accept().await.expect("a client"), Vec::with_capacity(4096));
            let _ = socket.read_buf(&mut request).await;
            let request = String::from_utf8_lossy(&request).into_owned();
            let Some(line) = request.lines().next().filter(|line| line.contains("/v1/kv/")) else {
                continue;
            };
            requests.push(line.to_owned());
            tokio::time::sleep(delay).await;
            let response =
                format!("HTTP/1.1 200 OK\r\nStator-Ring: 1\r\nConnection: close\r\n\r\n{body}");
            socket.write_all(response.as_bytes()).await.expect("the client reads");
        }
        requests
    });
    (RingClient::pinned(RingOptions::new(address.parse().expect("an endpoint"))), server)
}
