//! Native calls, sent one by one: the client of the crate makes several of them for each request.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::object::{Content, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{Precedence, PutRequest};
use stator_core::quorum::QuorumOptions;
use stator_wire::cipher::Cipher;
use stator_wire::client::{
    CLIENT_PROTOCOLS, CallError, CallRequest, ClientCall, ClientHello, Denial, NodeResponse,
};
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::handshake::client::ClientInitiator;
use stator_wire::handshake::take_message;
use stator_wire::proto;
use stator_wire::secret::{ClientKey, Secret};
use stator_wire::transport::Transport;

use super::requests::Asked;
use super::{Reply, SECRET};

/// A connection with the client key.
struct Native {
    stream: TcpStream,
    transport: Transport,
    raw: BytesMut,
    frames: FrameReader,
    calls: u64,
}

impl Native {
    fn connect(address: &str) -> Self {
        let mut stream = TcpStream::connect(address).expect("the node listens for peers");
        let key = ClientKey::derive(&Secret::new(SECRET.as_bytes().to_vec()));
        let name = "a test".to_owned();
        let hello = ClientHello { protocols: CLIENT_PROTOCOLS, name, cipher: Cipher::fastest() };
        let (initiator, first) = ClientInitiator::new(&key, &hello).expect("keys");
        stream.write_all(&first).expect("the node reads");
        let mut raw = BytesMut::new();
        let answer = loop {
            match take_message(&mut raw).expect("a message") {
                Some(answer) => break answer,
                None => receive(&mut stream, &mut raw),
            }
        };
        let mut transport = initiator.finish(&answer).expect("the node knows the key").transport;
        // The first record proves that this handshake is no replay.
        let mut proof = BytesMut::new();
        transport.sealer.seal(&[], &mut proof).expect("a young connection");
        stream.write_all(&proof).expect("the node reads");
        Self { stream, transport, raw, frames: FrameReader::new(), calls: 0 }
    }

    fn call(&mut self, ask: CallRequest) -> NodeResponse {
        self.calls += 1;
        let call = ClientCall { id: self.calls, timeout: Duration::from_secs(5), request: ask };
        let (mut plain, mut sealed) = (BytesMut::new(), BytesMut::new());
        append_frame(&mut plain, |out| proto::encode_call(&call, out)).expect("it is short");
        self.transport.sealer.seal(&plain, &mut sealed).expect("a young connection");
        self.stream.write_all(&sealed).expect("the node reads");
        loop {
            if let Some(frame) = self.frames.next_frame().expect("frames") {
                return proto::decode_response(frame).expect("an answer");
            }
            receive(&mut self.stream, &mut self.raw);
            self.transport.opener.feed(&mut self.raw, self.frames.input()).expect("records");
        }
    }
}

fn receive(stream: &mut TcpStream, raw: &mut BytesMut) {
    let mut piece = [0; 4096];
    let length = stream.read(&mut piece).expect("the node answers");
    assert!(length > 0, "the node has closed the connection");
    raw.extend_from_slice(&piece[..length]);
}

/// The name of a call in the manual. Each kind of call has one, and so a row.
const fn name(ask: &CallRequest) -> &'static str {
    match ask {
        CallRequest::Get { .. } => "get",
        CallRequest::Put { .. } => "put",
        CallRequest::Delete { .. } => "delete",
        CallRequest::Bucket(_) => "bucket",
        CallRequest::Ring => "ring",
        CallRequest::SignIn { .. } => "sign in",
    }
}

fn object(key: &str) -> ObjectKey {
    ObjectKey::from_names("carts", key.to_owned()).expect("a name")
}

fn calls(key: &str) -> Vec<CallRequest> {
    let (key, quorum) = (object(key), QuorumOptions::default());
    let value = Value { bytes: Bytes::from_static(b"2"), metadata: Metadata::default() };
    let request = PutRequest {
        key: key.clone(),
        context: None,
        value: Content::Value(value).into(),
        quorum,
        precedence: Precedence::Newest,
    };
    vec![
        CallRequest::Get { key: key.clone(), quorum, seen: None },
        CallRequest::Put { request, ttl: None },
        CallRequest::Delete { key: key.clone(), quorum },
        CallRequest::Bucket(key.bucket().clone()),
        CallRequest::Ring,
    ]
}

pub(super) fn native() -> Vec<Asked> {
    let row = |place: usize| Asked {
        what: name(&calls("k")[place]).to_owned(),
        send: Box::new(move |world, token, key| {
            // Nobody can connect without the client key, and with it a client is `native`.
            let Some(token) = token else { return Reply::Denied("sign in".to_owned()) };
            let mut client = Native::connect(&world.node.peer);
            let secret = Bytes::copy_from_slice(token.as_bytes());
            let signed_in = client.call(CallRequest::SignIn { name: String::new(), secret });
            assert!(signed_in.outcome.is_ok(), "{signed_in:?}");
            match client.call(calls(key).swap_remove(place)).outcome {
                Err(CallError::Denied { reason: Denial::SignIn | Denial::NoPermission, text }) => {
                    Reply::Denied(text)
                }
                _ => Reply::Allowed,
            }
        }),
    };
    (0..calls("k").len()).map(row).collect()
}
