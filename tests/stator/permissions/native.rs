//! Permission cases for the native protocol. They bypass the client crate, which makes several calls per
//! request.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::object::{Content, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{Precedence, PutRequest};
use stator_core::quorum::QuorumSettings;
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

use super::requests::Case;
use super::{SECRET, Verdict};

/// A connection authenticated with the client key.
struct NativeConnection {
    stream: TcpStream,
    transport: Transport,
    read_buffer: BytesMut,
    frames: FrameReader,
    last_call_id: u64,
}

impl NativeConnection {
    fn connect(address: &str) -> Self {
        let mut stream = TcpStream::connect(address).expect("the node listens for peers");
        let key = ClientKey::derive(&Secret::new(SECRET.as_bytes().to_vec()));
        let name = "a test".to_owned();
        let hello = ClientHello { protocols: CLIENT_PROTOCOLS, name, cipher: Cipher::fastest() };
        let (initiator, handshake) = ClientInitiator::new(&key, &hello).expect("keys");
        stream.write_all(&handshake).expect("the node reads");
        let mut read_buffer = BytesMut::new();
        let response = loop {
            match take_message(&mut read_buffer).expect("a message") {
                Some(response) => break response,
                None => receive(&mut stream, &mut read_buffer),
            }
        };
        let mut transport = initiator.finish(&response).expect("the node knows the key").transport;
        // The first record proves that the handshake is not a replay.
        let mut proof = BytesMut::new();
        transport.sealer.seal(&[], &mut proof).expect("nonces are not exhausted");
        stream.write_all(&proof).expect("the node reads");
        Self { stream, transport, read_buffer, frames: FrameReader::new(), last_call_id: 0 }
    }

    fn call(&mut self, request: CallRequest) -> NodeResponse {
        self.last_call_id += 1;
        let call = ClientCall { id: self.last_call_id, timeout: Duration::from_secs(5), request };
        let (mut plaintext, mut sealed) = (BytesMut::new(), BytesMut::new());
        append_frame(&mut plaintext, |out| proto::encode_call(&call, out)).expect("it is short");
        self.transport.sealer.seal(&plaintext, &mut sealed).expect("nonces are not exhausted");
        self.stream.write_all(&sealed).expect("the node reads");
        loop {
            if let Some(frame) = self.frames.next_frame().expect("frames") {
                return proto::decode_response(frame).expect("an answer");
            }
            receive(&mut self.stream, &mut self.read_buffer);
            self.transport
                .opener
                .feed(&mut self.read_buffer, self.frames.input())
                .expect("records");
        }
    }
}

fn receive(stream: &mut TcpStream, read_buffer: &mut BytesMut) {
    let mut chunk = [0; 4096];
    let length = stream.read(&mut chunk).expect("the node answers");
    assert!(length > 0, "the node has closed the connection");
    read_buffer.extend_from_slice(&chunk[..length]);
}

/// Returns a call's name in the manual. The match is exhaustive, so that no kind of call is left out of the
/// table.
const fn name(request: &CallRequest) -> &'static str {
    match request {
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
    let (key, quorum) = (object(key), QuorumSettings::default());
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

pub(super) fn native_cases() -> Vec<Case> {
    let row = |index: usize| Case {
        label: name(&calls("k")[index]).to_owned(),
        send: Box::new(move |fixture, token, key| {
            // Connecting requires the client key, which identifies the user `native`, so no client is
            // anonymous.
            let Some(token) = token else { return Verdict::Denied("sign in".to_owned()) };
            let mut client = NativeConnection::connect(&fixture.node.peer);
            let secret = Bytes::copy_from_slice(token.as_bytes());
            let response = client.call(CallRequest::SignIn { name: String::new(), secret });
            assert!(response.outcome.is_ok(), "{response:?}");
            match client.call(calls(key).swap_remove(index)).outcome {
                Err(CallError::Denied { reason: Denial::SignIn | Denial::NoPermission, text }) => {
                    Verdict::Denied(text)
                }
                _ => Verdict::Allowed,
            }
        }),
    };
    (0..calls("k").len()).map(row).collect()
}
